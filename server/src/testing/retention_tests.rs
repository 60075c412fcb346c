//! Tests the end of holds on a real broker, with the clock of retention set ahead.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::time::{Duration, Instant};

use tidelog_broker::clock::{after, now_ms};
use tidelog_broker::data_plane::DiskShortage;
use tidelog_broker::queues::retention::hold;
use tidelog_broker::replicas::append::write;
use tidelog_log::{LogConfig, LogIdentity};
use tidelog_proto::api::v1::admin_client::AdminClient;
use tidelog_proto::api::v1::queues_client::QueuesClient;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord};
use tidelog_proto::ids::{Offset, PartitionId, TopicName};
use tidelog_raft::RunningTime;
use tonic::transport::Endpoint;

use crate::testing::cluster::TestCluster;
use crate::testing::server::PATIENCE;

/// A reader made its dead-letter topic refuse all records, and so stopped the retention of a topic forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hold_ends_an_hour_after_it_is_found_overdue_even_if_dead_letters_fail() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = TestCluster::start_in(dir.path(), 1, &[("cleanup_interval_ms", "3600000")]).await.unwrap();
    let broker = cluster.broker(1).unwrap();
    let channel = Endpoint::from_shared(format!("http://{}", broker.address())).unwrap().connect().await.unwrap();
    let configs = vec![v1::NewConfig { key: "headers_max".to_owned(), value: "0".to_owned() }];
    let topic = |name: &str| v1::NewTopic { name: name.to_owned(), configs: configs.clone(), ..Default::default() };
    let request = v1::CreateTopicsRequest { topics: vec![topic("t"), topic("q.dlq")], validate_only: false };
    AdminClient::new(channel.clone()).create_topics(request).await.unwrap();
    let (node, selector) = (broker.node(), TopicSelector::Name(TopicName::new("t").unwrap()));
    let request = v1::PutQueueRequest { name: "q".to_owned(), topic: Some((&selector).into()), ..Default::default() };
    QueuesClient::new(channel).put_queue(request).await.unwrap();
    let (topic_id, partition) = (node.metadata.state().borrow().select(&selector).unwrap().id, PartitionId::new(0));
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(&NewRecord { timestamp: now_ms(), value: Some(b"held"), ..NewRecord::default() }).unwrap();
    write(node, topic_id, partition, vec![builder.finish().unwrap()], &mut 0).await.unwrap();
    let deadline = Instant::now() + PATIENCE;
    while broker.services().queues.running.borrow().len() < 2 {
        assert!(Instant::now() < deadline, "the queues do not start");
        tokio::task::yield_now().await;
    }

    let open = node.partitions().get(&LogIdentity { topic_id, partition }).cloned().unwrap();
    let config = LogConfig { retention_ms: Some(1000), ..LogConfig::default() };
    // Retention did not run from the 6th to the 30th day, so the queue had no time to write dead letters.
    for (day, minute, start) in [(6, 0, 0), (6, 61, 0), (30, 0, 0), (30, 59, 0), (30, 61, 1)] {
        let now_ms = after(now_ms(), Duration::from_secs((day * 24 * 60 + minute) * 60));
        let held =
            hold(node, &broker.services().queues, &open.group, &config, Some(&RunningTime::assumed(now_ms, []))).await;
        assert_eq!(held.offset, Some(Offset::new(start)), "day {day}, minute {minute}");
    }
    cluster.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_queue_with_on_disk_low_hold_keeps_its_records_on_a_low_or_full_disk() {
    let (dir, configs) =
        (tempfile::tempdir().unwrap(), [("cleanup_interval_ms", "3600000"), ("disk_reserve_bytes", "4096")]);
    let cluster = TestCluster::start_in(dir.path(), 1, &configs).await.unwrap();
    let (broker, mut partitions) = (cluster.broker(1).unwrap(), Vec::new());
    let channel = Endpoint::from_shared(format!("http://{}", broker.address())).unwrap().connect().await.unwrap();
    let (node, partition) = (broker.node(), PartitionId::new(0));
    for name in ["hold", "evict"] {
        let topics = vec![v1::NewTopic { name: name.to_owned(), ..Default::default() }];
        let request = v1::CreateTopicsRequest { topics, validate_only: false };
        AdminClient::new(channel.clone()).create_topics(request).await.unwrap();
        let selector = TopicSelector::Name(TopicName::new(name).unwrap());
        let configs = vec![v1::ConfigChange { key: "on_disk_low".to_owned(), value: Some(name.to_owned()) }];
        let (name, topic) = (name.to_owned(), Some((&selector).into()));
        let request = v1::PutQueueRequest { name, topic, configs, ..Default::default() };
        QueuesClient::new(channel.clone()).put_queue(request).await.unwrap();
        let topic_id = node.metadata.state().borrow().select(&selector).unwrap().id;
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&NewRecord { timestamp: now_ms(), value: Some(b"held"), ..NewRecord::default() }).unwrap();
        write(node, topic_id, partition, vec![builder.finish().unwrap()], &mut 0).await.unwrap();
        partitions.push(node.partitions().get(&LogIdentity { topic_id, partition }).cloned().unwrap());
    }
    let config = LogConfig { retention_ms: Some(1000), ..LogConfig::default() };
    let held = async |place: usize| {
        hold(
            node,
            &broker.services().queues,
            &partitions[place].group,
            &config,
            Some(&RunningTime::assumed(now_ms() + 60_000, [])),
        )
        .await
        .offset
    };
    let (full, deadline) = (DiskShortage { free_bytes: 0, reserve_bytes: 4096 }, Instant::now() + PATIENCE);
    for (shortage, of_evicting) in [(None, Some(Offset::new(1))), (Some(full), None)] {
        let mut is_evicted = false;
        while !is_evicted {
            assert!(Instant::now() < deadline, "the record is not evicted");
            // The broker measures the real disk every second.
            node.plane.metrics.set_disk(1 << 30, 5000);
            node.plane.set_disk_shortage(shortage);
            assert_eq!(held(0).await, Some(Offset::ZERO));
            is_evicted = held(1).await == of_evicting;
        }
    }
    cluster.stop().await.unwrap();
}
