//! Reading records between two offsets or times, and the links of offsets.

use tidelog_testkit::poll;

use super::{encoded, fetch};
use crate::broker::Broker;
use crate::http::{get, text};
use crate::transactions;

/// 2026-03-01T12:00:00Z.
const NOON_MS: i64 = 1_772_366_400_000;

/// Starts a broker whose topic `t` has a record for each of these minutes after noon. The value is the offset.
fn broker_with(minutes: impl IntoIterator<Item = i64>) -> Broker {
    let broker = Broker::start();
    broker.done("topic create t -p 1");
    let line = |(offset, minute): (usize, i64)| format!("{} {offset}\n", NOON_MS + minute * 60_000);
    broker.produce("t -f '%T %v'", minutes.into_iter().enumerate().map(line).collect::<String>());
    broker
}

fn values(page: &str) -> Vec<&str> {
    page.split("<summary class=\"line\"><code>").skip(1).map(|rest| rest.split('<').next().unwrap()).collect()
}

/// Returns the address of the link with this text.
fn link(page: &str, label: &str) -> String {
    let (before, _) = page.split_once(&format!(">{label}</a>")).unwrap();
    before.rsplit_once("href=\"").unwrap().1.split('"').next().unwrap().replace("&amp;", "&")
}

#[test]
fn a_range_includes_its_start_and_excludes_its_end() {
    // Offset 4 has arrived late, and offset 2 comes from a clock that is ahead.
    let broker = broker_with([0, 10, 90, 30, 20, 40]);
    for (query, expected) in [
        ("from=1&to=4", &["1", "2", "3"][..]),
        ("to=2", &["0", "1"]),
        ("from=-3&to=-1", &["3", "4"]),
        ("from=4&to=99", &["4", "5"]),
        ("from=2&to=2", &[]),
        ("from=2026-03-01+12:10&to=2026-03-01+12:40&zone=UTC", &["1", "3", "4"]),
        ("from=2026-03-01+17:40&to=2026-03-01+18:10&zone=%2B05:30", &["1", "3", "4"]),
        ("from=@2026-03-01T12:10Z&to=2026-03-01T12:30Z&zone=-08:00", &["1", "4"]),
        ("from=2026-03-01T12:25Z", &["2", "3", "5"]),
        ("from=3&to=2026-03-01T12:30Z", &["4"]),
        ("to=2026-03-01T12:30Z&filter=timestamp+%3E+1772366700000+||+timestamp+%3E+1772368500000", &["1", "4"]),
        ("to=2026-03-01T12:30Z&filter=value+~+%22[45]%22", &["4"]),
    ] {
        let page = fetch(&broker, &format!("/topics/t?{query}"));
        assert!(values(&page) == expected && !page.contains("role=\"alert\""), "{query}: {}", text(&page));
        let csv = fetch(&broker, &format!("/topics/t/records.csv?{query}"));
        let offsets: Vec<&str> = csv.lines().skip(1).map(|row| row.split(',').nth(2).unwrap()).collect();
        assert_eq!(offsets, expected, "{query}");
    }

    broker.done("topic delete-records t/0 --before 3");
    assert_eq!(values(&fetch(&broker, "/topics/t?from=0&to=4")), ["3"]);
    assert!(fetch(&broker, "/topics/t?from=0&to=2").contains("There are none."));
}

#[test]
fn further_pages_and_downloads_keep_the_range() {
    let broker = broker_with(0..200);
    let first = fetch(&broker, "/topics/t?from=2026-03-01+13:10&to=2026-03-01+15:40&zone=%2B01:00");
    assert!(text(&first).contains("From 2026-03-01 12:10:00 to before 2026-03-01 14:40:00 UTC."), "{}", text(&first));
    let second = fetch(&broker, &format!("/topics/t{}", link(&first, "Next")));
    let expected: Vec<String> = (10..160).map(|offset| offset.to_string()).collect();
    assert_eq!([values(&first), values(&second)].concat(), expected);
    assert_eq!(fetch(&broker, &link(&second, "JSON")).lines().count(), 150, "any page downloads the whole range");

    // A relative time would mean another range by the time that the user follows the link.
    let relative = fetch(&broker, "/topics/t?to=-1h&zone=UTC");
    assert!(link(&relative, "Next").starts_with("?to=20"), "{}", link(&relative, "Next"));
}

