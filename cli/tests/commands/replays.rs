//! `replay`.

mod bounds;
mod library;
mod wide;

use std::fs;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::process::Signal;
use serde_json::{Value, json};
use tidelog_testkit::{pass, poll};

use crate::broker::Broker;

const WHOLE: &str = "replay t --from start --to end --into";

/// Starts a broker with a topic of two partitions, and produces records.
fn broker_with(format: &str, input: impl Iterator<Item = String>) -> Broker {
    let broker = Broker::start();
    broker.done("topic create t -p 2");
    broker.produce(&format!("t -f '{format}'"), input.collect::<String>());
    broker
}

/// Starts a broker with ten records, 100 ms apart, in alternating partitions.
fn broker() -> Broker {
    let record = |number| format!("{} {} k{number} v{number}\n", number % 2, 100 * number);
    broker_with("%p %T %k %v", (0..10).map(record))
}

const ALL: &str = "v0\nv1\nv2\nv3\nv4\nv5\nv6\nv7\nv8\nv9\n";

#[test]
fn records_of_all_partitions_are_replayed_in_the_order_of_time() {
    let broker = broker();
    for (range, expected) in [
        ("--from start --to end", ALL),
        ("--from 1 --to 3 -f '%p/%o '", "0/1 1/1 0/2 1/2 "),
        ("--from @1970-01-01T00:00:00.300Z --to @1970-01-01T00:00:00.700Z -p 1", "v3\nv5\n"),
        ("--from end --to end", ""),
    ] {
        assert_eq!(broker.done(&format!("replay t --into stdout {range}")), expected);
    }
}

#[test]
fn every_form_of_a_place_bounds_a_replay() {
    let broker = broker();
    for (from, to, expected) in [
        ("start", "end", "0 1 2 3 4"),
        ("start", "3", "0 1 2"),
        ("2", "end", "2 3 4"),
        ("2", "100", "2 3 4"),
        ("+1", "-1", "1 2 3"),
        ("-2", "end", "3 4"),
        ("-4", "-2", "1 2"),
        ("@1970-01-01T00:00:00.200Z", "@1970-01-01T00:00:00.601Z", "1 2 3"),
        ("@1970-01-01", "@1970-01-01T00:00:00.4Z", "0 1"),
        ("@1970-01-01T00:00:00.400Z", "-1", "2 3"),
        ("start", "@-1h", "0 1 2 3 4"),
        ("@-1h", "end", ""),
        ("end", "end", ""),
        ("5", "9", ""),
    ] {
        let read = broker.done(&format!("replay t --from {from} --to {to} -p 0 --into stdout -f '%o '"));
        assert_eq!(read.trim_end(), expected, "{from} {to}");
    }
}

#[test]
fn a_replay_at_speed_one_takes_the_original_time() {
    let broker = broker();
    let started = Instant::now();
    assert_eq!(broker.done(&format!("{WHOLE} stdout --speed 1x")), ALL);
    assert!(started.elapsed() >= Duration::from_millis(900), "{:?}", started.elapsed());
}

#[test]
fn a_replay_at_ten_times_the_speed_keeps_relative_distances() {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    let first = now_ms - 300_000;
    // The gaps between the timestamps grow, and add up to 202.5 s.
    let record = |number: u128| format!("{} {}\n", number % 2, first + number * number * 25);
    let broker = broker_with("%p %T", (0..=90).map(record));
    let mut replay = broker.spawn("replay t --from @-1h --to end --speed 10x --into stdout -f %T\\n");
    let arrivals: Vec<(u128, Instant)> = replay.lines().map(|line| (line.parse().unwrap(), Instant::now())).collect();
    assert_eq!((replay.wait(), arrivals.len()), (0, 91));
    let off = arrivals.iter().map(|(time, at)| {
        let due = Duration::from_millis(u64::try_from((time - first) / 10).unwrap());
        (at.duration_since(arrivals[0].1)).abs_diff(due)
    });
    let off = off.max().unwrap();
    eprintln!("largest deviation in 20.25 s: {off:?}");
    assert!(off < Duration::from_millis(20_250) / 20, "{off:?}");
}

#[test]
fn a_replay_does_not_overwrite_a_complete_file() {
    let broker = broker();
    let path = broker.path("out");
    let stdout = broker.done(&format!("{WHOLE} file:{path}"));
    assert!(stdout.starts_with(&format!("10 records replayed into file:{path} (40 bytes, checksum ")), "{stdout}");
    assert_eq!(fs::read_to_string(&path).unwrap(), ALL);
    assert!(!fs::exists(broker.path("out.replay")).unwrap());
    broker.refuses(&format!("{WHOLE} file:{path}"), "out exists; choose another name, or remove it");
}

#[test]
fn an_interrupted_replay_into_a_file_is_resumed() {
    let broker = broker();
    let path = broker.path("out");
    // At one byte per second and four bytes per record, the replay is still running when the test interrupts it.
    let mut replay = broker.spawn(&format!("{WHOLE} file:{path} --rate 1B"));
    poll("the first record is written", || (fs::metadata(&path).ok()?.len() > 0).then_some(()));
    replay.signal(Signal::INT);
    assert_eq!(replay.wait(), 1);
    let written = fs::read_to_string(&path).unwrap();
    assert!(ALL.starts_with(&written) && written.len() < ALL.len(), "{written}");
    // Append garbage to the file. The resumed replay must truncate everything beyond the length that it saved.
    broker.file("out", format!("{written}rubbish"));
    let other = format!("replay t --from 0 --to end --into file:{path}");
    broker.refuses(&other, "out.replay belongs to another replay");
    // The rate may change when a replay is resumed.
    broker.done(&format!("{WHOLE} file:{path}"));
    assert_eq!(fs::read_to_string(&path).unwrap(), ALL);
    assert!(!fs::exists(broker.path("out.replay")).unwrap());
}

