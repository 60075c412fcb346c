//! The console over HTTP. `tests/console/run` tests it in a browser.

mod decoding;
mod features;
mod ranges;
mod schemas;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;
use tidelog_testkit::poll;

use crate::broker::Broker;
use crate::dev_cluster::DevCluster;
use crate::http::{get, post, text};

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Fetches a page, and checks that the markup of users stays text.
#[track_caller]
fn fetch(broker: &Broker, path: &str) -> String {
    let (status, page) = get(&broker.http_address, path, "localhost");
    assert!(status == 200 && !page.contains("<img"), "{path}: {status} {page}");
    page.replace("&quot;", "\"")
}

/// Returns the line of each record that a search finds, and the warning about unreadable values.
#[track_caller]
fn search(broker: &Broker, path: &str, input: &str) -> (Vec<String>, String) {
    let page = fetch(broker, &format!("{path}?filter={}", encoded(input)));
    assert!(!page.contains("search-filter-error"), "{input}: {}", text(&page));
    let between = |start: &str, end: &str| -> Vec<String> {
        page.split(start).skip(1).map(|rest| text(&format!("<>{}", rest.split(end).next().unwrap()))).collect()
    };
    (between("<summary class=\"line\">", "</summary>"), between("<p class=\"problem skipped\">", "</p>").concat())
}

#[test]
fn pages_show_the_cluster_and_escape_the_content_of_records() {
    let broker = Broker::with("console_allowed_hosts=console.corp");
    broker.done("topic create orders -p 2");
    broker.done("produce orders --value <script>alert(1)</script> -H region:eu");
    broker.done("consume orders -g billing -o start -n 1");
    for line in ["user create ana --no-password", "acl deny ana write topic:orders"] {
        assert_eq!(broker.run(line).code, 0, "{line}");
    }
    let status = |path: &str, host: &str| get(&broker.http_address, path, host).0;
    let page = |path: &str, expected: &str| {
        let (status, page) = get(&broker.http_address, path, "localhost:7421");
        assert!(status == 200 && page.contains(expected), "{path}: {status} {page}");
        assert!(!page.contains("<script>alert"), "{path}: {page}");
        page
    };
    // The broker creates its audit topic in the background.
    poll("the audit topic exists", || (broker.run("topic describe __audit").code == 0).then_some(()));
    broker.done("cluster health --exit-when-healthy --timeout 60");
    for (path, expected) in [
        ("/", "The cluster is healthy"),
        ("/topics", "<a href=\"/topics/orders\">orders</a>"),
        ("/topics/", "<a href=\"/topics/orders\">orders</a>"),
        ("/topics?name=ORD", "<a href=\"/topics/orders\">orders</a>"),
        ("/topics?name=payments", "No topic has this in its name"),
        ("/topics/orders", "<title>orders · Topics · Tidelog</title>"),
        ("/topics/orders", "&lt;script&gt;alert(1)&lt;/script&gt;"),
        // The throughput chart must contain this coordinate, which stands for one record in 20 seconds.
        ("/topics/orders/partitions", " 95.1"),
        ("/topics/orders/consumers", "<a href=\"/groups/billing\">"),
        ("/topics/orders/write", "This console is read-only"),
        ("/topics/orders/deletion", "This console is read-only"),
        ("/topics/orders?from=start&partition=&filter=header.region+%3D%3D+%22us%22", "There are none."),
        ("/topics/orders?from=start&filter=value+~+%22^.script%22&as=hex", "3c 73 63 72 69 70 74 3e"),
        ("/topics/orders?filter=key+%3D%3D", "id=\"search-filter-error\""),
        ("/groups", "billing"),
        ("/groups/billing", "Lag in records"),
        ("/brokers", &broker.address),
        ("/alerts", "<h1>Alerts</h1>"),
        ("/users", "<code>deny write topic:orders</code>"),
        ("/users", "The rules are not enforced"),
        ("/console.js", "use strict"),
    ] {
        page(path, expected);
    }
    let mistaken = page("/topics/orders?from=never&filter=key", "value=\"never\"");
    assert!(mistaken.contains("id=\"search-from-error\"") && mistaken.contains("value=\"key\""), "{mistaken}");
    for missing in ["/topics/missing", "/topics/no%20name", "/topics/orders/nothing", "/nothing/at/all"] {
        assert_eq!(status(missing, "127.0.0.1"), 404, "{missing}");
    }
    assert_eq!(status("/topics/orders", "console.corp:7421"), 200);
    let (status, refused) = get(&broker.http_address, "/topics/orders", "evil.example");
    assert!(status == 403 && refused.contains("console_allowed_hosts"), "unknown host names are rejected: {refused}");

    // The first chart needs two samples, which are one second apart.
    poll("the chart has a line", || page("/", "id=\"traffic\"").contains("class=\"line first\" d=\"M").then_some(()));
    assert_eq!(get(&Broker::with("console=false").http_address, "/", "localhost").0, 404);
}

