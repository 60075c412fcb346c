//! What deletes objects, and what must not.

use tidelog_client::{Offset, Position};

use super::cluster::{Cluster, end_offset, files, tiered};
use super::readers::{by_grpc, kafka_fetch};
use crate::kafka::client as kafka;
use crate::users::until;

#[tokio::test]
async fn delete_records_and_retention_delete_the_objects_below_the_log_start() {
    let cluster = Cluster::start(1).await;
    for first in [0, 4, 8] {
        cluster.write(first..first + 4).await;
        cluster.wait_until_cold().await;
    }
    let mut kept = cluster.objects();
    kept.retain(|object| end_offset(object) > 5);
    cluster.native.admin().delete_records("t", 0, Offset::new(5)).await.unwrap();
    until("the first objects are deleted", async || cluster.objects() == kept).await;
    assert_eq!(by_grpc(&cluster.native, Position::Start).await, Vec::from_iter(5..12));
    let below = kafka::Client::of(cluster.broker(1)).await.call(kafka_fetch(4)).await;
    assert_eq!(kafka::errors(&below), [1]);

    // Four records take more than this, and one less. The entries between them depend on the timing.
    cluster.alter(&[("retention_bytes", "4200"), ("tier_keep_deleted_ms", "0")]).await.unwrap();
    until("retention by size deletes objects", async || cluster.objects().iter().all(|it| end_offset(it) > 8)).await;
    assert_eq!(by_grpc(&cluster.native, Position::Offset(Offset::new(11))).await, [11]);

    cluster.alter(&[("retention_ms", "1")]).await.unwrap();
    until("retention by age deletes the rest", async || cluster.objects().is_empty()).await;

    // Uploads go on without an object to follow.
    cluster.alter(&[("retention_ms", "none")]).await.unwrap();
    cluster.write(12..14).await;
    cluster.wait_until_cold().await;
    assert_eq!(by_grpc(&cluster.native, Position::Start).await, [12, 13]);
}

#[tokio::test]
async fn a_deleted_topic_is_purged_after_its_own_delay() {
    let cluster = Cluster::start(1).await;
    let admin = cluster.native.admin();
    cluster.write(0..4).await;
    cluster.wait_until_cold().await;
    let kept = cluster.objects();
    admin.delete_topic("t").await.unwrap();

    admin.create_topic(tiered("t").config("tier_keep_deleted_ms", "0")).await.unwrap();
    cluster.write(4..8).await;
    cluster.wait_until_cold().await;
    assert_eq!(by_grpc(&cluster.native, Position::Start).await, Vec::from_iter(4..8));
    let folder = cluster.folder();
    admin.delete_topic("t").await.unwrap();
    until("the second topic is purged", async || cluster.state().tier().topics().count() == 1).await;
    assert!(files(&folder).is_empty());
    assert!(kept.iter().all(|object| object.exists()));
}

#[tokio::test]
async fn a_topic_with_objects_cannot_become_compacted_and_stays_readable_without_tiering() {
    let cluster = Cluster::start(1).await;
    cluster.write(0..4).await;
    cluster.wait_until_cold().await;
    for is_tiered in ["true", "false"] {
        cluster.alter(&[("tiered", is_tiered)]).await.unwrap();
        let error = cluster.alter(&[("cleanup_policy", "compact")]).await.unwrap_err().to_string();
        assert!(error.contains("cannot start or stop being compacted"), "{error}");
    }
    assert_eq!(by_grpc(&cluster.native, Position::Start).await, Vec::from_iter(0..4));
}
