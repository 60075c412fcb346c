//! `cluster bundle`, which collects diagnostic files into a support bundle.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use flate2::read::GzDecoder;
use serde_json::Value;

use crate::dev_cluster::DevCluster;

/// Unpacks a support bundle into a map from file name to content.
pub(crate) fn unpack(path: &Path) -> BTreeMap<String, String> {
    let mut archive = tar::Archive::new(GzDecoder::new(File::open(path).unwrap()));
    let text = |mut file: tar::Entry<'_, _>| {
        let path = file.path().unwrap().into_owned();
        assert!(path.parent().unwrap().to_str().unwrap().starts_with("tidelog-bundle-2"), "{path:?}");
        let mut text = String::new();
        file.read_to_string(&mut text).unwrap();
        (path.file_name().unwrap().to_str().unwrap().to_owned(), text)
    };
    archive.entries().unwrap().map(|file| text(file.unwrap())).collect()
}

#[test]
fn a_bundle_contains_the_state_of_the_cluster_but_no_records_and_secrets() {
    let cluster = DevCluster::up_with(3, "alert_webhook=http://127.0.0.1:9/open-sesame");
    cluster.done("topic create orders -p 2 -c retention_ms=86400000");
    cluster.done("produce orders -k 7 --value sesame --value sesame");
    cluster.done("consume orders -g billing -o start -n 1");
    cluster.wait_until_healthy();
    let path = cluster.home.path().join("whole.tar.gz");
    let line = format!("cluster bundle --to {}", path.display());
    assert_eq!(cluster.json(&line, "bundle")[0]["unanswered"], 0);

    let files = unpack(&path);
    let names: Vec<&str> = files.keys().map(String::as_str).collect();
    assert_eq!(names, ["cluster.json", "cluster.txt", "metrics-1.txt", "metrics-2.txt", "metrics-3.txt"]);
    assert!(files.values().all(|text| !text.contains("sesame")), "the bundle contains records or secrets");
    assert!(files["metrics-2.txt"].contains("tidelog_log_bytes{topic=\"orders\"}"), "{}", files["metrics-2.txt"]);
    let words = files["cluster.txt"].split_whitespace().collect::<Vec<_>>().join(" ");
    let configs = ["alert_webhook (secret) broker", "retention_ms 86400000 (1 day) topic"];
    for expected in ["healthy: 3 brokers", "topic orders (", "group billing: "].into_iter().chain(configs) {
        assert!(words.contains(expected), "{expected}: {}", files["cluster.txt"]);
    }
    let object: Value = serde_json::from_str(&files["cluster.json"]).unwrap();
    assert_eq!(object["health"]["healthy"], true);
    assert!(object["alerts"].is_array());
    assert_eq!(object["members"].as_array().unwrap().len(), 3);
    let topics = object["topics"].as_array().unwrap();
    let orders = topics.iter().find(|topic| topic["name"] == "orders").unwrap();
    assert_eq!(orders["partitions"][1]["replicas"].as_array().unwrap().len(), 3);
    let lags = object["groups"][0]["partitions"].as_array().unwrap().iter().map(|partition| partition["lag"].as_u64());
    assert_eq!(lags.flatten().sum::<u64>(), 1);
    let listen = object["broker_configs"]["3"].as_array().unwrap().iter().find(|config| config["key"] == "listen");
    assert_eq!(listen.unwrap()["source"], "broker");
    cluster.refuses(&line, "whole.tar.gz: File exists");

    cluster.done("dev kill 3");
    let path = cluster.home.path().join("part.tar.gz");
    assert_eq!(cluster.run(&format!("cluster bundle --to {}", path.display())).code, 0);
    let files = unpack(&path);
    assert!(files.contains_key("metrics-1.txt") && !files.contains_key("metrics-3.txt"));
    assert!(files["cluster.txt"].contains("no-answer"), "the alerts of broker 3 are marked as unknown");
    let (_, missing) = files["cluster.txt"].split_once("== Failed requests\n").unwrap();
    assert!(missing.contains("configs of broker 3: "), "{missing}");
}
