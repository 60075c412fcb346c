//! The starts, ends and rates that a user can give.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::process::Signal;
use serde_json::json;
use tidelog_testkit::poll;

use super::{ALL, broker};
use crate::broker::Broker;
use crate::http::get;

/// Runs a command that must succeed with this warning, and returns its output.
#[track_caller]
fn warns(broker: &Broker, line: &str, warning: &str) -> String {
    let run = broker.run(line);
    assert!(run.code == 0 && run.stderr.starts_with("warning: ") && run.stderr.contains(warning), "{line}: {run:?}");
    run.stdout
}

/// Regression: a Unix time was lowered to the log end, so `group seek` skipped the backlog and exited with 0.
#[test]
fn every_command_refuses_a_unix_time_in_place_of_an_offset() {
    let broker = broker();
    broker.done("group seek g --topics t --to 1");
    broker.done("queue create q --topic t --start earliest");
    let half_an_hour_ago = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() - 1800;
    for time in [half_an_hour_ago, half_an_hour_ago * 1000] {
        let file = broker.file("offsets", format!("t,0,{time}"));
        for line in [
            "group seek g --to TIME",
            "group seek g --to TIME --dry-run",
            &format!("group seek g --from-file {file}"),
            "queue seek q --to TIME",
            "queue replay q --from TIME",
            "queue replay q --from start --to TIME",
            "queue records q -o TIME",
            "replay t --from TIME",
            "replay t --to TIME",
            "replay t --from 0=1,1=TIME",
            "consume t -o TIME",
            "consume t -o TIME:end",
            "consume t -o -2:TIME",
        ] {
            broker.refuses(&line.replace("TIME", &time.to_string()), &format!("@{time}"));
        }
        for path in ["/groups/g?to=", "/queues/q?to=", "/topics/t?from="] {
            let (_, page) = get(&broker.http_address, &format!("{path}{time}"), "localhost");
            assert!(page.contains(&format!("for a time, write @{time}")), "{path}: {page}");
        }
    }
    assert_eq!(broker.done("replay t --from group:g"), &ALL[6..], "the group has not moved");
}

#[test]
fn a_seek_beyond_the_log_end_warns_without_a_terminal() {
    let broker = broker();
    broker.done("queue create q --topic t --start earliest");
    let lowered = "is beyond the end of t/0; the log end (5) is used instead, as in 1 other partition";
    for line in ["group seek g --topics t --to 9999999999", "group seek g --to +1", "queue seek q --to 6"] {
        warns(&broker, line, lowered);
    }
    assert_eq!(broker.json("group seek g --to 5", "partition")[0]["from"], 5);
}

#[test]
fn a_replay_starts_and_ends_at_a_group_or_at_one_offset_for_each_partition() {
    let broker = broker();
    broker.run("group seek g --topics t -p 0 --to 3");
    for (range, expected) in [
        ("--from group:g", "1 3 5 6 7 8 9"),
        ("--to group:g", "0 2 4"),
        ("--from 0=1,1=0 --to group:g", "2 4"),
        ("--from 1=4,0=3", "6 8 9"),
        ("--from @1970-01-01T00:00:00.100Z --to '0=2, 1=1'", "1 2"),
        ("--from 1=3 -p 1", "7 9"),
    ] {
        assert_eq!(broker.done(&format!("replay t {range} -f '%v '")).replace('v', "").trim_end(), expected, "{range}");
    }
    assert_eq!(warns(&broker, "replay t --from 0=4,1=6", "starts beyond the end of t/1"), "v8\n");

    broker.done("topic create other");
    broker.refuses("replay other --from group:g", "group g has no committed offsets in topic other");
    broker.refuses("replay t --from group:typo", "tidelog group list");
    broker.refuses("replay t --from 1=3", "no offset for partition 0; add one, or replay only the others with -p 1");
    broker.refuses("replay t --to 0=1,1=1,2=1", "topic t has no partition 2");
    for (from, expected) in [("0=1,0=2", "two offsets"), ("0=1,x", "PARTITION=OFFSET"), ("billing", "group:NAME")] {
        let run = broker.run(&format!("replay t --from {from}"));
        assert!(run.code == 2 && run.stderr.contains(expected), "{run:?}");
    }
}

