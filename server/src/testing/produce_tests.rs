//! Tests of `Produce` streams over real connections and logs.

use std::sync::Arc;

use bytes::Bytes;
use tidelog_broker::config::BrokerConfig;
use tidelog_broker::data_plane::DiskShortage;
use tidelog_broker::partitions::table::ClusterSnapshot;
use tidelog_proto::api::{decode_status_details, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::Offset;
use tidelog_raft::ProduceError;
use tonic::Code;

use crate::testing::logs::{LocalLog, batch_from, batch_of, settings};
use crate::testing::server::{PATIENCE, TestServer, config, topology, try_next};
use crate::testing::streams::{
    acks, appended_of, code_of, entry, error_of, offset_of, produce_request as request, raw,
};

/// Waits until the log holds at least `count` uncommitted batches.
async fn until_waiting(log: &LocalLog, count: usize) {
    let reached = async {
        while log.waiting() < count {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, reached).await.expect("appended in time");
}

#[tokio::test]
async fn batches_are_appended_in_order_and_a_closed_stream_ends_cleanly() {
    let mut server = TestServer::start(1).await;
    let (requests, mut responses) = server.produce().await;
    for number in 0..20 {
        let (first, second) = (batch_of(&["a", "b"]), batch_of(&["c"]));
        requests.send(request(vec![entry(2 * number, 0, &first), entry(2 * number + 1, 0, &second)])).await.unwrap();
    }
    drop(requests);
    let acks = acks(&mut responses, 40).await;
    let expected: Vec<(u64, u64)> = (0..20).flat_map(|n| [(2 * n, 3 * n), (2 * n + 1, 3 * n + 2)]).collect();
    let acked: Vec<_> = acks.iter().map(|ack| (ack.correlation_id, offset_of(ack))).collect();
    assert_eq!(acked, expected);
    let appended = appended_of(&acks[0]);
    assert_eq!(
        (appended.acks_reached(), appended.log_append_time_ms, appended.duplicate),
        (v1::Acks::All, None, false)
    );
    assert_eq!(try_next(&mut responses).await.unwrap(), None);
    server.stop().await;
}

#[tokio::test]
async fn slow_partition_does_not_delay_acks_of_others() {
    let mut server = TestServer::start(2).await;
    server.logs[0].hold();
    let (requests, mut responses) = server.produce().await;
    let batch = batch_of(&["a"]);
    requests.send(request(vec![entry(1, 0, &batch), entry(2, 1, &batch)])).await.unwrap();
    assert_eq!(acks(&mut responses, 1).await[0].correlation_id, 2);
    until_waiting(&server.logs[0], 1).await;
    server.logs[0].commit();
    assert_eq!(acks(&mut responses, 1).await[0].correlation_id, 1);
}

#[tokio::test]
async fn invalid_batches_are_rejected_without_affecting_others() {
    let mut server = TestServer::start(1).await;
    server.hosted[0].set_settings(settings(&[("batch_bytes_max", "200")]));
    let (requests, mut responses) = server.produce().await;
    let good = batch_of(&["a"]);
    let mut damaged = good.bytes().to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    let nameless = v1::ProduceBatch { topic: None, ..entry(0, 0, &good) };
    let unknown = v1::TopicRef { by: Some(v1::topic_ref::By::Name("u".to_owned())) };
    let batches = vec![
        nameless,
        v1::ProduceBatch { topic: Some(unknown), ..entry(1, 0, &good) },
        entry(2, 9, &good),
        entry(3, 1, &good),
        raw(4, 0, damaged.into()),
        raw(5, 0, Bytes::from_static(b"short")),
        entry(6, 0, &batch_of(&[&"x".repeat(300)])),
        entry(7, 0, &good),
    ];
    requests.send(request(batches)).await.unwrap();
    let mut acks = acks(&mut responses, 8).await;
    acks.sort_by_key(|ack| ack.correlation_id);
    let codes: Vec<_> = acks[..7].iter().map(code_of).collect();
    let expected = [
        ErrorCode::InvalidRequest,
        ErrorCode::UnknownTopicOrPartition,
        ErrorCode::UnknownTopicOrPartition,
        ErrorCode::NotLeader,
        ErrorCode::CorruptBatch,
        ErrorCode::InvalidRecord,
        ErrorCode::BatchTooLarge,
    ];
    assert_eq!(codes, expected);
    assert_eq!(error_of(&acks[0]).field.as_deref(), Some("batches[0].topic"));
    let hint = error_of(&acks[3]).leader.as_ref().unwrap();
    assert_eq!((hint.broker_id, hint.address.as_str(), hint.leader_epoch), (2, "127.0.0.1:2", Some(3)));
    let limit = error_of(&acks[6]).limit.as_ref().unwrap();
    assert_eq!((limit.allowed, limit.config_key.as_deref()), (200, Some("batch_bytes_max")));
    assert_eq!(offset_of(&acks[7]), 0);
}

#[tokio::test]
async fn internal_topics_and_full_disks_reject_records() {
    let mut server = TestServer::start(1).await;
    let (requests, mut responses) = server.produce().await;
    server.plane.set_disk_shortage(Some(DiskShortage { free_bytes: 1, reserve_bytes: 2 }));
    requests.send(request(vec![entry(1, 0, &batch_of(&["a"]))])).await.unwrap();
    let refused = acks(&mut responses, 1).await;
    assert_eq!(code_of(&refused[0]), ErrorCode::DiskFull);
    let error = error_of(&refused[0]);
    assert_eq!(error.retry_after_ms, Some(1_000));
    assert!(error.message.contains("1 bytes of the disk are free, less than disk_reserve_bytes = 2"), "{error:?}");
    server.plane.set_disk_shortage(None);
    server.plane.table.replace(topology(&server.hosted, true));
    requests.send(request(vec![entry(2, 0, &batch_of(&["a"]))])).await.unwrap();
    assert_eq!(code_of(&acks(&mut responses, 1).await[0]), ErrorCode::InvalidTopic);
}

#[tokio::test]
async fn former_leader_names_the_new_leader() {
    let mut server = TestServer::start(1).await;
    let (requests, mut responses) = server.produce().await;
    server.logs[0].lose_leadership();
    requests.send(request(vec![entry(1, 0, &batch_of(&["a"]))])).await.unwrap();
    let acks = acks(&mut responses, 1).await;
    assert_eq!(code_of(&acks[0]), ErrorCode::NotLeader);
    assert_eq!(error_of(&acks[0]).leader.as_ref().unwrap().address, "127.0.0.1:2");
}

#[tokio::test]
async fn acks_stay_in_order_when_the_partition_leaves_the_broker() {
    let mut server = TestServer::start(1).await;
    server.logs[0].hold();
    let (requests, mut responses) = server.produce().await;
    let batch = batch_of(&["a"]);
    requests.send(request(vec![entry(1, 0, &batch)])).await.unwrap();
    until_waiting(&server.logs[0], 1).await;
    server.plane.table.replace(ClusterSnapshot::default());
    requests.send(request(vec![entry(2, 0, &batch), entry(3, 9, &batch)])).await.unwrap();
    assert_eq!(acks(&mut responses, 1).await[0].correlation_id, 3, "of another partition");
    server.logs[0].commit();
    let acked = acks(&mut responses, 2).await;
    assert_eq!((acked[0].correlation_id, offset_of(&acked[0])), (1, 0));
    assert_eq!((acked[1].correlation_id, code_of(&acked[1])), (2, ErrorCode::UnknownTopicOrPartition));
}

#[tokio::test]
async fn later_batches_of_a_producer_fail_until_the_rejected_one_is_resent() {
    let mut server = TestServer::start(1).await;
    let (requests, mut responses) = server.produce().await;
    let mut damaged = batch_from(1, 0, &["a"]).bytes().to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    let batches = vec![
        raw(0, 0, damaged.into()),
        entry(1, 0, &batch_from(1, 1, &["b"])),
        entry(2, 0, &batch_from(2, 0, &["other"])),
        entry(3, 0, &batch_from(1, 2, &["c"])),
    ];
    requests.send(request(batches)).await.unwrap();
    let acked = acks(&mut responses, 4).await;
    assert_eq!(acked.iter().map(|ack| ack.correlation_id).collect::<Vec<_>>(), [0, 1, 2, 3]);
    assert_eq!(code_of(&acked[0]), ErrorCode::CorruptBatch);
    assert_eq!(code_of(&acked[1]), ErrorCode::NotLeader);
    assert!(error_of(&acked[1]).retriable);
    assert_eq!(offset_of(&acked[2]), 0);
    assert_eq!(code_of(&acked[3]), ErrorCode::NotLeader);

    let again = (0..3).map(|n| entry(n, 0, &batch_from(1, u32::try_from(n).unwrap(), &["again"])));
    requests.send(request(again.collect())).await.unwrap();
    let acked: Vec<_> = acks(&mut responses, 3).await.iter().map(offset_of).collect();
    assert_eq!(acked, [1, 2, 3]);
}

#[tokio::test]
async fn rejection_after_the_append_fails_later_batches() {
    let mut server = TestServer::start(1).await;
    let (requests, mut responses) = server.produce().await;
    server.logs[0].refuse_next(ProduceError::Behind);
    requests.send(request(vec![entry(0, 0, &batch_from(1, 0, &["a"]))])).await.unwrap();
    assert_eq!(code_of(&acks(&mut responses, 1).await[0]), ErrorCode::NotLeader);
    requests.send(request(vec![entry(1, 0, &batch_from(1, 1, &["b"]))])).await.unwrap();
    assert_eq!(code_of(&acks(&mut responses, 1).await[0]), ErrorCode::NotLeader);
    assert_eq!(server.logs[0].waiting(), 0);
}

#[tokio::test]
async fn timed_out_batch_is_reported_in_order() {
    let mut server = TestServer::start(1).await;
    server.logs[0].hold();
    let (requests, mut responses) = server.produce().await;
    let batch = batch_of(&["a"]);
    let patient = request(vec![entry(2, 0, &batch)]);
    requests.send(v1::ProduceRequest { timeout_ms: Some(1), ..request(vec![entry(1, 0, &batch)]) }).await.unwrap();
    requests.send(patient).await.unwrap();
    let acked = acks(&mut responses, 1).await;
    assert_eq!((acked[0].correlation_id, code_of(&acked[0])), (1, ErrorCode::RequestTimedOut));
    until_waiting(&server.logs[0], 1).await;
    server.logs[0].commit();
    assert_eq!(acks(&mut responses, 1).await[0].correlation_id, 2);
}

#[tokio::test]
async fn appended_batches_without_acks_get_no_response() {
    let mut server = TestServer::start(1).await;
    let (requests, mut responses) = server.produce().await;
    let silent = v1::ProduceRequest { acks: v1::Acks::None.into(), ..request(vec![entry(1, 0, &batch_of(&["a"]))]) };
    requests.send(silent).await.unwrap();
    let leader = v1::ProduceRequest { acks: v1::Acks::Leader.into(), ..request(vec![entry(2, 0, &batch_of(&["b"]))]) };
    requests.send(leader).await.unwrap();
    let acked = acks(&mut responses, 1).await;
    assert_eq!((acked[0].correlation_id, offset_of(&acked[0])), (2, 1));
    let appended = appended_of(&acked[0]);
    assert_eq!(appended.acks_reached(), v1::Acks::All, "the commit was awaited");
}

#[tokio::test]
async fn unknown_acks_value_ends_the_call() {
    let mut server = TestServer::start(1).await;
    let (requests, mut responses) = server.produce().await;
    requests.send(v1::ProduceRequest { acks: 99, ..request(Vec::new()) }).await.unwrap();
    let status = try_next(&mut responses).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    let error = decode_status_details(Bytes::copy_from_slice(status.details())).unwrap();
    assert_eq!((error.known_code(), error.field.as_deref()), (Some(ErrorCode::InvalidRequest), Some("acks")));
}

#[tokio::test]
async fn connection_is_not_read_while_its_in_flight_limit_is_reached() {
    let config = BrokerConfig { connection_in_flight_bytes_max: 4096, ..config() };
    let mut server = TestServer::start_with(1, config).await;
    server.logs[0].hold();
    let (requests, mut responses) = server.produce().await;
    for number in 0..8 {
        requests.send(request(vec![entry(number, 0, &batch_of(&[&"x".repeat(1000)]))])).await.unwrap();
    }
    // Each batch reserves its own size plus 512 bytes of overhead, so the in-flight limit admits only two batches.
    until_waiting(&server.logs[0], 2).await;
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(server.logs[0].waiting(), 2);
    server.logs[0].commit();
    let acked: Vec<_> = acks(&mut responses, 8).await.iter().map(offset_of).collect();
    assert_eq!(acked, (0..8).collect::<Vec<_>>());
    assert_eq!(server.logs[0].reader_end(), Offset::new(8));
}

#[tokio::test]
async fn shutdown_acknowledges_accepted_batches_and_reports_itself() {
    let mut server = TestServer::start(1).await;
    server.logs[0].hold();
    let (requests, mut responses) = server.produce().await;
    requests.send(request(vec![entry(1, 0, &batch_of(&["a"]))])).await.unwrap();
    until_waiting(&server.logs[0], 1).await;
    server.plane.end_streams();
    server.logs[0].commit();
    assert_eq!(offset_of(&acks(&mut responses, 1).await[0]), 0);
    let status = try_next(&mut responses).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    drop((requests, responses));
    server.stop().await;
}

#[tokio::test]
async fn too_many_elements_end_the_call_before_they_are_decoded() {
    let mut server = TestServer::start(1).await;
    let (requests, mut responses) = server.produce().await;
    requests.send(request(vec![v1::ProduceBatch::default(); 70_000])).await.unwrap();
    let status = try_next(&mut responses).await.unwrap_err();
    let error = decode_status_details(Bytes::copy_from_slice(status.details())).unwrap();
    assert_eq!(error.limit.unwrap().name, "message_elements_max");
}

#[tokio::test]
async fn dropped_stream_releases_its_bytes() {
    let mut server = TestServer::start(1).await;
    server.logs[0].hold();
    let (requests, responses) = server.produce().await;
    requests.send(request(vec![entry(1, 0, &batch_of(&["a"]))])).await.unwrap();
    until_waiting(&server.logs[0], 1).await;
    drop((requests, responses));
    let plane = Arc::clone(&server.plane);
    server.stop().await;
    let given_back = async {
        // Wait until the broker-wide in-flight budget is completely free again.
        while plane.in_flight_budget().available().1 != 64 * 1024 * 1024 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, given_back).await.unwrap();
}
