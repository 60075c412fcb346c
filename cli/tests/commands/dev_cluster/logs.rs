//! `tidelog dev logs`.

use std::fs::{self, File};
use std::io::Write as _;

use serde_json::json;

use super::DevCluster;

/// Returns a stopped cluster whose brokers have these logs.
fn with_logs(logs: [&str; 2]) -> DevCluster {
    let cluster = DevCluster::not_started();
    let nodes = [1, 2].map(|id| json!({ "id": id, "address": "127.0.0.1:0", "http_address": "127.0.0.1:0" }));
    let pointer = cluster.home.path().join(".config/tidelog");
    for dir in [&pointer, &cluster.data_dir()] {
        fs::create_dir_all(dir).unwrap();
    }
    fs::write(pointer.join("dev.json"), json!({ "data_dir": cluster.data_dir() }).to_string()).unwrap();
    fs::write(cluster.data_dir().join("dev.json"), json!({ "nodes": nodes, "cuts": [] }).to_string()).unwrap();
    for (id, log) in (1..).zip(logs) {
        fs::write(cluster.data_dir().join(format!("broker-{id}.log")), log).unwrap();
    }
    cluster
}

#[test]
fn logs_are_merged_by_time_and_selected_by_broker_and_tail() {
    let cluster = with_logs([
        "2027-01-01T00:00:01.5Z a\n2027-01-01T00:00:03Z c\nerror: d\n",
        "{\"timestamp\":\"2027-01-01T00:00:02Z\"} b\n2027-01-01T00:00:04Z e\n",
    ]);
    let last_words = |line: &str| -> String { cluster.done(line).lines().filter_map(|it| it.chars().last()).collect() };
    for (line, expected) in [
        ("dev logs", "abcde"),
        ("dev logs 2", "be"),
        ("dev logs 2 1 --tail 1", "de"),
        ("dev logs -n 9", "abcde"),
        ("dev logs -n 0", ""),
    ] {
        assert_eq!(last_words(line), expected, "{line}");
    }
    assert_eq!(cluster.done("dev logs 1 -n 1"), "broker-1 | error: d\n");
    assert_eq!(cluster.done("dev logs 1 -n 1 --no-log-prefix"), "error: d\n");
    assert_eq!(cluster.json("dev logs 1 -n 1", "log"), [json!({ "type": "log", "node": 1, "line": "error: d" })]);
    cluster.refuses("dev logs 3", "there is no broker 3; the cluster has brokers 1, 2");
}

#[test]
fn a_long_tail_is_exact() {
    let log: String = (0..50_000).map(|number| format!("{number}\n")).collect();
    let tail = with_logs([&log, ""]).done("dev logs --no-log-prefix --tail 30000");
    assert_eq!((tail.lines().next(), tail.lines().count()), (Some("20000"), 30_000));
}

#[test]
fn following_prints_whole_new_lines_and_ends_with_the_cluster() {
    let cluster = with_logs(["old\nlast\nha", ""]);
    let mut following = cluster.spawn("dev logs --follow --tail 1");
    let mut lines = following.lines();
    assert_eq!(lines.next().unwrap(), "broker-1 | last");

    let path = cluster.data_dir().join("broker-1.log");
    File::options().append(true).open(&path).unwrap().write_all(b"lf\n").unwrap();
    assert_eq!(lines.next().unwrap(), "broker-1 | half");
    fs::write(&path, "new\n").unwrap();
    assert_eq!(lines.next().unwrap(), "broker-1 | new");

    cluster.done("dev purge --yes");
    assert_eq!(following.wait(), 0);
}