#[test]
fn a_search_finds_the_newest_records_first_and_reports_the_searched_offsets() {
    let broker = Broker::start();
    broker.done("topic create orders -p 2");
    let lines: String = (0..1500).map(|number| format!("customer-{}:{number}\n", number % 300)).collect();
    broker.produce("orders -f %k:%v", lines);
    let page = |path: &str| {
        let (status, page) = get(&broker.http_address, path, "localhost");
        assert_eq!(status, 200, "{page}");
        page
    };
    let rows = |page: &str| page.matches("data-label=\"Value\"").count();

    // The search must also find records that are too old to be on the first page.
    let found = page("/topics/orders?filter=key+%3D%3D+%22customer-7%22");
    assert_eq!(rows(&found), 5, "{found}");
    assert!(text(&found).contains("Searched 1500 of 1500 offsets, newest first"), "{}", text(&found));
    assert!(found.find("<code>1207</code>") < found.find("<code>907</code>"), "the newest record is first");
    // Plain text matches keys and values that contain it.
    assert_eq!(rows(&page("/topics/orders?filter=customer-7")), 5 * 11);

    broker.done("topic create people");
    broker.done("produce people -v Müller -v other -H region:apac");
    for (text, count) in [("M%C3%9CLLER", 1), ("APAC", 2), ("region:+apac", 2), ("m.ller", 0)] {
        assert_eq!(rows(&page(&format!("/topics/people?filter={text}"))), count, "{text}");
    }

    // All pages together show every record once.
    let (mut path, mut count, mut pages) = ("/topics/orders".to_owned(), 0, 0);
    loop {
        let page = page(&path);
        (count, pages) = (count + rows(&page), pages + 1);
        assert!(pages <= 15, "{}", text(&page));
        let Some((before, _)) = page.split_once("\">Older</a>") else { break };
        let address = before.rsplit_once("href=\"").unwrap().1.replace("&amp;", "&");
        path = format!("/topics/orders{}", address.split('#').next().unwrap());
    }
    assert_eq!((count, pages), (1500, 15));

    let onward = text(&page("/topics/orders?from=1&partition=0&filter=none"));
    assert!(onward.contains("offsets from there, oldest first. Search everything"), "{onward}");
    let followed = page("/topics/orders?from=&next=0:1,1:2");
    assert!(rows(&followed) == 100 && followed.contains("data-more"), "the address of a next page shows records");
}

#[test]
fn results_are_downloaded_as_csv_and_json() {
    let broker = Broker::start();
    broker.done("topic create orders");
    broker.done("produce orders -k +1 --value =HYPERLINK(\"x\") -H region:eu");
    broker.done("produce orders --value 'two\nlines'");
    broker.produce("orders -f %k{hex}:%v{hex}", "0000002d:ff");
    let file = |path: &str| get(&broker.http_address, &format!("/topics/orders/{path}"), "localhost");
    let (status, csv) = file("records.csv");
    let mut lines = csv.split("\r\n");
    assert_eq!((status, lines.next()), (200, Some("time,partition,offset,key,value,headers,encoding")));
    let first = lines.next().unwrap();
    assert!(
        first.ends_with(",0,0,\"'+1\",\"'=HYPERLINK(\"\"x\"\")\",\"region: eu\",\"key: ' added; value: ' added\""),
        "{first}"
    );
    assert!(lines.next().unwrap().ends_with(",0,1,\"\",\"two\nlines\",\"\",\"key: null\""), "{csv}");
    let binary = ",0,2,\"0x0000002d\",\"0xff\",\"\",\"key: hexadecimal; value: hexadecimal\"";
    assert!(lines.next().unwrap().ends_with(binary), "{csv}");

    let objects = broker.done("consume orders -o start:end --output json");
    assert_eq!(file("records.jsonl"), (200, objects.clone()));
    assert_eq!(Some(file("records.jsonl?filter=header.region").1.trim_end()), objects.lines().next());
    assert_eq!(Some(file("records/0/1").1.trim_end()), objects.lines().nth(1));
    assert_eq!((file("records/0/3").0, file("records.jsonl?from=never").0), (400, 400));
}

