//! Invalid input gets a typed error or becomes a dead letter, and the queue continues.

use futures_util::{StreamExt as _, stream};
use tidelog_client::{
    Compression, ErrorCode, Queue, QueueError, QueueStart, Record, RecordAction, RecordSelection, RecordState,
    SettleError,
};
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::api::v1::consume_request::Step;
use tidelog_proto::api::v1::queues_client::QueuesClient;
use tidelog_proto::api::v1::settlement::Outcome;
use tidelog_proto::api::{decode_status_details, v1};
use tidelog_proto::batch::{BATCH_HEADER_BYTES, BatchBuilder, NewRecord};
use tokio::time::timeout;
use tonic::transport::Channel;

use super::steps::{HOUR, accept, letters, next, start, state, submit};
use crate::running::{PATIENCE, Running};

fn channel(running: &Running) -> Channel {
    Channel::from_shared(format!("http://{}", running.broker.address())).expect("a valid address").connect_lazy()
}

/// Sends settlements as a new member. Returns the code of the first refusal, or of the error that ends the stream.
async fn refusal(running: &Running, queue: &str, items: Vec<v1::Settlement>) -> Option<ErrorCode> {
    let open = v1::ConsumeOpen { queue: queue.to_owned(), member_id: "other".to_owned(), ..Default::default() };
    let steps = [Step::Open(open), Step::Settle(v1::Settlements { sequence: 1, items })];
    let requests = stream::iter(steps.map(|step| v1::ConsumeRequest { step: Some(step) })).chain(stream::pending());
    let answered = async {
        let mut responses = QueuesClient::new(channel(running)).consume(requests).await?.into_inner();
        loop {
            if let Some(mut answer) = responses.message().await?.expect("the stream stays open").settled.pop() {
                return Ok(answer.refused.pop().and_then(|refused| refused.error));
            }
        }
    };
    let answered = timeout(PATIENCE, answered).await.expect("the broker responds");
    let details = |status: tonic::Status| decode_status_details(status.details().to_vec().into());
    answered.unwrap_or_else(details)?.known_code()
}

async fn assert_continues(queue: &Queue) {
    submit(queue, Record::task("valid")).await;
    assert_eq!(accept(&mut queue.consumer().build(), 1).await, ["valid"]);
}

#[tokio::test]
async fn invalid_settlements_are_refused() {
    let (running, _client, queue) = start(&[]).await;
    let task = submit(&queue, Record::task("held")).await;
    let mut consumer = queue.consumer().build();
    let held = next(&mut consumer).await;
    let outcome = Some(Outcome::Accept(v1::Accept::default()));
    let foreign = v1::Settlement { lock_id: held.lock_id(), outcome, ..Default::default() };
    assert_eq!(refusal(&running, "unknown", Vec::new()).await, Some(ErrorCode::GroupIdNotFound));
    for (offset, lock_id) in [(0, held.lock_id()), (0, 0), (0, u64::MAX), (1000, held.lock_id()), (1000, 0)] {
        let code = refusal(&running, "emails", vec![v1::Settlement { offset, lock_id, ..foreign.clone() }]).await;
        assert_eq!(code, Some(ErrorCode::InvalidRecordState), "offset {offset}, lock {lock_id}");
    }
    let large = Some(Outcome::Accept(v1::Accept { result: Some(vec![0; 65 * 1024].into()) }));
    for (what, items) in [
        ("a million items", vec![v1::Settlement::default(); 1_000_000]),
        ("a million records", vec![v1::Settlement { count: 1_000_000, ..foreign.clone() }]),
        ("an overflow", vec![v1::Settlement { offset: u64::MAX, lock_id: u64::MAX, count: 2, ..foreign.clone() }]),
        ("an unknown partition", vec![v1::Settlement { partition: u32::MAX, ..foreign.clone() }]),
        ("no outcome", vec![v1::Settlement { outcome: None, ..foreign.clone() }]),
        ("a large result", vec![v1::Settlement { outcome: large, ..foreign.clone() }]),
    ] {
        assert!(refusal(&running, "emails", items).await.is_some(), "{what}");
    }
    assert_eq!(state(&task).await, RecordState::Acquired);
    held.accept().await.unwrap();
    consumer.close().await;
    assert_continues(&queue).await;
}

