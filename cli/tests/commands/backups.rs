//! `backup` and `restore`: records and configs.

mod cluster;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use rustix::process::Signal;
use serde_json::json;
use tidelog_testkit::{memory_dir, poll};

use crate::broker::{Broker, serve};
use crate::topics::config;

/// Replays a topic, and returns the reported record count, byte count and checksum.
fn contents(broker: &Broker, topic: &str) -> serde_json::Value {
    let into = broker.path(&format!("{topic}.copy"));
    let report = &broker.json(&format!("replay {topic} --from start --to end --into file:{into}"), "replayed")[0];
    json!([report["records"], report["bytes"], report["checksum"]])
}

#[test]
fn a_backup_restores_records_and_configs_in_another_cluster() {
    let (from, to) = (Broker::start(), Broker::start());
    from.done("topic create orders -p 3 -c retention_ms=86400000000");
    let lines: String = (0..5000).map(|number| format!("k{}:order {number}\n", number % 100)).collect();
    from.produce("orders -f %k:%v -z lz4", lines);
    from.done("topic delete-records orders/0 --before 10");
    let path = from.path("backup");
    from.done(&format!("backup orders {path}"));
    from.refuses(&format!("backup orders {path}"), "choose a new directory");

    to.done(&format!("restore again {path}"));
    assert_eq!(contents(&to, "again"), contents(&from, "orders"));
    let described = to.done("topic describe again");
    assert!(described.contains("86400000000"), "{described}");
    assert_eq!(to.run(&format!("restore again {path}")).code, 1, "the topic exists");

    // Records are restored even if the topic's current configs would reject them.
    from.done("topic create strict -p 1 -c batch_bytes_max=4194304");
    from.produce("strict -H a:b", "x".repeat(2_000_000));
    from.done("topic alter strict -c batch_bytes_max=1000 -c headers_max=0 -c timestamp_type=log_append_time");
    let strict = from.path("strict");
    from.done(&format!("backup strict {strict}"));
    to.done(&format!("restore strict {strict}"));
    assert_eq!(contents(&to, "strict"), contents(&from, "strict"));
    assert!(to.done("topic describe strict").contains("log_append_time"));

    let file = format!("{path}/1.log");
    let mut bytes = fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&file, bytes).unwrap();
    to.refuses(&format!("restore damaged {path}"), "1.log: damaged at byte");
    assert!(!to.done("topic list").contains("damaged"), "a failed restore leaves no topic");
    fs::remove_file(format!("{path}/backup.json")).unwrap();
    to.refuses(&format!("restore other {path}"), "there is no backup.json");
}

/// The backup had only the topic's own configs, so the defaults of another cluster deleted the restored records.
#[test]
fn a_restored_topic_keeps_what_the_defaults_of_its_old_cluster_kept() {
    let [from, to] =
        ["retention_ms = 'none'", "retention_bytes = 1\ncleanup_policy = 'compact,delete'"].map(|defaults| {
            let dir = memory_dir();
            let file = dir.path().join("tidelog.toml");
            fs::write(&file, format!("[topic]\n{defaults}\n")).unwrap();
            let mut command = serve(&dir.path().join("data"), "");
            command.arg("--config").arg(file);
            Broker::start_by(command, dir)
        });
    from.done("topic create t");
    let path = from.path("backup");
    from.done(&format!("backup t {path}"));
    to.done(&format!("restore t {path}"));
    assert_eq!(
        ["retention_ms", "retention_bytes", "cleanup_policy"].map(|key| config(&to, "t", key)),
        ["none", "none", "delete"]
    );
}

/// Regression: compaction had replaced the keys by later values, which lay beyond the end that the backup had chosen.
#[test]
fn a_backup_has_the_keys_that_change_while_it_runs() {
    let (from, to) = (Broker::with("cleanup_interval_ms=200"), Broker::start());
    from.done("topic create events -p 1");
    from.produce("events -z none", format!("{}\n", "x".repeat(10_000)).repeat(3000));
    from.done("topic create prices -p 1 -c cleanup_policy=compact -c max_compaction_lag_ms=500");
    let prices = |age: &str| (0..100).map(|key| format!("{key}={age}\n")).collect::<String>();
    from.produce("prices -f %k=%v", prices("old"));

    let path = from.path("backup");
    let mut backup = from.spawn(&format!("backup --cluster {path}"));
    // The copy of the first topic takes long enough for this.
    while !Path::new(&path).join("topics").exists() {
        assert!(backup.0.try_wait().unwrap().is_none(), "the backup has failed");
        std::thread::yield_now();
    }
    backup.signal(Signal::STOP);
    from.produce("prices -f %k=%v", prices("new"));
    poll("the old values are removed", || (!from.done("consume prices -o :end").contains("old")).then_some(()));
    backup.signal(Signal::CONT);
    assert_eq!(backup.wait(), 0);

    assert_eq!(to.run(&format!("restore --cluster {path}")).code, 0);
    let keys: BTreeSet<_> = to.done("consume prices -o :end -f %k\\n").lines().map(str::to_owned).collect();
    assert_eq!(keys.len(), 100);
}

/// Regression: the backup counted the batch from the new log start on, but a restore reads all of it, and refused.
#[test]
fn a_backup_can_be_restored_although_a_deletion_has_overtaken_it() {
    let broker = Broker::start();
    broker.done("topic create t -p 1");
    broker.produce("t -z none", format!("{}\n", "x".repeat(10_000)).repeat(8000));
    let path = broker.path("backup");
    let mut backup = broker.spawn(&format!("backup t {path}"));
    while !Path::new(&path).join("0.log").exists() {
        assert!(backup.0.try_wait().unwrap().is_none(), "the backup has failed");
        std::thread::yield_now();
    }
    backup.signal(Signal::STOP);
    broker.done("topic delete-records t/0 --before 7507");
    backup.signal(Signal::CONT);
    assert_eq!(backup.wait(), 0);
    broker.done(&format!("restore again {path}"));
}
