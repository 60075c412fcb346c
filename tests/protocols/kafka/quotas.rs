//! Quotas of bytes. They are so small here that a client would wait for minutes if the broker delayed its response.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use tidelog_kafka::codec;
use tidelog_proto::security::Quota;
use tidelog_raft::metadata::MetadataCommand;
use tidelog_raft::metadata::security::SecurityCommand;
use tidelog_server::Broker;
use tokio::time::timeout;

use super::access::{PASSWORD, log_in, secured};
use super::client::{Client, PATIENCE, batch, create, errors, fetch, produce};

async fn admin(broker: &Broker) -> Client {
    let mut client = Client::of(broker).await;
    assert_eq!(log_in(&mut client, "admin", PASSWORD).await, 0);
    client
}

async fn set(broker: &Broker, quota: Quota) {
    let command = SecurityCommand::SetQuota { user: None, quota: Some(quota) };
    broker.node().metadata().propose(&MetadataCommand::Security(command)).await.unwrap();
}

/// Returns the bytes of records in a response, and its throttle time.
async fn fetched(client: &mut Client) -> (usize, i32) {
    let response = client.call(fetch("t", 0, 0)).await;
    assert_eq!(errors(&response), [0; 0]);
    (response.responses[0].partitions[0].records.0[0].len(), response.throttle_time_ms)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_above_the_quota_is_answered_at_once_and_the_next_gets_no_records() {
    let (broker, _dir) = secured().await;
    let (mut client, batch) = (admin(&broker).await, batch(&"x".repeat(100_000), 1));
    client.call(create("t", 1)).await;
    for _ in 0..3 {
        client.call(produce("t", 0, batch.clone())).await;
    }
    set(&broker, Quota { fetch_bytes: NonZeroU64::new(100), ..Quota::default() }).await;
    let (bytes, throttle_time_ms) = fetched(&mut client).await;
    assert!(bytes == batch.len() && throttle_time_ms == 5000, "{bytes} bytes, {throttle_time_ms} ms");
    // A new connection does not escape the quota.
    for client in [&mut client, &mut admin(&broker).await] {
        let (bytes, throttle_time_ms) = fetched(client).await;
        assert!(bytes == 0 && throttle_time_ms > 0, "{bytes} bytes, {throttle_time_ms} ms");
    }
    for fetch_bytes in [NonZeroU64::new(100 << 20), None] {
        set(&broker, Quota { fetch_bytes, ..Quota::default() }).await;
        assert_eq!(fetched(&mut client).await, (3 * batch.len(), 0));
    }
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_produce_above_the_quota_is_answered_at_once_and_the_next_waits_until_it_is_raised() {
    let (broker, _dir) = secured().await;
    let (mut client, mut other) = (admin(&broker).await, admin(&broker).await);
    client.call(create("t", 1)).await;
    set(&broker, Quota { produce_bytes: NonZeroU64::new(100), ..Quota::default() }).await;
    let request = produce("t", 0, batch(&"x".repeat(100_000), 1));
    let response = client.call(request.clone()).await;
    assert!(errors(&response).is_empty() && response.throttle_time_ms == 30_000, "{response:?}");
    for client in [&mut client, &mut other] {
        assert!(timeout(Duration::from_millis(200), client.call(request.clone())).await.is_err());
    }
    set(&broker, Quota { produce_bytes: NonZeroU64::new(100 << 20), ..Quota::default() }).await;
    for client in [&mut client, &mut other] {
        assert_eq!(errors(&client.receive::<codec::produce::Request>().await), [0; 0]);
    }
    broker.stop().await.unwrap();
}

/// Responses were filled in the order of the request, so the first partition took all of a quota.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_take_turns_in_responses_that_cannot_hold_them_all() {
    let (broker, _dir) = secured().await;
    let (mut client, batch) = (admin(&broker).await, batch(&"x".repeat(1000), 1));
    client.call(create("t", 3)).await;
    for partition in [0, 0, 1, 1, 2, 2] {
        assert_eq!(errors(&client.call(produce("t", partition, batch.clone())).await), [0; 0]);
    }
    let mut served = async |partitions: &[i32], max_bytes| {
        let topics = partitions.iter().flat_map(|partition| fetch("t", *partition, 0).topics).collect();
        let request = codec::fetch::Request { topics, max_bytes, max_wait_ms: 30_000, ..Default::default() };
        let found = client.call(request).await.responses.into_iter().flat_map(|topic| topic.partitions);
        Vec::from_iter(found.filter(|found| !found.records.0[0].is_empty()).map(|found| found.partition_index))
    };
    for expected in [0, 1, 2, 0] {
        assert_eq!(served(&[0, 1, 2], 1500).await, [expected]);
    }
    assert_eq!(served(&[2], 1500).await, [2]);
    // Partition 0 gets only what partition 1 leaves, which does not count as its turn.
    assert_eq!(served(&[0, 1, 2], 3500).await, [0, 1]);
    set(&broker, Quota { fetch_bytes: NonZeroU64::new(2000), ..Quota::default() }).await;
    for expected in [0, 2, 1] {
        assert_eq!(served(&[0, 1, 2], i32::MAX).await, [expected]);
    }
    broker.stop().await.unwrap();
}

/// A producer gave up on its waiting requests and sent them again, but the broker stored them too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_requests_of_a_client_that_has_left_are_stored_only_with_acks_0() {
    let (broker, _dir) = secured().await;
    let (mut client, mut reader) = (admin(&broker).await, admin(&broker).await);
    let leaving = [(admin(&broker).await, -1, 1), (admin(&broker).await, -1, 5), (admin(&broker).await, 0, 2)];
    client.call(create("t", 1)).await;
    set(&broker, Quota { produce_bytes: NonZeroU64::new(10_000), ..Quota::default() }).await;
    client.call(produce("t", 0, batch(&"x".repeat(25_000), 1))).await;
    for (mut client, acks, count) in leaving {
        let value = if acks == 0 { "kept" } else { "left" }.repeat(1000);
        for _ in 0..count {
            client.send(&codec::produce::Request { acks, ..produce("t", 0, batch(&value, 1)) }).await;
        }
    }
    let deadline = Instant::now() + PATIENCE;
    loop {
        let found = reader.call(fetch("t", 0, 0)).await.responses.remove(0).partitions.remove(0);
        let stored = String::from_utf8_lossy(&found.records.0[0]);
        assert!(!stored.contains("left") && Instant::now() < deadline);
        if stored.matches("kept").count() == 2000 {
            break;
        }
    }
    broker.stop().await.unwrap();
}
