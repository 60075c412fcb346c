//! Tests the producer and the consumer against fake brokers: real gRPC servers that break streams as a script directs.

use std::collections::VecDeque;
use std::future::ready;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::broker_server::{Broker, BrokerServer};
use tidelog_proto::batch::RecordBatch;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{LeaderEpoch, Offset};
use tokio::io::{DuplexStream, duplex};
use tokio::time::{Instant, sleep};
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use crate::cluster::metadata_cache::REFRESH_INTERVAL_MIN;
use crate::{
    Acks, Backoff, CallError, Client, ClientBuilder, Compression, ConsumeError, Consumer, ConsumerConfigError,
    IsolationLevel, OffsetSpec, OutOfRange, Position, Producer, Record, SendError,
};

pub(crate) const TOPIC: &str = "orders";

/// A topic that does not exist.
pub(crate) const MISSING: &str = "missing";

const TOPIC_ID: [u8; 16] = [7; 16];

/// The buffer of a connection in each direction, about that of a socket.
const PIPE_BYTES: usize = 64 * 1024;

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The state that all fake brokers of a test share: the log of a single partition, and the failures to inject.
#[derive(Default)]
pub(crate) struct Script {
    pub(crate) addresses: Vec<String>,
    leader: u32,
    leader_epoch: u32,
    log: Vec<RecordBatch>,
    /// The sequence number and base offset of each recent batch. A test has only one producer.
    batches: VecDeque<(u32, u64)>,
    next_sequence: u32,
    /// How many more batches succeed before the stream breaks. A produced batch that breaks the stream is stored, but
    /// not acknowledged.
    breaks_after: Option<usize>,
    /// Whether the first broker answers nothing on its streams. It still stores batches.
    is_first_silent: bool,
    /// The initial credit of each fetch stream.
    first_credits: Vec<u32>,
    opened_at: Vec<u64>,
    /// The number of metadata requests.
    pub(crate) metadata_calls: usize,
    /// Whether another cluster has replaced the brokers.
    is_replaced: bool,
    /// The topics that exist besides `TOPIC`. They share its log.
    pub(crate) other_topics: Vec<String>,
    /// The brokers that were asked for a producer id, in order.
    pub(crate) id_requests: Vec<u32>,
    /// The number of requests for offsets.
    offset_calls: usize,
}

impl Script {
    fn log_end(&self) -> u64 {
        self.log.last().map_or(0, |batch| batch.header().next_offset().get())
    }

    fn append(&mut self, bytes: bytes::Bytes) -> Result<u64, ErrorCode> {
        let batch = RecordBatch::parse(bytes).unwrap().verified().unwrap();
        let sequence = batch.header().producer().and_then(|producer| producer.base_sequence);
        if let Some(sequence) = sequence {
            if let Some((_, offset)) = self.batches.iter().find(|(known, _)| *known == sequence.get()) {
                return Ok(*offset);
            }
            if sequence.get() != self.next_sequence {
                return Err(ErrorCode::OutOfOrderSequence);
            }
            self.next_sequence = sequence.advanced_by(batch.header().record_count()).get();
            self.batches.push_back((sequence.get(), self.log_end()));
        }
        let offset = self.log_end();
        self.log.push(batch.assigned(Offset::new(offset), LeaderEpoch::new(1)).unwrap());
        Ok(offset)
    }

    fn move_leader(&mut self) {
        (self.leader, self.leader_epoch) = (1, 2);
    }

    /// Returns whether the stream breaks now.
    fn breaks(&mut self) -> bool {
        let breaks = self.breaks_after == Some(0);
        self.breaks_after = if breaks { None } else { self.breaks_after.map(|left| left - 1) };
        breaks
    }
}

/// A fake broker whose behaviour the shared `Script` controls.
#[derive(Clone)]
struct Scripted {
    id: u32,
    script: Arc<Mutex<Script>>,
}