/// Regression: the resumed replay reported all records, although the first ones were gone with the old topic.
#[test]
fn a_replay_does_not_resume_into_a_topic_that_was_created_again() {
    let broker = broker();
    broker.done("topic create copy -p 3");
    let state = broker.path("state");
    let line = format!("{WHOLE} topic:copy --state {state}");
    let mut replay = broker.spawn(&format!("{line} --rate 1B"));
    poll("the state is stored", || fs::exists(&state).unwrap().then_some(()));
    replay.signal(Signal::INT);
    assert_eq!(replay.wait(), 1);
    broker.done("topic delete copy --yes");
    broker.done("topic create copy -p 3");
    broker.refuses(&line, "was deleted and created again");
    broker.refuses(&format!("{WHOLE} file:{state} --state {state}"), "both the target and the state");
}

/// Starts a broker and produces 1 MB to two partitions. Many of the records are identical.
fn larger_broker() -> Broker {
    let value = "v".repeat(99);
    broker_with("%p %T %v", (0..10_000).map(|number| format!("{} {} {value}\n", number % 2, number / 100)))
}

/// Replays a topic, and kills the replay twice, each time after it has saved its state. Returns the totals.
fn replay_with_crashes(broker: &Broker, into: &str) -> Value {
    let state = broker.path("state");
    let line = format!("{WHOLE} {into} --state {state}");
    for _ in 0..2 {
        let replay = broker.spawn(&format!("{line} --rate 50KB --output json"));
        let begun = poll("the replay starts", || fs::read_to_string(&state).ok());
        poll("the replay saves its state", || (fs::read_to_string(&state).ok()? != begun).then_some(()));
        // Let the replay write more records after saving its state, so that the next run has to avoid duplicating them.
        pass(Duration::from_millis(700));
        replay.signal(Signal::KILL);
    }
    assert!(fs::exists(&state).unwrap(), "the replay was killed before its end");
    totals(broker, &line)
}

/// Runs a replay, and returns the totals: records, bytes and checksum.
fn totals(broker: &Broker, line: &str) -> Value {
    let report = &broker.json(line, "replayed")[0];
    json!([report["records"], report["bytes"], report["checksum"]])
}

#[test]
fn a_killed_replay_into_a_file_is_resumed_without_loss_or_duplicates() {
    let broker = larger_broker();
    let [killed, whole] = ["killed", "whole"].map(|name| broker.path(name));
    let totals_of_killed = replay_with_crashes(&broker, &format!("file:{killed}"));
    assert_eq!(totals(&broker, &format!("{WHOLE} file:{whole}")), totals_of_killed);
    let [killed, whole] = [killed, whole].map(|path| fs::read(path).unwrap());
    assert!(killed == whole, "{} and {} bytes", killed.len(), whole.len());
}

/// Checks that a topic and its copy have the same records in both partitions.
fn check_copy(broker: &Broker) {
    for partition in [0, 1] {
        let read = |topic| broker.done(&format!("consume {topic} -o :end -p {partition} -f '%o %T %k %v\\n'"));
        let (source, copy) = (read("t"), read("copy"));
        assert!(source == copy, "{} and {} records", source.lines().count(), copy.lines().count());
    }
}

#[test]
fn a_killed_replay_into_a_topic_is_resumed_without_loss_or_duplicates() {
    let broker = larger_broker();
    broker.done("topic create copy -p 2");
    let totals_of_killed = replay_with_crashes(&broker, "topic:copy");
    // The checksum must stay the same when the records go to a topic with a different partition count.
    broker.done("topic create other -p 3");
    assert_eq!(totals(&broker, "replay copy --from start --to end --into topic:other"), totals_of_killed);
    check_copy(&broker);
}

#[test]
fn a_replay_into_a_topic_keeps_partitions_and_timestamps() {
    let broker = broker();
    broker.done("topic create copy -p 2");
    let stdout = broker.done(&format!("{WHOLE} topic:copy --rate 5MB"));
    assert!(stdout.starts_with("10 records replayed into topic:copy (40 bytes, checksum "), "{stdout}");
    check_copy(&broker);
    broker.refuses(&format!("{WHOLE} topic:missing"), "there is no topic missing");
    broker.refuses("replay missing --from start --to end --into stdout", "there is no topic missing");
}

/// The replay refused every record above 1 MiB, whatever the target allowed.
#[test]
fn a_replay_copies_large_records_into_a_topic_that_takes_them() {
    let broker = Broker::start();
    for topic in ["t", "copy"] {
        broker.done(&format!("topic create {topic} -p 1 -c batch_bytes_max=4000000"));
    }
    let value = "x".repeat(2_000_000);
    broker.produce("t", &value);
    broker.done(&format!("{WHOLE} topic:copy"));
    assert_eq!(broker.done("consume copy -o start:end -f %v").len(), value.len());
}