#[test]
fn the_console_writes_records_and_resets_offsets_if_changes_are_allowed() {
    let silent = Broker::start();
    silent.done("topic create orders");
    let (status, answer) = post(&silent.http_address, "/topics/orders/records", &silent.http_address, "value=a");
    assert!(status == 400 && answer.contains("console_changes"), "{answer}");
    for tab in ["", "partitions", "consumers", "configs", "write", "deletion"] {
        let read_only = fetch(&silent, &format!("/topics/orders/{tab}"));
        assert!(!read_only.contains("method=\"post\""), "a read-only console has no forms: {tab}");
    }

    let broker = Broker::with("console_changes=true");
    let own = &broker.http_address;
    broker.done("topic create orders -p 2");
    let write = |fields: &str| post(own, "/topics/orders/records", own, fields);
    let fields = "key=k&partition=1&value=one%0D%0Atwo&headers=region%3A+eu%0D%0A";
    for origin in ["evil.example", "localhost"] {
        let (status, answer) = post(own, "/topics/orders/records", origin, fields);
        assert!(status == 400 && answer.contains("from another origin"), "{origin}: {answer}");
    }
    let (status, answer) = write(fields);
    let location = "location: /topics/orders?from=0&partition=1&done=written\r\n";
    assert!(status == 303 && answer.contains(location), "{answer}");
    let page = |path: &str| get(own, path, own).1;
    let written = text(&page("/topics/orders?from=0&partition=1&done=written"));
    assert!(written.contains("The record is written: partition 1, offset 0."), "{written}");

    // A rejected form keeps its input and shows the error at the field.
    let (status, answer) = write("key=k&value=a&headers=none");
    assert!(status == 400 && answer.contains("id=\"write-headers-error\""), "{answer}");
    assert!(answer.contains("is not a header") && answer.contains(">\na</textarea>"), "{answer}");
    let (status, answer) = write("key=k&value=");
    assert!(status == 400 && answer.contains("id=\"write-value-error\""), "an empty value must be selected: {answer}");
    assert_eq!((write("partition=1&value=&kind=empty").0, write("partition=1&key=k&kind=null").0), (303, 303));
    // Produce a record whose key has a line break, which the form's key field cannot represent.
    broker.done("produce orders -p 1 -k 'a\nb' --value v");
    for (path, expected) in [
        // The form is prefilled with the record. If the record does not fit the form's fields, the form refers to it by
        // partition and offset instead.
        ("/topics/orders?again=1:0", "region: eu\n</textarea>"),
        ("/topics/orders/write?again=1:3", "name=\"again\" value=\"1:3\""),
        // Each page reports the offsets that it has read up to. Passing them back shows only newer records.
        ("/topics/orders?next=0:0,1:0", "data-next=\"0:0,1:4\""),
        ("/topics/orders?next=0:0,1:4", "There are none."),
        ("/topics/orders?next=a", "is not a list of offsets"),
    ] {
        assert!(page(path).contains(expected), "{path}: {}", page(path));
    }
    assert_eq!(write("again=1:3&partition=1").0, 303);
    let records = broker.run("consume orders -o start:end --output json").objects();
    let record = |place: usize| json!([records[place]["key"], records[place]["value"]]);
    assert_eq!((record(0), &records[0]["headers"][0]["value"]), (json!(["k", "one\ntwo"]), &"eu".into()));
    assert_eq!((&records[1]["value"], record(2)), (&"".into(), json!(["k", null])));
    assert_eq!((record(3), record(4)), (json!(["a\nb", "v"]), record(3)));

    broker.done("consume orders -g billing -o start -n 1");
    let preview = page("/groups/billing?to=start");
    assert!(preview.contains("name=\"orders/1\" value=\"0\""), "{preview}");
    let one = page("/groups/billing?to=start&topics=orders&partition=1");
    assert!(one.contains("name=\"orders/1\"") && !one.contains("name=\"orders/0\""), "{one}");
    assert!(page("/groups/billing?to=start&partition=1").contains("id=\"preview-topics-error\""));
    assert!(page("/groups/billing?to=nowhere").contains("id=\"preview-to-error\""));
    let committed = || {
        let described = broker.json("group describe billing", "partition");
        described.iter().find(|partition| partition["partition"] == 1).unwrap()["offset"].clone()
    };
    assert_eq!(committed(), 1);
    let (status, answer) = post(own, "/groups/billing/offsets", own, "orders%2F1=0");
    assert!(status == 303 && answer.contains("location: /groups/billing?done=moved\r\n"), "{answer}");
    assert_eq!(committed(), 0);
    assert_eq!(post(own, "/groups/billing/offsets", own, "orders=0").0, 400);
    assert_eq!(post(own, "/brokers/kill", own, "node=1").0, 400, "the broker is not part of a local cluster");
    assert_eq!(write(&"a".repeat(300_000)).0, 413);

    let _member = broker.spawn("consume orders -g billing");
    poll("the page rejects a reset because the group has a member", || {
        let page = page("/groups/billing?to=start");
        (page.contains("<button disabled>") && page.contains("cannot be reset. Stop ")).then_some(())
    });
}