impl Scripted {
    fn not_leader(&self) -> Option<v1::Error> {
        let script = self.script.lock().unwrap();
        (script.leader != self.id).then(|| v1::Error {
            leader: Some(v1::LeaderHint {
                broker_id: script.leader,
                address: script.addresses[script.leader as usize].clone(),
                leader_epoch: Some(script.leader_epoch),
            }),
            ..v1::Error::new(ErrorCode::NotLeader, "scripted")
        })
    }

    fn is_silent(&self) -> bool {
        self.id == 0 && self.script.lock().unwrap().is_first_silent
    }

    fn ack(&self, batch: v1::ProduceBatch) -> v1::ProduceAck {
        let append = || {
            let appended = self.script.lock().unwrap().append(batch.record_batch);
            appended.map_err(|code| v1::Error::new(code, "scripted"))
        };
        let result = match self.not_leader().map_or_else(append, Err) {
            Ok(base_offset) => {
                let acks_reached = v1::Acks::All.into();
                v1::produce_ack::Result::Appended(v1::AppendedBatch { base_offset, acks_reached, ..Default::default() })
            }
            Err(error) => v1::produce_ack::Result::Error(Box::new(error)),
        };
        v1::ProduceAck { correlation_id: batch.correlation_id, result: Some(result) }
    }

    /// Answers an `open` with all records, and closes the partition if its end is reached.
    fn open(&self, fetch_id: u32, open: &v1::FetchOpen) -> Vec<Result<v1::FetchResponse, Status>> {
        let item = |item| {
            let item = v1::FetchItem { fetch_id, generation: open.generation, item: Some(item) };
            Ok(v1::FetchResponse { items: vec![item] })
        };
        let closed = |reason: v1::FetchCloseReason, error| {
            item(v1::fetch_item::Item::Closed(Box::new(v1::FetchClosed { reason: reason.into(), error })))
        };
        if let Some(error) = self.not_leader() {
            return vec![closed(v1::FetchCloseReason::Failed, Some(error))];
        }
        let mut script = self.script.lock().unwrap();
        let high_watermark = script.log_end();
        let position = match open.position {
            Some(v1::fetch_open::Position::Offset(offset)) => offset,
            Some(v1::fetch_open::Position::Named(1)) => 0,
            _ => high_watermark,
        };
        script.opened_at.push(position);
        if position > high_watermark {
            let error = v1::Error::new(ErrorCode::OffsetOutOfRange, "scripted");
            return vec![closed(v1::FetchCloseReason::Failed, Some(error))];
        }
        let topic_id = bytes::Bytes::from_static(&TOPIC_ID);
        let opened = v1::FetchOpened { topic_id, position, high_watermark, ..v1::FetchOpened::default() };
        let mut answers = vec![item(v1::fetch_item::Item::Opened(opened))];
        let wanted = |batch: &&RecordBatch| batch.header().next_offset().get() > position;
        for batch in script.log.clone().iter().filter(wanted) {
            if script.breaks() {
                answers.push(Err(Status::unavailable("scripted")));
                return answers;
            }
            answers.push(item(v1::fetch_item::Item::Batches(v1::FetchBatches {
                record_batches: vec![batch.bytes().clone()],
                high_watermark,
                ..v1::FetchBatches::default()
            })));
        }
        if open.end_offset.is_some_and(|end| end <= high_watermark) {
            answers.push(closed(v1::FetchCloseReason::EndReached, None));
        }
        answers
    }
}

/// Answers the requests of a stream one after another. An error ends the stream.
fn answers<Q: 'static, T: Send + 'static>(
    requests: Request<Streaming<Q>>,
    mut answer: impl FnMut(Q) -> Vec<Result<T, Status>> + Send + 'static,
) -> Response<Answers<T>> {
    let answers = move |request: Result<Q, Status>| stream::iter(request.map_or_default(&mut answer));
    Response::new(Box::pin(requests.into_inner().flat_map(answers)))
}

