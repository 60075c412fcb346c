//! Mirrors between Tidelog clusters. `tests/interop/kafka` has Kafka as the source.

pub(crate) mod amqp;
mod differences;
mod faults;
mod loops;
mod queues;
mod standby;

use std::fs;

use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tidelog_testkit::{memory_dir, poll};

use crate::broker::{Broker, serve};
use crate::http::get;
use crate::shell::Shell;
use crate::topics::config;
use crate::transactions;

/// A `mirror_sources_dir` with a file for each broker that is started with it.
pub(crate) struct Sources(pub(crate) TempDir);

impl Sources {
    pub(crate) fn new() -> Self {
        Self(memory_dir())
    }

    pub(crate) fn config(&self) -> String {
        format!("mirror_sources_dir={}", self.0.path().display())
    }

    pub(crate) fn start(&self, name: &str) -> Broker {
        self.start_in(name, memory_dir())
    }

    pub(crate) fn start_in(&self, name: &str, dir: TempDir) -> Broker {
        let broker = Broker::start_by(serve(&dir.path().join("data"), &self.config()), dir);
        self.write(name, &format!("bootstrap = {:?}", broker.address));
        broker
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(format!("{name}.toml")), text).unwrap();
    }
}

/// Starts the brokers `a` and `b`. The first has the topic `t` with the records 0 to 2.
fn two_clusters() -> (Sources, Broker, Broker) {
    let sources = Sources::new();
    let [source, target] = ["a", "b"].map(|name| sources.start(name));
    source.done("topic create t -p 1");
    source.produce("t", "0\n1\n2\n");
    (sources, source, target)
}

fn described(target: &Shell, kind: &str) -> Vec<Value> {
    target.json("mirror describe a --partitions", kind)
}

#[track_caller]
pub(crate) fn await_end(target: &Shell, topic: &str, end: u64) {
    let has_end = |it: &Value| it["topic"] == topic && it["end_offset"] == end && it["state"] == "caught-up";
    poll("the copy reaches the end", || described(target, "partition").into_iter().find(has_end));
}

#[track_caller]
pub(crate) fn await_problem(target: &Shell, text: &str) {
    poll(text, || target.done("mirror describe a").contains(text).then_some(()));
}

/// Returns the records of `t`, without what depends on their cluster.
fn records(shell: &Shell) -> Vec<[Value; 5]> {
    let fields = |it: Value| ["offset", "timestamp", "key", "value", "headers"].map(|field| it[field].clone());
    shell.run("consume t -p 0 -o :end --output json").objects().into_iter().map(fields).collect()
}

#[track_caller]
pub(crate) fn promote(target: &Shell, flags: &str) {
    let run = target.run(&format!("mirror promote a --timeout 60 {flags}"));
    assert_eq!(run.code, 0, "{run:?}");
}

fn abort(source: &Shell, value: &str) {
    drop(transactions::open(source, value));
    source.done("transaction abort import");
}