#[test]
fn the_console_creates_changes_and_deletes_topics_if_changes_are_allowed() {
    let broker = Broker::with("console_changes=true");
    let own = &broker.http_address;
    let refused = |path: &str, fields: &str, error: &str| {
        let (status, answer) = post(own, path, own, fields);
        assert!(status == 400 && answer.contains(&format!("id=\"{error}-error\"")), "{path} {fields}: {answer}");
        answer
    };
    let accepted = |path: &str, fields: &str, location: &str| {
        let (status, answer) = post(own, path, own, fields);
        assert!(status == 303 && answer.contains(location), "{path} {fields}: {answer}");
    };
    refused("/topics", "name=no+name&partitions=2", "create-name");
    let answer = refused("/topics", "name=orders&partitions=many", "create-partitions");
    assert!(answer.contains("value=\"orders\"") && answer.contains("value=\"many\""), "{answer}");
    refused("/topics", "name=orders&configs=retention_ms", "create-configs");
    let fields = "name=orders&partitions=2&configs=retention_ms%3D86400000";
    accepted("/topics", fields, "location: /topics/orders?done=created\r\n");
    let page = || text(&get(own, "/topics/orders/configs", "localhost").1);
    assert!(page().contains("retention_ms1 daythis topic"), "{}", page());

    accepted("/topics/orders/configs", "key=retention_ms&value=3600000", "");
    assert!(page().contains("retention_ms1 hourthis topic"), "{}", page());
    accepted("/topics/orders/configs", "key=retention_ms&value=1h30m", "/topics/orders/configs?done=altered\r\n");
    assert!(page().contains("retention_ms1 hour 30 minutesthis topic"), "{}", page());
    refused("/topics/orders/configs", "key=retention_ms&value=soon", "configs-value");
    accepted("/topics/orders/configs", "key=retention_ms&value=", "");
    assert!(!page().contains("this topic"), "{}", page());

    for value in ["a", "b", "c"] {
        broker.done(&format!("produce orders -p 1 --value {value}"));
    }
    refused("/topics/orders/start", "partition=1&before=2", "start-confirmation");
    refused("/topics/orders/start", "partition=1&before=soon&confirmation=orders", "start-before");
    let location = "/partitions?done=trimmed&partition=1&start=2\r\n";
    accepted("/topics/orders/start", "partition=1&before=2&confirmation=orders", location);
    assert_eq!(broker.done("consume orders -o start:end"), "c\n");

    refused("/topics/orders/partitions", "count=3", "partitions-confirmation");
    refused("/topics/orders/partitions", "count=1&confirmation=orders", "partitions-count");
    accepted("/topics/orders/partitions", "count=3&confirmation=orders", "done=grown");
    assert_eq!(broker.json("topic describe orders", "partition").len(), 3);

    refused("/topics/orders/deletion", "confirmation=order", "deletion-confirmation");
    let location = "location: /topics?done=deleted&topic=orders\r\n";
    accepted("/topics/orders/deletion", "confirmation=orders", location);
    assert!(!broker.done("topic list").contains("orders"));
}

#[test]
fn a_duration_or_size_of_a_config_is_accepted_as_it_is_shown() {
    let broker = Broker::with("console_changes=true");
    let own = &broker.http_address;
    broker.done("topic create orders -c retention_bytes=1.5GiB -c batch_bytes_max=1234567");
    broker.done("queue create emails --topic orders -c lock_ms=90s");
    for (page, key, shown) in [
        ("/topics/orders/configs", "retention_ms", "7 days"),
        ("/topics/orders/configs", "retention_bytes", "1.5 GiB"),
        ("/topics/orders/configs", "batch_bytes_max", "1234567 bytes"),
        ("/queues/emails", "lock_ms", "1 minute 30 seconds"),
    ] {
        let has_value = || fetch(&broker, &format!("{page}?key={key}")).contains(&format!("value=\"{shown}\""));
        assert!(has_value(), "{key}");
        let action = format!("{}/configs", page.trim_end_matches("/configs"));
        let (status, answer) = post(own, &action, own, &format!("key={key}&value={}", encoded(shown)));
        assert!(status == 303 && has_value(), "{key}: {}", text(&answer));
    }
}

