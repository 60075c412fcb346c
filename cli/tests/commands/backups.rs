//! `backup` and `restore`: records and configs.

mod cluster;

use std::fs;

use serde_json::json;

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
            let dir = tempfile::tempdir().unwrap();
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
