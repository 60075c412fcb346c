//! The memory of a broker whose partitions have been in use, and at its start.

use std::fs;
use std::process::Command;

use rustix::process::Signal;

use crate::broker::{Broker, serve};
use crate::http::ask;

fn anonymous_kib(broker: &Broker) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", broker.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim_end_matches("kB").trim().parse().unwrap()
}

/// Creates a topic, and appends 1,500 batches of one byte to each of its partitions.
fn use_topic(broker: &Broker, topic: &str, partitions: u64) {
    broker.done(&format!("topic create {topic} -p {partitions}"));
    let address = &broker.address;
    let request =
        format!("POST /v1/topics/{topic}/records HTTP/1.1\r\nhost: {address}\r\ncontent-type: application/x-ndjson");
    let lines: Vec<_> =
        (0..partitions).map(|partition| format!(r#"{{"partition":{partition},"value":"x"}}"#)).collect();
    for _ in 0..1500 {
        let (status, answer) = ask(address, &request, &lines.join("\n"));
        assert_eq!(status, 200, "{answer}");
    }
}

/// Regression: the ring buffers of each Raft group became resident as they turned, and a replica grew to 950 KiB.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_replica_stays_small_after_many_writes() {
    let broker = Broker::start();
    // The first topic also fills the buffers that all partitions share.
    use_topic(&broker, "warm", 12);
    let before = anonymous_kib(&broker);
    use_topic(&broker, "measured", 12);
    let each = anonymous_kib(&broker).saturating_sub(before) / 12;
    assert!(each <= 400, "a replica takes {each} KiB");
}

/// Regression: each partition read all records since its last snapshot into memory at once.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_start_after_a_kill_does_not_hold_the_records_that_it_replays() {
    let broker = Broker::start();
    broker.done("topic create t -p 4");
    let records = format!("{}\n", "x".repeat(500_000)).repeat(120);
    for partition in 0..4 {
        broker.produce(&format!("t -z none --partition {partition}"), &records);
    }
    let (_, dir) = broker.end(Signal::KILL);
    let command = serve(&dir.path().join("data"), "");
    let mut limited = Command::new("prlimit");
    limited.arg("--data=200000000").arg(command.get_program()).args(command.get_args());
    limited.envs(command.get_envs().filter_map(|(key, value)| Some((key, value?))));
    let broker = Broker::start_by(limited, dir);
    assert_eq!(broker.done("consume t -o -1:end").lines().count(), 4);
}
