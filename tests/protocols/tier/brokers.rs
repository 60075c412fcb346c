//! Brokers that lack the store, the cluster version, or their data.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use tempfile::TempDir;
use tidelog_client::{BrokerId, NewTopic};
use tidelog_raft::tier::Manifest;
use tidelog_server::Broker;
use tidelog_testkit::memory_dir;

use super::cluster::{CONFIGS, Cluster, files, local_start, tiered};
use super::readers::{by_kafka, kafka_offset};
use crate::kafka::client::start;
use crate::users::until;

const SECOND: BrokerId = BrokerId::new(2);

/// Starts broker 2 on an empty data directory.
async fn join(cluster: &Cluster, store: Option<&Path>) -> (Broker, TempDir) {
    let bootstrap = cluster.brokers.bootstrap();
    let mut configs = vec![("node_id", "2"), ("join", bootstrap.as_str())];
    configs.extend(CONFIGS);
    configs.extend(store.map(|store| ("tier_url", store.to_str().unwrap())));
    start(&configs).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn private_directories_do_not_pass_as_a_shared_store() {
    let cluster = Cluster::start_in(memory_dir(), 1, &[]).await;
    let (second, _dir) = join(&cluster, Some(&cluster.dir.path().join("private"))).await;
    cluster.wait_for_stores(2).await;
    let admin = cluster.native.admin();
    let created = admin.create_topic(tiered("t")).await.unwrap_err();
    admin.create_topic(NewTopic::new("t").replication_factor(1)).await.unwrap();
    for error in [created, cluster.start_tiering().await.unwrap_err()] {
        assert!(error.to_string().contains("broker 2 leads to another object store"), "{error}");
    }
    second.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_without_a_store_gets_no_tiered_replica() {
    let cluster = Cluster::start(1).await;
    let (second, _dir) = join(&cluster, None).await;
    let admin = cluster.native.admin();
    let created = admin.create_topic(tiered("u")).await.unwrap_err();
    for error in [created, admin.assign_replicas("t", 0, &[SECOND]).await.unwrap_err()] {
        assert!(error.to_string().contains("broker 2 has no object store"), "{error}");
    }
    second.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_replica_of_a_replaced_broker_resumes_from_its_objects() {
    let cluster = Cluster::start(1).await;
    let admin = cluster.native.admin();
    cluster.write(0..8).await;
    cluster.wait_until_cold().await;
    // The manifest follows the upload.
    let manifests = cluster.folder().join("0/manifest");
    until("a manifest names all records", async || manifest_end(&manifests) == Some(8)).await;
    let (second, _lost_dir) = join(&cluster, Some(&cluster.store)).await;
    cluster.wait_for_stores(2).await;
    admin.assign_replicas("t", 0, &[SECOND]).await.unwrap();
    until("the replica has moved", async || local_start(cluster.broker(1)).is_none()).await;
    assert_eq!(local_start(&second), Some(8));
    second.stop().await.unwrap();

    until("the broker may be replaced", async || admin.replace_broker(SECOND).await.is_ok()).await;
    let (second, _dir) = join(&cluster, Some(&cluster.store)).await;
    until("the new replica serves", async || kafka_offset(&second, -1).await >= 0).await;
    assert_eq!(kafka_offset(&second, -1).await, 8);
    cluster.write(8..12).await;
    until("the new records are cold too", async || local_start(&second) == Some(12)).await;
    assert_eq!(by_kafka(&second, 0).await, Vec::from_iter(0..12));
    second.stop().await.unwrap();
}

/// Returns up to which offset the newest manifest in a folder names objects.
fn manifest_end(folder: &Path) -> Option<u64> {
    let bytes = Bytes::from(fs::read(files(folder).pop()?).ok()?);
    Some(Manifest::decode(&bytes).ok()?.state.covered_end().get())
}