#[test]
fn the_console_deletes_a_group_without_members_if_changes_are_allowed() {
    let [silent, broker] = [Broker::start(), Broker::with("console_changes=true")];
    let page = format!("/groups/{}", encoded("<img>/eu"));
    let confirmation = format!("confirmation={}", encoded("<img>/eu"));
    let delete = |broker: &Broker, origin: &str, fields: &str| {
        post(&broker.http_address, &format!("{page}/deletion"), origin, fields)
    };
    let refused = |broker: &Broker, origin: &str, fields: &str, expected: &str| {
        let (status, answer) = delete(broker, origin, fields);
        assert!(status == 400 && answer.contains(expected) && !answer.contains("<img"), "{expected}: {answer}");
        fetch(broker, &page)
    };
    for broker in [&silent, &broker] {
        broker.done("topic create orders");
        broker.done("produce orders -v one");
        broker.done("consume orders -g <img>/eu -o start -n 1");
    }
    let read_only = refused(&silent, &silent.http_address, &confirmation, "console_changes");
    assert!(read_only.contains("tidelog group delete") && !read_only.contains("method=\"post\""), "{read_only}");

    let own = &broker.http_address;
    refused(&broker, "other.example", &confirmation, "from another origin");
    refused(&broker, own, "confirmation=eu", "id=\"deletion-confirmation-error\"");
    let (status, answer) = delete(&broker, own, &confirmation);
    assert!(status == 303 && answer.contains("location: /groups?done=deleted\r\n"), "{answer}");
    assert!(fetch(&broker, "/groups?done=deleted").contains("The group is deleted."));
    assert_eq!(get(own, &page, own).0, 404);

    let _member = broker.spawn("consume orders -g <img>/eu");
    poll("the page names the member", || get(own, &page, own).1.contains("cannot be deleted. Stop ").then_some(()));
    refused(&broker, own, &confirmation, "Nothing was deleted: the group has members.");
}

#[test]
fn the_console_shows_figures_of_all_leaders_and_injects_faults_into_a_local_cluster() {
    let cluster = DevCluster::up(2);
    let nodes = || cluster.json("dev status", "broker");
    let addresses: Vec<String> = nodes().iter().map(|node| node["http_address"].as_str().unwrap().to_owned()).collect();
    let own = &addresses[0];
    assert!(cluster.done("dev status").contains(&format!("http://{own}/")));
    poll("a local broker is ready", || (cluster.run("ready").code == 0).then_some(()));

    // Each broker has half of the partitions, and its console shows all of them.
    cluster.done("topic create spread -p 4 -r 1");
    for address in &addresses {
        poll("the figures of all leaders are shown", || {
            let (_, page) = get(address, "/topics", address);
            let row = page.split("<tr").find(|row| row.contains("/topics/spread"))?;
            (!row.contains('–')).then_some(())
        });
    }

    let change = |verb: &str, fields: &str| post(own, &format!("/brokers/{verb}"), own, fields);
    for (verb, state) in [("pause", "paused"), ("resume", "up"), ("kill", "down"), ("restart", "up")] {
        let (status, answer) = change(verb, "node=2");
        assert_eq!(status, 303, "{verb}: {answer}");
        assert_eq!(nodes()[1]["state"], state, "{verb}");
    }
    let cuts = || nodes().iter().map(|node| node["cut_off_from"].to_string()).collect::<Vec<_>>();
    assert_eq!(change("cut", "node=1&other=2").0, 303);
    assert_eq!(cuts(), ["[2]", "[1]"]);
    // Healing fails while broker 2 is paused, so its side of the link stays cut.
    assert_eq!((change("pause", "node=2").0, change("heal", "").0), (303, 400));
    assert_eq!(cuts(), ["[]", "[1]"]);
    assert_eq!((change("resume", "node=2").0, change("heal", "").0), (303, 303));
    assert_eq!(cuts(), ["[]", "[]"]);
    // Cutting a link fails if one of its brokers is paused, and must leave both directions intact.
    assert_eq!((change("pause", "node=2").0, change("cut", "node=1&other=2").0), (303, 400));
    assert_eq!(cuts(), ["[]", "[]"]);
    assert_eq!(change("resume", "node=2").0, 303);
    let (status, answer) = change("kill", "node=1");
    assert!(status == 400 && answer.contains("the console of another"), "{answer}");
}
