//! Every protocol reads records that no broker has on its disk.

use std::time::Duration;

use tidelog_client::{BrokerId, IsolationLevel, Position, QueueStart};

use super::cluster::{Cluster, record, time_ms, value};
use super::readers::{by_amqp, by_grpc, by_http, by_kafka, caller, kafka_offset, rest};
use crate::users::until;

/// Checks that all protocols read the `expected` records from the start, and from a time just before the second half.
async fn check_protocols(cluster: &Cluster, leader_id: u32, expected: &[u32]) {
    let leader = cluster.broker(leader_id);
    until("the leader serves", async || kafka_offset(leader, -2).await == 0).await;
    let later = &expected[expected.len() / 2..];
    let since_ms = time_ms(later[0]) - 1;
    assert_eq!(by_grpc(&cluster.native, Position::Start).await, expected);
    assert_eq!(by_grpc(&cluster.native, Position::Timestamp(since_ms)).await, later);
    assert_eq!(by_kafka(leader, 0).await, expected);
    assert_eq!(by_kafka(leader, kafka_offset(leader, since_ms).await).await, later);
    assert_eq!(by_http(cluster.broker(1), "0").await, expected);
    assert_eq!(by_http(cluster.broker(1), &format!("@{since_ms}")).await, later);
    for (start, wanted) in [(QueueStart::Earliest, expected), (QueueStart::Timestamp(since_ms), later)] {
        let name = format!("q-{leader_id}-{}", wanted.len());
        cluster.native.queue(&name).topic("t").start(start).dead_letter_topic(None).open().await.unwrap();
        assert_eq!(by_amqp(cluster.broker(1), &name, wanted.len()).await, wanted);
    }
}

#[tokio::test]
async fn all_protocols_read_from_the_start_and_by_time_at_each_leader() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.native.admin();
    for leader in 1..=2 {
        let to = Some(BrokerId::new(leader));
        until("a transfer", async || admin.transfer_leadership("t", 0, to).await.is_ok()).await;
        let end = 10 * leader;
        cluster.write(end - 10..end).await;
        cluster.wait_until_cold().await;
        check_protocols(&cluster, leader, &Vec::from_iter(0..end)).await;
        // The largest timestamp, the local start, and the last uploaded record.
        for (name, offset) in [(-3, end - 1), (-4, end), (-5, end - 1)] {
            assert_eq!(kafka_offset(cluster.broker(leader), name).await, i64::from(offset), "{name}");
        }
    }
}

#[tokio::test]
async fn readers_continue_from_the_objects_into_the_tail() {
    let cluster = Cluster::start(1).await;
    cluster.write(0..8).await;
    cluster.wait_until_cold().await;
    cluster.alter(&[("local_retention_bytes", "none")]).await.unwrap();
    cluster.write(8..12).await;
    check_protocols(&cluster, 1, &Vec::from_iter(0..12)).await;
    assert_eq!(kafka_offset(cluster.broker(1), -4).await, 8);
}

#[tokio::test]
async fn aborted_transactions_stay_hidden() {
    let mut cluster = Cluster::start(1).await;
    let builder = cluster.native.producer().transactional("id").timeout(Duration::from_secs(600));
    let mut producer = builder.build().await.unwrap();
    // The first transaction spans several segments.
    for (numbers, commits) in [(0..7, false), (7..9, true), (9..10, false), (10..11, true)] {
        let transaction = producer.begin().await.unwrap();
        for number in numbers {
            transaction.send_with_delivery(record(number)).await.unwrap().await.unwrap();
        }
        if commits {
            transaction.commit().await.unwrap();
        } else {
            transaction.abort().await.unwrap();
        }
    }
    cluster.wait_until_cold().await;
    cluster.brokers.restart(1).await.unwrap();
    check_protocols(&cluster, 1, &[7, 8, 10]).await;
    let all = cluster.native.consumer().isolation_level(IsolationLevel::ReadUncommitted).replay("t", Position::Start);
    assert_eq!(rest(all.build().await.unwrap()).await, Vec::from_iter(0..11));
}

#[tokio::test]
async fn an_idempotency_key_with_a_cold_record_survives_a_restart() {
    let mut cluster = Cluster::start(1).await;
    let http = caller(cluster.broker(1)).with("idempotency-key: k");
    let request = format!("POST topics/t/records {}", value(0));
    http.expect(&request, 200, r#""offset":0,"duplicate":false"#).await;
    cluster.wait_until_cold().await;
    cluster.write(1..5).await;
    cluster.wait_until_cold().await;
    cluster.brokers.restart(1).await.unwrap();
    http.expect(&request, 200, r#""offset":0,"duplicate":true"#).await;
    http.check("POST topics/t/records other => 422 other records").await;
    assert_eq!(by_grpc(&cluster.native, Position::Start).await, Vec::from_iter(0..5));
}
