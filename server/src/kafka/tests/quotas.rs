//! Quotas of bytes. They are so small here that a client would wait for minutes if the broker delayed its response.

use std::num::NonZeroU64;
use std::time::Duration;

use tidelog_proto::security::Quota;
use tidelog_raft::metadata::MetadataCommand;
use tidelog_raft::metadata::security::SecurityCommand;
use tokio::time::timeout;

use super::access::{PASSWORD, log_in, secured};
use super::client::{Client, batch, create, errors, fetch, produce};
use crate::Broker;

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
    assert!(bytes == batch.len() && throttle_time_ms > 900_000, "{bytes} bytes, {throttle_time_ms} ms");
    // A new connection does not escape the quota.
    for client in [&mut client, &mut admin(&broker).await] {
        let (bytes, throttle_time_ms) = fetched(client).await;
        assert!(bytes == 0 && throttle_time_ms > 0, "{bytes} bytes, {throttle_time_ms} ms");
    }
    set(&broker, Quota::default()).await;
    assert_eq!(fetched(&mut client).await, (3 * batch.len(), 0));
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_produce_above_the_quota_is_answered_at_once_and_the_next_waits() {
    let (broker, _dir) = secured().await;
    let (mut client, mut other) = (admin(&broker).await, admin(&broker).await);
    client.call(create("t", 1)).await;
    set(&broker, Quota { produce_bytes: NonZeroU64::new(100), ..Quota::default() }).await;
    let request = produce("t", 0, batch(&"x".repeat(100_000), 1));
    let response = client.call(request.clone()).await;
    assert!(errors(&response).is_empty() && response.throttle_time_ms > 900_000, "{response:?}");
    for client in [&mut client, &mut other] {
        assert!(timeout(Duration::from_millis(200), client.call(request.clone())).await.is_err());
    }
    broker.stop().await.unwrap();
}
