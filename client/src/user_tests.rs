//! Tests of idle connections, error messages, and common mistakes in applications.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::api::v1::{self, broker_client::INIT_PRODUCER_ID};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{Offset, PartitionId, TopicName};
use tokio::time::Instant;

use crate::cluster::Target;
use crate::scripted_broker_tests::{MISSING, TOPIC, builder, dial, producer, send_all, start};
use crate::{
    AdminError, BrokerError, CallError, Client, CommitError, ConsumeError, ConsumerConfigError, NotAssigned,
    OffsetCheck, OffsetCommit, OffsetRange, ProduceError, Record, SendError, Subject,
};

#[tokio::test(start_paused = true)]
async fn a_missing_topic_is_reported_long_before_max_block() {
    let (client, _) = start().await;
    let started = Instant::now();
    let refused = producer(&client).await.send(Record::to(MISSING)).await.unwrap_err();
    assert!(started.elapsed() < Duration::from_secs(20), "max_block is 60 s");
    assert_eq!(refused.to_string(), "there is no topic missing; to create it, run: tidelog topic create missing");
}

#[tokio::test(start_paused = true)]
async fn offsets_are_checked_against_the_log() {
    let (client, _) = start().await;
    send_all(&producer(&client).await, 3).await;
    let admin = client.admin();
    let log = OffsetRange { log_start_offset: Offset::ZERO, high_watermark: Offset::new(3) };
    assert_eq!(admin.offset_range(TOPIC, 0).await, Ok(log));
    assert_eq!(admin.lag(TOPIC, 0, Offset::new(1)).await.unwrap().records, 2);

    let beyond = admin.reader_place(TOPIC, 0, Offset::new(4)).await.unwrap();
    assert_eq!((beyond.check, beyond.lag), (OffsetCheck::BeyondLogEnd, None), "a lag of 0 would hide the mistake");
    let expected = "orders/0: OFFSET_OUT_OF_RANGE: offset 4 is beyond the log end, which is 3";
    assert_eq!(admin.lag(TOPIC, 0, Offset::new(4)).await.unwrap_err().to_string(), expected);
    let commit = |offset| OffsetCommit {
        topic: TOPIC.to_owned(),
        partition: 0,
        offset: Offset::new(offset),
        metadata: String::new(),
    };
    let checked = admin.check_offsets(&[commit(3), commit(4)], &BTreeMap::new()).await;
    assert_eq!(checked.unwrap_err().to_string(), expected);
    assert_eq!(admin.check_offsets(&[commit(3)], &BTreeMap::new()).await.unwrap()[0].commit, commit(3));
}