/// Regression: a page had the first records that arrived, which were all of one partition.
#[test]
fn pages_merge_the_partitions_by_time() {
    let broker = Broker::start();
    broker.done("topic create t -p 3");
    for partition in 0..3 {
        let line = |second: i64| format!("{} {second}\n", NOON_MS + second * 1000);
        let lines: String = (partition..750).step_by(3).map(line).collect();
        broker.produce(&format!("t -p {partition} -f '%T %v'"), lines);
    }

    let mut page = fetch(&broker, "/topics/t?from=start");
    let mut seconds: Vec<i64> = Vec::new();
    loop {
        seconds.extend(values(&page).iter().map(|value| value.parse::<i64>().unwrap()));
        if !page.contains(">Next</a>") {
            break;
        }
        page = fetch(&broker, &format!("/topics/t{}", link(&page, "Next")));
    }

    assert_eq!(seconds, Vec::from_iter(0..750));
}

/// Regression: a download was sorted by timestamps, so producing it again changed the last value of a key.
#[test]
fn a_partition_keeps_its_order_whatever_its_timestamps() {
    let broker = broker_with([5, 3, 9, 1]);

    assert_eq!(values(&fetch(&broker, "/topics/t?from=start")), ["0", "1", "2", "3"]);
    let download = fetch(&broker, "/topics/t/records.csv?from=start");
    let offsets: Vec<_> = download.lines().skip(1).map(|row| row.split(',').nth(2).unwrap()).collect();
    assert_eq!(offsets, ["0", "1", "2", "3"]);
}

/// Regression: a download ended before an open transaction, and looked complete.
#[test]
fn a_download_says_if_an_open_transaction_hides_records_of_its_range() {
    let broker = broker_with([0, 10]);
    let mut transaction = transactions::open(&broker, "undecided");
    broker.produce("t -f '%T %v'", format!("{} late\n", NOON_MS + 20 * 60_000));
    let download = |format, query| fetch(&broker, &format!("/topics/t/records.{format}?{query}"));

    for query in ["", "from=start", "to=end", "from=1&to=4", "from=3", "to=2026-03-01T12:30Z"] {
        assert!(download("jsonl", query).ends_with("\"open_transaction\":true}\n"), "{query}");
        assert!(download("csv", query).ends_with("an open transaction hides later records\"\r\n"), "{query}");
    }
    for query in ["to=2", "before=0:2", "to=2026-03-01T12:15Z"] {
        assert_eq!(download("jsonl", query).lines().count(), 2, "{query}");
    }

    drop(transaction.0.stdin.take());
    assert_eq!(transaction.wait(), 0);
    poll("the download is complete", || (download("jsonl", "").lines().count() == 4).then_some(()));
}

#[test]
fn a_mistake_in_a_range_is_explained_at_its_field() {
    let broker = broker_with([0]);
    for (name, input, expected) in [
        ("to", "<img", "is not an offset or a time"),
        ("to", "25:00", "there is no such date or time of day"),
        ("to", "4", "the range ends at 4 before it starts at 5"),
        ("to", "1772366400", "for a time, write @1772366400"),
        ("zone", "<img", "is not a time zone"),
    ] {
        let query = format!("from=5&{name}={}", encoded(input));
        let page = fetch(&broker, &format!("/topics/t?{query}"));
        assert!(page.contains(&format!("id=\"search-{name}-error\"")) && page.contains(expected), "{}", text(&page));
        assert_eq!(get(&broker.http_address, &format!("/topics/t/records.jsonl?{query}"), "localhost").0, 400);
    }
}

#[test]
fn an_offset_links_to_its_record() {
    let broker = broker_with(0..4);
    broker.done("consume t -g billing -o start -n 2");
    broker.done("queue create q --topic t --start earliest");
    let offset = |number: u64| format!("<data value=\"{number}\">{number}</data>");
    for (path, number) in [("/groups/billing", 2), ("/topics/t", 3), ("/topics/t/partitions", 0), ("/queues/q", 0)] {
        let page = fetch(&broker, &link(&fetch(&broker, path), &offset(number)));
        let opened = format!("<details class=\"record\" open><summary class=\"line\"><code>{number}<");
        assert!(page.contains(&opened) && page.matches("record\" open").count() == 1, "{path}: {page}");
    }
    let preview = fetch(&broker, "/groups/billing?to=2026-03-01+13:01&zone=%2B01:00");
    assert!(preview.contains("partition=0&amp;from=1"), "{preview}");

    broker.done("topic delete-records t/0 --before 1");
    for (from, expected) in [(4, "has no record at offset 4 yet."), (0, "has no record at offset 0. It was deleted")] {
        let page = text(&fetch(&broker, &format!("/topics/t?partition=0&from={from}")));
        assert!(page.contains(expected), "{page}");
    }
}
