//! `group`: committed offsets, lag and resets.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;

use crate::broker::Broker;

/// The ages of the records in seconds.
const AGES: [i64; 10] = [9_000, 8_000, 7_000, 6_000, 5_000, 4_000, 3_000, 2_000, 1_000, 500];

fn now_ms() -> i64 {
    i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap()
}

/// Starts a broker with one topic and one group. Each of the two partitions has ten records and a committed offset.
/// Also returns the earliest and latest possible append time of each record, by partition.
fn start() -> (Broker, [Vec<(i64, i64)>; 2]) {
    let broker = Broker::start();
    broker.done("topic create t -p 2");
    let now = now_ms();
    let times = [0, 1].map(|partition| {
        let append = |age| {
            let before = now_ms();
            broker.produce("t -f '%p %T %v'", format!("{partition} {} x\n", now - age * 1_000));
            (before, now_ms())
        };
        // Append the records one by one, so that each has its own batch.
        AGES.into_iter().map(append).collect()
    });
    set(&broker, "g", [4, 7]);
    (broker, times)
}

fn set(broker: &Broker, group: &str, [first, second]: [u64; 2]) {
    let file = broker.file("offsets.csv", format!("t,0,{first}\nt,1,{second}\n"));
    broker.done(&format!("group seek {group} --from-file {file}"));
}

/// Runs a command, and returns the partitions in its JSON output, keyed by partition number.
fn partitions(broker: &Broker, line: &str) -> BTreeMap<u64, Value> {
    let run = broker.run(&format!("{line} --output json"));
    assert!(run.code == 0 && run.stderr.lines().all(|line| line.contains("is beyond the end of")), "{run:?}");
    run.objects_of("partition").into_iter().map(|it| (it["partition"].as_u64().unwrap(), it)).collect()
}

fn offsets(of: &BTreeMap<u64, Value>) -> Vec<u64> {
    of.values().map(|partition| partition["offset"].as_u64().unwrap()).collect()
}

#[test]
fn the_lag_of_a_group_is_the_number_and_age_of_unread_records() {
    let (broker, times) = start();
    let before = now_ms();
    let described = partitions(&broker, "group describe g");
    let after = now_ms();
    for ((number, partition), times) in described.iter().zip(times) {
        let offset = &partition["offset"];
        let left = broker.done(&format!("consume t -p {number} -o {offset}:end -f %o\\n"));
        assert_eq!(partition["lag"], left.lines().count(), "{partition}");
        let first: usize = left.lines().next().unwrap().parse().unwrap();
        let (earliest, latest) = times[first];
        let possible = before - latest..=after - earliest;
        assert!(possible.contains(&partition["lag_ms"].as_i64().unwrap()), "{partition}: {possible:?}");
    }
    set(&broker, "g", [10, 10]);
    for partition in partitions(&broker, "group describe g").values() {
        assert_eq!((partition["lag"].as_u64(), partition["lag_ms"].as_u64()), (Some(0), Some(0)), "{partition}");
    }
}

#[test]
fn a_reset_sets_the_offsets_that_its_dry_run_shows() {
    let (broker, _) = start();
    set(&broker, "other", [1, 2]);
    let file = format!("--from-file {}", broker.file("offsets", "t,0,5\n"));
    let since = format!("--to @{}", now_ms() - 4_500_000);
    for (place, expected) in [
        ("--to start", vec![0, 0]),
        ("--to end", vec![10, 10]),
        ("--to 3", vec![3, 3]),
        ("--to 99", vec![10, 10]),
        ("--to +2", vec![6, 9]),
        ("--to +5", vec![9, 10]),
        ("--to -5", vec![0, 2]),
        (&since, vec![5, 5]),
        ("--to @-2500s", vec![7, 7]),
        ("--to-group other", vec![1, 2]),
        (&file, vec![5]),
    ] {
        set(&broker, "g", [4, 7]);
        let planned = partitions(&broker, &format!("group seek g {place} --dry-run"));
        assert_eq!(offsets(&planned), expected, "{place}");
        assert!(planned.values().all(|partition| partition["is_set"] == false), "{planned:?}");
        let committed = || offsets(&partitions(&broker, "group describe g"));
        assert_eq!(committed(), [4, 7], "a dry run changes no offsets");
        assert_eq!(offsets(&partitions(&broker, &format!("group seek g {place}"))), expected, "{place}");
        assert_eq!(committed()[..expected.len()], expected, "{place}");
    }
    for (place, expected) in [("--to +1", [4, 8]), ("--to-group other", [4, 2])] {
        set(&broker, "g", [4, 7]);
        broker.done(&format!("group seek g {place} --topics t -p 1"));
        assert_eq!(offsets(&partitions(&broker, "group describe g")), expected, "{place}");
    }
    broker.refuses("group seek g --to end --topics t -p 2", "topic t has no partition 2");
    assert_eq!(broker.run("group seek missing --to start").code, 1);
    // With --topics, the command creates the group if it does not exist.
    broker.done("group seek new --to 2 --topics t");
    assert_eq!(offsets(&partitions(&broker, "group describe new")), [2, 2]);
}