impl Broker for Scripted {
    type ProduceStream = Answers<v1::ProduceResponse>;
    type FetchStream = Answers<v1::FetchResponse>;
    type FetchRecordsStream = Answers<v1::FetchRecordsResponse>;

    async fn produce(
        &self,
        request: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStream>, Status> {
        let broker = self.clone();
        Ok(answers(request, move |request| {
            let mut acks = Vec::new();
            for batch in request.batches {
                acks.push(broker.ack(batch));
                if broker.script.lock().unwrap().breaks() {
                    return vec![Err(Status::unavailable("scripted"))];
                }
            }
            if broker.is_silent() { Vec::new() } else { vec![Ok(v1::ProduceResponse { acks })] }
        }))
    }

    async fn fetch(
        &self,
        request: Request<Streaming<v1::FetchRequest>>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let (broker, mut is_first) = (self.clone(), true);
        Ok(answers(request, move |request| {
            if std::mem::take(&mut is_first) {
                broker.script.lock().unwrap().first_credits.push(request.credit_bytes);
            }
            if broker.is_silent() {
                return Vec::new();
            }
            let opened = request.commands.into_iter().filter_map(|command| match command.command {
                Some(v1::fetch_command::Command::Open(open)) => Some(broker.open(command.fetch_id, &open)),
                _ => None,
            });
            opened.flatten().collect()
        }))
    }

    async fn metadata(&self, request: Request<v1::MetadataRequest>) -> Result<Response<v1::MetadataResponse>, Status> {
        let mut script = self.script.lock().unwrap();
        script.metadata_calls += 1;
        let topic = |name: String| {
            let partition = v1::PartitionMetadata {
                partition: 0,
                leader_id: Some(script.leader),
                leader_epoch: script.leader_epoch,
                moving: false,
                replica_ids: vec![0, 1],
            };
            let (topic_id, partitions) = (bytes::Bytes::from_static(&TOPIC_ID), vec![partition]);
            let code = if name == MISSING { ErrorCode::UnknownTopicOrPartition } else { ErrorCode::InvalidTopic };
            let unknown = || v1::Error::new(code, "scripted");
            let error = (name != TOPIC && !script.other_topics.contains(&name)).then(unknown);
            v1::TopicMetadata { name, topic_id, partitions, error, internal: false }
        };
        let names = request.into_inner().topics.into_iter().filter_map(|topic| match topic.by {
            Some(v1::topic_ref::By::Name(name)) => Some(name),
            _ => None,
        });
        let brokers = script.addresses.iter().zip(0..).map(|(address, broker_id)| v1::BrokerAddress {
            broker_id,
            address: address.clone(),
            rack: None,
        });
        Ok(Response::new(v1::MetadataResponse {
            cluster_id: if script.is_replaced { "another" } else { "scripted" }.to_owned(),
            brokers: brokers.collect(),
            controller_id: Some(0),
            metadata_version: u64::from(script.leader_epoch),
            topics: names.map(topic).collect(),
        }))
    }

    async fn init_producer_id(
        &self,
        _: Request<v1::InitProducerIdRequest>,
    ) -> Result<Response<v1::InitProducerIdResponse>, Status> {
        self.script.lock().unwrap().id_requests.push(self.id);
        let producer = v1::ProducerIdentity { producer_id: 5, producer_epoch: 0 };
        let result = Some(v1::init_producer_id_response::Result::Producer(producer));
        Ok(Response::new(v1::InitProducerIdResponse { result }))
    }

    async fn list_offsets(
        &self,
        request: Request<v1::ListOffsetsRequest>,
    ) -> Result<Response<v1::ListOffsetsResponse>, Status> {
        self.script.lock().unwrap().offset_calls += 1;
        let listed = |query: v1::ListOffsetsQuery| match (self.not_leader(), query.place) {
            (Some(error), _) => v1::list_offsets_result::Result::Error(Box::new(error)),
            (None, Some(v1::list_offsets_query::Place::Named(2))) => {
                let offset = Some(self.script.lock().unwrap().log_end());
                v1::list_offsets_result::Result::Listed(v1::ListedOffset { offset, ..Default::default() })
            }
            (None, _) => v1::list_offsets_result::Result::Listed(v1::ListedOffset::default()),
        };
        let results = request.into_inner().queries.into_iter().map(listed);
        let results = results.map(|result| v1::ListOffsetsResult { result: Some(result) }).collect();
        Ok(Response::new(v1::ListOffsetsResponse { results }))
    }

    async fn produce_records(
        &self,
        _: Request<v1::ProduceRecordsRequest>,
    ) -> Result<Response<v1::ProduceRecordsResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn fetch_records(
        &self,
        _: Request<v1::FetchRecordsRequest>,
    ) -> Result<Response<Self::FetchRecordsStream>, Status> {
        Err(Status::unimplemented("not in the script"))
    }
}

/// Connects to a fake broker in memory. A socket would let paused time jump ahead while bytes are in the kernel.
pub(crate) fn dial(script: &Arc<Mutex<Script>>, address: &str) -> DuplexStream {
    let (near, far) = duplex(PIPE_BYTES);
    let incoming = stream::iter([io::Result::Ok(far)]).chain(stream::pending());
    let known = script.lock().unwrap().addresses.iter().position(|known| known == address);
    if let Some(id) = known {
        let service = BrokerServer::new(Scripted { id: id.try_into().unwrap(), script: Arc::clone(script) });
        tokio::spawn(Server::builder().add_service(service).serve_with_incoming(incoming));
    } else {
        // Any other address accepts the connection, and never answers.
        tokio::spawn(incoming.collect::<Vec<_>>());
    }
    near
}

/// Returns a builder of a client of the fake brokers.
pub(crate) fn builder(script: &Arc<Mutex<Script>>, bootstrap: &str) -> ClientBuilder {
    let script = Arc::clone(script);
    Client::builder(bootstrap).connect_by(move |address| ready(Ok(dial(&script, &address))))
}

/// Starts two brokers and a client.
pub(crate) async fn start() -> (Client, Arc<Mutex<Script>>) {
    let addresses = vec!["broker-0:7420".to_owned(), "broker-1:7420".to_owned()];
    let bootstrap = addresses.join(",");
    let script = Arc::new(Mutex::new(Script { addresses, leader_epoch: 1, ..Script::default() }));

    let backoff = Backoff { initial: Duration::from_millis(2), max: Duration::from_millis(20) };
    let client = builder(&script, &bootstrap).backoff(backoff).connect().await.unwrap();
    (client, script)
}

pub(crate) async fn producer(client: &Client) -> Producer {
    client.producer().compression(Compression::Lz4).batch_bytes(300).linger_ms(1).build().await.unwrap()
}

pub(crate) async fn send_all(producer: &Producer, count: u32) {
    let mut deliveries = Vec::new();
    for number in 0..count {
        deliveries.push(producer.send(Record::to(TOPIC).key("k").value(number.to_string())).await.unwrap());
    }
    for (number, delivery) in (0..).zip(deliveries) {
        let metadata = delivery.await.unwrap();
        assert_eq!(metadata.offset, Some(Offset::new(number)));
    }
}

/// Starts two brokers, a client and a producer, and sends `records` records.
async fn start_with(records: u32) -> (Client, Arc<Mutex<Script>>, Producer) {
    let (client, script) = start().await;
    let producer = producer(&client).await;
    send_all(&producer, records).await;
    (client, script, producer)
}

/// Reads all values until the stream ends.
async fn read_all(mut consumer: Consumer) -> Vec<u32> {
    let mut values = Vec::new();
    while let Some(record) = consumer.next().await {
        let value = record.unwrap().value.unwrap();
        values.push(std::str::from_utf8(&value).unwrap().parse().unwrap());
    }
    consumer.close().await.unwrap();
    values
}

#[tokio::test(start_paused = true)]
async fn records_are_stored_once_and_in_order_if_streams_break_before_the_acks() {
    let (client, script, producer) = start_with(1).await;
    script.lock().unwrap().breaks_after = Some(2);
    let mut deliveries = Vec::new();
    for number in 1..200_u32 {
        deliveries.push(producer.send(Record::to(TOPIC).value(number.to_string())).await.unwrap());
    }
    for delivery in deliveries {
        delivery.await.unwrap();
    }
    producer.close().await.unwrap();
    let consumer = client.consumer().assign_until(TOPIC, 0, Position::Start, Offset::new(200)).build().await.unwrap();
    let mut values = read_all(consumer).await;
    assert_eq!(values.remove(0), 0);
    assert_eq!(values, (1..200).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn producer_and_consumer_follow_a_new_leader() {
    let (client, script, producer) = start_with(10).await;
    script.lock().unwrap().move_leader();
    let delivery = producer.send(Record::to(TOPIC).value("10")).await.unwrap();
    assert_eq!(delivery.await.unwrap().offset, Some(Offset::new(10)));
    let consumer = client.consumer().assign_until(TOPIC, 0, Position::Start, Offset::new(11)).build().await.unwrap();
    assert_eq!(read_all(consumer).await, (0..11).collect::<Vec<_>>());
}

/// Regression: both waited for a silent leader until their connection timed out, and sometimes twice.
#[tokio::test(start_paused = true)]
async fn producer_and_consumer_leave_a_silent_leader_once_it_is_replaced() {
    let (client, script, producer) = start_with(1).await;
    script.lock().unwrap().is_first_silent = true;
    let delivery = producer.send(Record::to(TOPIC).value("1")).await.unwrap();
    let consumer = client.consumer().assign_until(TOPIC, 0, Position::Start, Offset::new(2)).build().await.unwrap();
    while script.lock().unwrap().log_end() < 2 || script.lock().unwrap().first_credits.is_empty() {
        sleep(Duration::from_millis(1)).await;
    }
    script.lock().unwrap().move_leader();
    let both = async { (delivery.await.unwrap().offset, read_all(consumer).await) };
    let done = tokio::time::timeout(Duration::from_secs(25), both).await.expect("before their requests time out");
    assert_eq!((done, script.lock().unwrap().log_end()), ((Some(Offset::new(1)), vec![0, 1]), 2));
}

#[tokio::test(start_paused = true)]
async fn a_consumer_resumes_after_its_buffered_records_when_its_stream_breaks() {
    let (client, script, _producer) = start_with(100).await;
    script.lock().unwrap().breaks_after = Some(2);
    let consumer = client
        .consumer()
        .assign_until(TOPIC, 0, Position::Start, Offset::new(99))
        .buffer_bytes(10_000)
        .build()
        .await
        .unwrap();
    assert_eq!(read_all(consumer).await, (0..99).collect::<Vec<_>>());
    let script = script.lock().unwrap();
    assert_eq!(script.opened_at.len(), 2);
    assert!(script.opened_at[1] > 0, "buffered records are not read again");
    assert!(script.first_credits[0] > 0, "the first request grants credit");
}

#[tokio::test(start_paused = true)]
async fn a_seek_back_repeats_records_and_a_pause_returns_none() {
    let (client, _script, _producer) = start_with(20).await;
    let mut consumer = client.consumer().assign([(TOPIC, 0, Position::Start)]).build().await.unwrap();
    for expected in 0..7 {
        assert_eq!(consumer.next().await.unwrap().unwrap().offset, Offset::new(expected));
    }
    consumer.pause(TOPIC, 0).unwrap();
    assert_eq!(consumer.position(TOPIC, 0), Ok(Some(Offset::new(7))));
    assert!(consumer.next().now_or_never().is_none(), "a paused partition returns no records");
    consumer.resume(TOPIC, 0).unwrap();
    assert_eq!(consumer.next().await.unwrap().unwrap().offset, Offset::new(7));
    let rest = consumer.next_batch().await.unwrap().unwrap();
    assert_eq!(rest.records().unwrap().next().unwrap().unwrap().offset, Offset::new(8));
    assert!(consumer.seek(TOPIC, 1, Position::Start).is_err());
    consumer.close().await.unwrap();
}

/// Regression test: `close` must not abort the streams while their last requests are still queued.
#[tokio::test(start_paused = true)]
async fn without_acks_records_have_no_offset_and_reach_the_broker_before_close_returns() {
    let (client, script) = start().await;
    let producer = client.producer().acks(Acks::None).build().await.unwrap();
    let delivery = producer.send(Record::to(TOPIC).value("0")).await.unwrap();
    assert_eq!(delivery.await.unwrap().offset, None);
    for _ in 1..100 {
        drop(producer.send(Record::to(TOPIC).value(vec![0; 20_000])).await.unwrap());
    }
    producer.close().await.unwrap();
    assert_eq!(script.lock().unwrap().log_end(), 100);
}

#[tokio::test(start_paused = true)]
async fn invalid_records_and_assignments_are_refused_at_once() {
    let (client, _script) = start().await;
    let producer = client.producer().batch_bytes(128).batch_bytes_max(128).build().await.unwrap();
    let refused = |record: Record| async { producer.send(record).await.unwrap_err() };
    assert!(matches!(refused(Record::to("a/b")).await, SendError::TopicName { .. }));
    assert!(matches!(refused(Record::to("unknown")).await, SendError::Topic { .. }));
    assert!(matches!(refused(Record::to(TOPIC).partition(9)).await, SendError::Partition { .. }));
    let large = Record::to(TOPIC).value(vec![0; 200]);
    assert!(matches!(refused(large).await, SendError::RecordTooLarge { limit: "batch_bytes_max", .. }));
    let clone = producer.clone();
    producer.close().await.unwrap();
    assert_eq!(clone.send(Record::to(TOPIC)).await.unwrap_err(), SendError::Closed);

    let consumer = client.consumer().out_of_range(OutOfRange::Latest);
    let error = consumer.assign([(TOPIC, 9, Position::End)]).build().await.unwrap_err();
    assert!(matches!(error, ConsumerConfigError::Partition { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_full_buffer_blocks_the_application_and_loses_no_record() {
    let (client, script) = start().await;
    let producer = client.producer().batch_bytes(300).buffer_bytes(1_000).build().await.unwrap();
    send_all(&producer, 1).await;
    let mut last = None;
    for number in 1..300_u32 {
        last = Some(producer.send(Record::to(TOPIC).value(number.to_string())).await.unwrap());
    }
    assert_eq!(last.unwrap().await.unwrap().offset, Some(Offset::new(299)));
    producer.close().await.unwrap();
    assert_eq!(script.lock().unwrap().log_end(), 300);
}

#[tokio::test(start_paused = true)]
async fn a_task_that_sends_without_a_pause_does_not_starve_others() {
    let (_client, _script, producer) = start_with(1).await;
    // The test has a single thread, so this task runs only if `send` yields.
    let other = tokio::spawn(async {});
    for _ in 0..1_000 {
        drop(producer.send(Record::to(TOPIC).value("v")).await.unwrap());
    }
    assert!(other.is_finished(), "the other task did not run");
}

#[tokio::test(start_paused = true)]
async fn records_of_a_dropped_producer_are_still_sent() {
    let (client, _script) = start().await;
    let producer = producer(&client).await;
    let first = producer.send(Record::to(TOPIC).value("0")).await.unwrap();
    let second = producer.send(Record::to(TOPIC).value("1")).await.unwrap();
    drop(producer);
    drop(client);
    assert_eq!(first.await.unwrap().offset, Some(Offset::new(0)));
    assert_eq!(second.await.unwrap().offset, Some(Offset::new(1)));
}

#[tokio::test(start_paused = true)]
async fn concurrent_metadata_requests_are_combined() {
    let (client, script) = start().await;
    let producer = producer(&client).await;
    let before = script.lock().unwrap().metadata_calls;
    let sends = (0..50).map(|number| producer.send(Record::to(TOPIC).value(number.to_string())));
    for delivery in join_all(sends).await {
        delivery.unwrap().await.unwrap();
    }
    // Two calls are allowed: the first lookup may have been sent before the others could be combined with it.
    assert!(script.lock().unwrap().metadata_calls - before <= 2);
}

/// A new client has just fetched metadata that does not cover the topic. Looking up the topic must not wait for the
/// minimum interval between refreshes.
#[tokio::test(start_paused = true)]
async fn the_first_record_of_a_client_does_not_wait_for_the_next_refresh() {
    let (client, _) = start().await;
    let started = Instant::now();
    drop(producer(&client).await.send(Record::to(TOPIC)).await.unwrap());
    assert!(started.elapsed() < REFRESH_INTERVAL_MIN / 2, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_was_replaced_by_another_is_reported() {
    let (client, script, producer) = start_with(3).await;
    let mut consumer = client.consumer().assign([(TOPIC, 0, Position::Start)]).build().await.unwrap();
    for _ in 0..3 {
        consumer.next().await.unwrap().unwrap();
    }
    script.lock().unwrap().is_replaced = true;
    for topic in ["payments", TOPIC] {
        let refused = producer.send(Record::to(topic)).await.unwrap_err();
        assert!(matches!(refused, SendError::Metadata { error: CallError::WrongCluster { .. }, .. }), "{refused}");
    }
    let error = consumer.next().await.unwrap().unwrap_err();
    assert!(matches!(error, ConsumeError::Cluster(CallError::WrongCluster { .. })) && !error.is_retriable(), "{error}");
    assert!(consumer.next().await.is_none());
    // The original cluster is back.
    script.lock().unwrap().is_replaced = false;
    producer.send(Record::to(TOPIC)).await.unwrap().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn offsets_are_looked_up_at_the_new_leader() {
    let (client, script) = start().await;
    let admin = client.admin();
    send_all(&producer(&client).await, 3).await;
    script.lock().unwrap().move_leader();
    let latest = OffsetSpec::Latest(IsolationLevel::ReadUncommitted);
    let listed =
        admin.list_offsets([(TOPIC, 0, latest), (TOPIC, 0, OffsetSpec::Timestamp(9)), (TOPIC, 7, latest)]).await;
    let offsets: Vec<_> = listed.iter().map(|listed| listed.as_ref().map(|listed| listed.offset)).collect();
    assert_eq!(offsets[..2], [Ok(Some(Offset::new(3))), Ok(None)]);
    let missing = offsets[2].unwrap_err().to_string();
    assert_eq!(
        missing,
        "orders/7: UNKNOWN_TOPIC_OR_PARTITION: topic orders has 1 partition, numbered from 0; 7 is none of them"
    );
    // Offsets of one partition are requested together: once from the old leader and once from the new one.
    assert_eq!(script.lock().unwrap().offset_calls, 2);
}

#[tokio::test(start_paused = true)]
async fn a_hanging_broker_does_not_prevent_a_connection_to_others() {
    let (_, script) = start().await;
    let addresses = format!("hanging:7420,{}", script.lock().unwrap().addresses[0]);
    let client = builder(&script, &addresses).request_timeout(Duration::from_secs(1)).connect().await.unwrap();
    assert_eq!(client.cluster_id(), "scripted");
}