#[test]
fn commands_that_read_take_a_partition_as_messages_name_it() {
    let broker = broker();
    assert_eq!(broker.done("replay t/1 --to 2"), "v1\nv3\n");
    assert_eq!(broker.done("consume t/1 -o :2"), "v1\nv3\n");
    assert_eq!(broker.done("consume t/0 --last 1"), "v8\n");
    for topics in ["t/0 t/1", "t/0-1", "t/0 t"] {
        assert_eq!(broker.done(&format!("consume {topics} -o :end")).len(), ALL.len(), "{topics}");
    }
    broker.refuses("consume t/2", "topic t has no partition 2");
    for line in ["consume t/0 -p 1", "consume t/0 -g g", "replay t/0 -p 1"] {
        let run = broker.run(line);
        assert!(run.code == 2 && run.stderr.contains("t/0 names partitions, so leave out --"), "{run:?}");
    }
}

#[test]
fn consume_warns_if_an_existing_group_ignores_its_start() {
    let broker = broker();
    broker.done("consume t -g g -o start -n 1");
    warns(&broker, "consume t -g g -o start -n 1", "tidelog group seek g --topics t --to start");
    broker.done("consume t -g g -n 1");
}

#[test]
fn a_rate_without_a_unit_still_means_bytes_and_gets_a_warning() {
    let broker = broker();
    assert_eq!(warns(&broker, "replay t --rate 1000", "write 1000B for that, or 1000records for records"), ALL);
    assert_eq!(broker.done("replay t --rate 1000records"), ALL);
}

#[test]
fn records_that_are_deleted_before_a_resume_stop_the_replay_unless_it_may_skip_them() {
    let broker = broker();
    let path = broker.path("out");
    let line = format!("replay t --into file:{path}");
    let mut replay = broker.spawn(&format!("{line} --rate 1records/h"));
    poll("the first record is written", || (fs::metadata(&path).ok()?.len() > 0).then_some(()));
    replay.signal(Signal::INT);
    assert_eq!(replay.wait(), 1);
    broker.done("topic delete-records t/1 --before 4");
    let deleted = "t/1: offsets 0 to 4 (exclusive) were deleted before the replay read them";
    for _ in 0..2 {
        broker.refuses(&line, &format!("{deleted}; to continue without them, add --skip-deleted"));
    }
    warns(&broker, &format!("{line} --skip-deleted"), deleted);
    assert_eq!(fs::read_to_string(&path).unwrap(), "v0\nv2\nv4\nv6\nv8\nv9\n");
}

#[test]
fn a_state_file_of_release_0_4_is_resumed() {
    let broker = broker();
    let id = broker.json("topic describe t", "topic")[0]["id"].clone();
    let path = broker.file("out", "v0\nv1\nv2\nrubbish");
    let state = |end: u64| {
        let state = json!({
            "replay": format!("{} start end [] file:{path} None Text", id.as_str().unwrap()),
            "filter": null,
            "bytes": 9,
            "totals": { "records": 3, "bytes": 12, "checksum": 0 },
            "partitions": [
                { "partition": 0, "next": 2, "end": end, "copied": null },
                { "partition": 1, "next": 1, "end": 5, "copied": null },
            ],
        });
        broker.file("out.replay", state.to_string());
    };
    state(6);
    broker.refuses(&format!("replay t --into file:{path}"), "topic t ends before the range in");
    state(5);
    assert!(broker.done(&format!("replay t --into file:{path}")).starts_with("10 records replayed"));
    assert_eq!(fs::read_to_string(&path).unwrap(), ALL);
}

#[test]
fn the_help_is_short_and_names_every_form_of_a_start() {
    let help = crate::shell::run("replay --help").stdout;
    assert!(help.lines().count() <= 70 && help.contains("group:NAME") && help.contains("--decode"), "{help}");
}