#[test]
fn records_keep_their_offsets_around_deleted_and_aborted_ones_for_every_reader() {
    let (_sources, source, target) = two_clusters();
    source.done("topic delete-records t/0 --before 2");
    abort(&source, "first");
    source.done("topic alter t -c timestamp_type=log_append_time");
    source.done("produce t -k key -H a:b -v 4 --atomic");
    abort(&source, "last");
    target.done("mirror create a");
    await_end(&target, "t", 6);
    assert_eq!((records(&target).len(), records(&target)), (2, records(&source)));
    assert_eq!(target.done("mirror verify a"), "2 records are equal in 1 partition\n");
    for change in ["produce t -v new", "topic add-partitions t 2", "topic delete-records t/0 --before end"] {
        target.refuses(change, "read-only while mirror a copies it");
    }
    target.refuses("mirror delete a", "still copies");
    assert!(get(&target.http_address, "/mirrors", "localhost").1.contains("caught-up"));
    assert!(get(&target.http_address, "/metrics", "localhost").1.contains("tidelog_mirror_partitions{mirror=\"a\"} 1"));

    target.done("queue create q --topic t --start earliest");
    assert_eq!(target.done("queue consume q -n 2"), "2\n4\n");
    target.done(&format!("backup t {}", target.path("saved")));
    assert_eq!(target.run(&format!("restore again {}", target.path("saved"))).code, 0);
    assert_eq!(target.done("consume again -o :end"), "2\n4\n");

    promote(&target, "--idle 0");
    target.done("produce t -v 6");
    assert_eq!(records(&target)[2][0], 6);
    assert_eq!(target.done("queue consume q -n 1"), "6\n");
    let (code, dir) = target.end(Signal::TERM);
    assert_eq!(code, 0);
    Shell::default().done(&format!("log verify {}/data", dir.path().display()));
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_promotion_waits_for_the_clients_of_the_source_and_takes_its_last_state() {
    let (_sources, source, target) = two_clusters();
    target.done("mirror create a -c segment_ms=70000");
    let mut member = source.spawn("consume t --group g -o start");
    let mut lines = member.lines();
    assert_eq!(lines.nth(2).unwrap(), "2");
    let waits_for = |text: &str| {
        poll(text, || {
            let run = target.run("mirror promote a --idle 0 --timeout 1");
            run.is_refused("nothing was promoted");
            run.stderr.contains(text).then_some(())
        });
    };
    drop(transactions::open(&source, "undecided"));
    waits_for("open transaction");
    waits_for("group g has members");
    source.done("transaction abort import");
    member.signal(Signal::INT);
    member.wait();

    target.done("topic alter t -c retention_bytes=5000000");
    source.done("topic alter t -c retention_ms=90000000 -c segment_ms=80000");
    source.done("topic delete-records t/0 --before 1");
    source.done("topic add-partitions t 2");
    source.done("produce t -p 1 -v added");
    source.done("topic create late -p 1");
    source.done("produce late -v late");
    promote(&target, "--idle 0");
    let configs = ["retention_ms", "retention_bytes", "segment_ms"].map(|key| config(&target, "t", key));
    assert_eq!(configs, ["90000000", "5000000", "70000"]);
    assert_eq!(target.done("consume t -p 0 -o :end"), "1\n2\n");
    assert_eq!(target.run("consume t --group g -o start -n 1").stdout, "added\n");
    assert_eq!(target.done("consume late -o :end"), "late\n");

    source.done("produce late -v forgotten");
    // A change of the mirror starts its next look at once.
    target.done("mirror alter a --rate 1MiB");
    await_problem(&target, "late/0 from offset 1 to before 2");
    assert_eq!(target.done("consume late -o :end"), "late\n");
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn after_a_forced_promotion_groups_and_queues_skip_no_new_record() {
    let (_sources, source, target) = two_clusters();
    source.done("queue create q --topic t --start earliest");
    source.done("queue schedule create q yearly '0 0 1 1 *' -v tick");
    source.done("consume t --group moved -o start -n 1");
    target.done("mirror create a --topics t");
    await_end(&target, "t", 3);
    // The first round may have lowered the offset to the end of an empty copy.
    poll("the group is copied", || described(&target, "group").into_iter().find(|group| group["exact"] == 1));
    poll("the queues are copied", || described(&target, "queue").into_iter().nth(1));
    assert_eq!(target.done("consume t --group moved -n 1"), "1\n");
    target.refuses("queue create q --topic t", "rests until mirror a is promoted");

    // The copy stops, and the clients of the source get ahead of it.
    target.done("mirror pause a");
    target.refuses("mirror promote a", "is paused");
    source.produce("t", "3\n4\n");
    source.done("consume t --group moved -n 4");
    source.done("consume t --group ahead -o start -n 5");
    source.done("queue consume q -n 5");
    source.done("topic delete-records t/0 --before end");
    source.done("queue create late --topic t");
    target.run("mirror resume a");
    // A group also counts as lowered while its offset is withheld.
    poll("the offset is stored", || {
        let partitions = target.run("group describe ahead --output json").objects_of("partition");
        partitions.into_iter().find(|it| it["offset"] == 3)
    });
    poll("the group is lowered", || described(&target, "group").into_iter().find(|group| group["lowered"] == 1));
    poll("the queue is copied", || {
        described(&target, "queue").into_iter().find(|it| it["queue"] == "late" && it["start_offsets"] == json!([5]))
    });
    drop(source);

    promote(&target, "--force");
    target.done("produce t -v new");
    assert_eq!(target.done("consume t --group ahead -n 1"), "new\n");
    assert_eq!(target.done("consume t --group moved -n 2"), "2\nnew\n");
    assert_eq!(target.done("queue consume late -n 1"), "new\n");
    assert_eq!(target.done("queue consume q -n 4"), "0\n1\n2\nnew\n");
    assert!(target.done("queue schedule list q").contains("yearly"));
}