/// Proxies close connections that ping too often, so the client keeps an idle connection alive with gRPC calls.
#[tokio::test(start_paused = true)]
async fn an_idle_stream_is_kept_alive_by_calls() {
    let (first, script) = start().await;
    drop(first);
    let addresses = script.lock().unwrap().addresses.join(",");
    let client = builder(&script, &addresses).keep_alive_interval(Duration::from_millis(40)).connect().await.unwrap();
    let producer = producer(&client).await;
    send_all(&producer, 1).await;
    let calls = || script.lock().unwrap().metadata_calls;
    let (before, deadline) = (calls(), Instant::now() + Duration::from_secs(20));
    while calls() < before + 3 {
        assert!(Instant::now() < deadline, "no call on an idle stream");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Every error message must state the values involved, the cause and, where possible, what the user should do next.
#[test]
fn errors_say_what_to_do() {
    let topic = || TopicName::new("orders").unwrap();
    let partition = PartitionId::new(2);
    let range = Some(OffsetRange { log_start_offset: Offset::new(50), high_watermark: Offset::new(100) });
    let out_of_range = |position| ConsumeError::OffsetOutOfRange {
        topic: topic(),
        partition,
        position: Some(Offset::new(position)),
        range,
    };
    let says = |error: &dyn ToString, expected: &str| assert_eq!(error.to_string(), expected);
    says(
        &CallError::TimedOut { address: "h:1".to_owned(), after: Duration::from_secs(2) },
        "broker h:1 did not answer within 2000 ms; to find the cause, run: tidelog cluster health",
    );
    says(
        &CallError::NoLeader,
        "the partition has no leader now; to list the offline brokers, run: tidelog cluster health",
    );
    says(
        &CallError::Address { address: "h:x".to_owned() },
        "address \"h:x\": the port must be a number from 1 to 65535",
    );
    let error = BrokerError::of_code(ErrorCode::UnknownTopicOrPartition, "because");
    says(
        &AdminError::Refused { subject: Subject::Topic(topic()), error },
        "there is no topic orders; to create it, run: tidelog topic create orders",
    );
    says(
        &SendError::RecordTooLarge { topic: topic(), limit: "batch_bytes_max", bytes: 9, bytes_max: 8 },
        "record for topic orders needs 9 bytes, batch_bytes_max is 8; split it, or raise batch_bytes_max",
    );
    says(
        &ProduceError::OutcomeUnknown { topic: topic(), partition },
        "orders/2: an earlier batch failed, this record may or may not be stored; look for it before you send it again",
    );
    says(
        &ConsumerConfigError::NothingAssigned,
        "the consumer has nothing to read; call assign, or group and subscribe",
    );
    says(
        &out_of_range(5),
        "orders/2: offset 5 is out of range, valid are 50 to 100 (exclusive): 45 unread records were deleted",
    );
    says(
        &out_of_range(101),
        "orders/2: offset 101 is out of range, valid are 50 to 100 (exclusive): it belongs to another topic, or to an \
         earlier one of this name",
    );
    says(&CommitError::NoGroup, "the consumer is not in a group; call ConsumerBuilder::group");
    says(
        &NotAssigned { topic: "orders".to_owned(), partition: 2 },
        "orders/2 is not assigned to this consumer, which reads only partitions from assign or its group",
    );
}

/// Every new client first called the broker with the lowest id, and waited for it if it hung.
#[tokio::test(start_paused = true)]
async fn calls_for_any_broker_go_to_the_one_that_has_answered() {
    let (_, script) = start().await;
    let addresses = script.lock().unwrap().addresses.clone();
    let hanging = addresses[0].clone();
    for bootstrap in [addresses.join(","), format!("{},{hanging}", addresses[1])] {
        let hanging = hanging.clone();
        let script = Arc::clone(&script);
        let builder =
            Client::builder(bootstrap).connect_timeout(Duration::from_secs(3600)).connect_by(move |address| {
                let stream = (address != hanging).then(|| dial(&script, &address));
                async move { if let Some(stream) = stream { Ok(stream) } else { std::future::pending().await } }
            });
        let cluster = builder.connect().await.unwrap().cluster;
        cluster.call(Target::Any, INIT_PRODUCER_ID, v1::InitProducerIdRequest {}).await.unwrap();
    }
    assert_eq!(script.lock().unwrap().id_requests, [1, 1]);
}

/// A client that kept using new topics never looked the old ones up again, and kept their state for good.
///
/// The clock is not paused: the loop is never idle, so a paused clock would never reach the next sweep.
#[tokio::test]
async fn deleted_topics_are_forgotten_and_their_sequences_never_reused() {
    let (client, script) = start().await;
    let producer = producer(&client).await;
    for number in 0..5000 {
        let topic = format!("temporary-{number}");
        script.lock().unwrap().other_topics = vec![topic.clone()];
        producer.send(Record::to(topic)).await.unwrap().await.unwrap();
        if client.cluster.metadata.known_topic("temporary-0").is_none() {
            break;
        }
    }
    assert!(client.cluster.metadata.known_topic("temporary-0").is_none());
    // The second flush follows a step with the new metadata.
    producer.flush().await.and(producer.flush().await).unwrap();
    script.lock().unwrap().other_topics = vec!["temporary-0".to_owned()];
    producer.send(Record::to("temporary-0")).await.unwrap().await.unwrap();
    assert!(script.lock().unwrap().id_requests.len() > 1, "sequence 0 needs another producer id");
}
