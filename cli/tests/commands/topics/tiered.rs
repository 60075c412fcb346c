//! What commands, the console and HTTP show of tiered topics.

use std::fs;

use serde_json::Value;
use tempfile::TempDir;
use tidelog_testkit::{PATIENCE, memory_dir, within};

use crate::broker::Broker;
use crate::dev_cluster::DevCluster;
use crate::http::get;

/// Starts a broker whose topic `t` has these lines only in the store.
fn with_cold(lines: &str) -> (Broker, TempDir) {
    let store = memory_dir();
    let broker = Broker::with(&format!("tier_url={} cleanup_interval_ms=100", store.path().display()));
    let create = "topic create t --tiered -c segment_ms=100 -c local_retention_ms=0";
    within(PATIENCE, || (broker.run(create).code == 0).then_some(())).unwrap();
    broker.produce("t", lines);
    let is_cold = |tier: &Value| tier["local_start_offset"] == lines.lines().count();
    within(PATIENCE, || broker.json("topic describe t", "tier").pop().filter(is_cold)).unwrap();
    (broker, store)
}

#[test]
fn a_tiered_topic_is_described_exported_and_applied() {
    let (broker, _store) = with_cold("a\nb\n");
    let tier = broker.json("topic describe t", "tier").remove(0);
    assert_eq!(tier["uploaded_end_offset"], 2);
    assert!(tier["stored_bytes"].as_u64() > Some(0) && tier["fault"].is_null(), "{tier}");
    assert!(broker.done("topic describe t").contains("LOCAL START"));
    assert!(get(&broker.http_address, "/topics/t/partitions", &broker.http_address).1.contains("Uploaded end"));

    let exported = broker.done("export");
    assert!(exported.contains("tiered"), "{exported}");
    broker.done("topic delete t --yes");
    assert_eq!(broker.run_with_input("apply -", &exported).code, 0);
    assert_eq!(broker.done("export"), exported);
    broker.done("topic create plain");
    assert!(broker.json("topic describe plain", "tier").is_empty());
}

#[test]
fn http_searches_deep_in_the_store_only_with_a_cursor() {
    let (broker, _store) = with_cold(&"a\n".repeat(10_001));
    let page = |query: &str| {
        let (status, body) = get(&broker.address, &format!("/v1/topics/t/records.json?{query}"), &broker.address);
        assert_eq!(status, 200, "{body}");
        serde_json::from_str::<Value>(&body).unwrap()
    };
    assert_eq!(page("last=1")["records"][0]["offset"], 10_000);
    let first = page("key=absent&last=1");
    let before = first["before"].as_str().expect("the search stops before the start");
    assert!(page(&format!("key=absent&last=1&before={before}"))["before"].is_null());
}

#[test]
fn health_names_an_unusable_store_before_any_topic_is_tiered() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let broker = Broker::with(&format!("tier_url={}/tier alert_after_ms=600000", file.path().display()));
    assert_ne!(broker.run("topic create t --tiered").code, 0);
    let problem = within(PATIENCE, || broker.run("cluster health --output json").objects_of("problem").pop()).unwrap();
    assert!(problem["problem"].as_str().unwrap().contains("tier-store"), "{problem}");
}

#[test]
fn a_local_cluster_shares_a_store_and_purges_it() {
    let cluster = DevCluster::up(2);
    within(PATIENCE, || (cluster.run("topic create t --tiered").code == 0).then_some(())).unwrap();
    assert!(cluster.data_dir().join("tier/store").exists());
    cluster.done("dev purge --yes");
    assert!(!cluster.data_dir().exists());
}

#[test]
fn a_local_cluster_uses_and_keeps_the_store_of_its_config_file() {
    let dir = memory_dir();
    let config = dir.path().join("broker.toml");
    fs::write(&config, format!("tier_url = '{}/own'", dir.path().display())).unwrap();
    let cluster = DevCluster::up_with(1, &format!("config={}", config.display()));
    let id = dir.path().join("own/store");
    within(PATIENCE, || id.exists().then_some(())).unwrap();
    cluster.done("dev purge --yes");
    assert!(id.exists());
}