#[tokio::test]
async fn invalid_calls_have_typed_errors() {
    let (_running, client, queue) = start(&[]).await;
    assert_eq!(client.queue("unknown").open().await.unwrap_err(), QueueError::Unknown { name: "unknown".to_owned() });
    let new = || client.queue("new").topic("orders");
    for invalid in [new().config("lock_ms", "1"), new().config("colour", "red"), client.queue("emails").filter("(")] {
        assert_eq!(invalid.open().await.unwrap_err().code(), Some(ErrorCode::InvalidConfig));
    }
    assert!(new().start(QueueStart::Offsets(vec![0, 0])).open().await.unwrap_err().code().is_some());
    let task = |id: &str| queue.task(&id.parse().unwrap());
    let unparsable = RecordSelection { filter: Some("key ==".to_owned()), ..RecordSelection::default() };
    for (error, code) in [
        (queue.seek_partition(0, 5).await.unwrap_err(), ErrorCode::OffsetOutOfRange),
        (queue.change_records(0, &[5], RecordAction::Settle).await.unwrap_err(), ErrorCode::OffsetOutOfRange),
        (task("emails/0/5").unwrap().status().await.unwrap_err(), ErrorCode::OffsetOutOfRange),
        (task("emails/9/0").unwrap().status().await.unwrap_err(), ErrorCode::UnknownTopicOrPartition),
        (queue.records(unparsable).collect(1).await.unwrap_err(), ErrorCode::InvalidRequest),
    ] {
        assert_eq!(error.code(), Some(code), "{error}");
    }
    assert!(matches!(task("other/0/0"), Err(QueueError::ForeignTask { .. })));
    assert_continues(&queue).await;
}

#[tokio::test]
async fn the_client_refuses_long_delays_and_large_results() {
    let (_running, _client, queue) = start(&[("backoff_ms", "0")]).await;
    let century = HOUR * 24 * 36_500;
    let refused = queue.submit(Record::task("a").deliver_in(century)).await;
    assert!(matches!(refused, Err(QueueError::DelayTooLong { .. })));
    let (task, mut consumer) = (submit(&queue, Record::task("a")).await, queue.consumer().build());
    let refused = next(&mut consumer).await.retry_after(century, "busy").await;
    assert_eq!(refused, Err(SettleError::DelayTooLong { delay: century, max: HOUR * 24 * 7 }));
    let refused = next(&mut consumer).await.accept_with(vec![0; 65_537]).await;
    assert_eq!(refused, Err(SettleError::ResultTooLarge { bytes: 65_537, max: 65_536 }));
    next(&mut consumer).await.retry("€".repeat(3_000_000)).await.unwrap();
    let job = next(&mut consumer).await;
    assert_eq!(job.attempt(), 4);
    job.accept_with(vec![0; 65_536]).await.unwrap();
    assert_eq!(task.result(PATIENCE).await.unwrap().unwrap().len(), 65_536);
}

#[tokio::test]
async fn undecodable_records_and_invalid_headers_become_dead_letters() {
    let (running, client, queue) = start(&[("priority", "true")]).await;
    let mut builder = BatchBuilder::new(Compression::Gzip);
    builder.push(&NewRecord { value: Some(&[0; 1000]), ..NewRecord::default() }).unwrap();
    // The CRC is valid, but the records cannot be decompressed.
    let mut bytes = builder.finish().unwrap().bytes().to_vec();
    bytes[BATCH_HEADER_BYTES..].fill(0xff);
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    let topic = Some(v1::TopicRef { by: Some(v1::topic_ref::By::Name("orders".to_owned())) });
    let batches = vec![v1::ProduceBatch { topic, record_batch: bytes.into(), ..Default::default() }];
    let requests = stream::iter([v1::ProduceRequest { batches, ..Default::default() }]);
    BrokerClient::new(channel(&running)).produce(requests).await.unwrap().into_inner().message().await.unwrap();

    // Unlike `Queue::submit`, a producer does not check the headers.
    let producer = client.producer().build().await.unwrap();
    let mut expected = vec!["undecodable"];
    for (header, value, cause) in [
        ("tidelog-deliver-at", "5000000000000", "retention"),
        ("tidelog-deliver-at", "9223372036854775808", "invalid_header"),
        ("tidelog-expires-at", "tomorrow", "invalid_header"),
        ("tidelog-priority", "high", "invalid_header"),
    ] {
        producer.send(Record::to("orders").value("a").header(header, value)).await.unwrap().await.unwrap();
        expected.push(cause);
    }
    assert_continues(&queue).await;
    assert_eq!(letters(&queue, 5).await.iter().map(|letter| &*letter.cause).collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn every_empty_settlement_is_answered_once() {
    let (running, _client, queue) = start(&[]).await;
    let open = v1::ConsumeOpen { queue: queue.name().to_owned(), member_id: "idle".to_owned(), ..Default::default() };
    let settle = |sequence| Step::Settle(v1::Settlements { sequence, items: Vec::new() });
    let steps = [Step::Open(open)].into_iter().chain(std::iter::repeat_n(settle(0), 1000)).chain([settle(1)]);
    let requests = stream::iter(steps.map(|step| v1::ConsumeRequest { step: Some(step) })).chain(stream::pending());
    let mut responses = QueuesClient::new(channel(&running)).consume(requests).await.unwrap().into_inner();
    let mut sequences = Vec::new();
    while !sequences.contains(&1) {
        let response = timeout(PATIENCE, responses.message()).await.unwrap().unwrap().unwrap();
        sequences.extend(response.settled.iter().map(|result| result.sequence));
    }
    assert_eq!(sequences.len(), 1001);
}
