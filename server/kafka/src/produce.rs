//! `Produce`. A connection has one produce session, like a stream of gRPC.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{BoxStream, poll_fn};
use tidelog_broker::connections::Caller;
use tidelog_broker::participation::Joining;
use tidelog_broker::produce::admission::Encoder;
use tidelog_broker::produce::session::ProduceSession;
use tidelog_broker::reply_error::{CallError, DECOMPRESSED_LIMIT};
use tidelog_proto::api::{may_hold, v1};
use tidelog_proto::batch::BatchHeader;
use tidelog_proto::error_code::ErrorCode;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::call::{Call, partition_id, selector, shortened, signed, topic_ref};
use super::codec::{Writer, api_versions, produce};
use super::failure::{Failure, INVALID_REQUIRED_ACKS};
use super::frames::{Closing, Header};

/// The maximum number of requests without a response. Clients send at most five, unless they need no order.
const REQUESTS_MAX: usize = 256;

/// The first version that adds its partitions to their transaction.
const ADDS_FROM: i16 = 12;

/// The software names of clients that a needless retry harms. franz-go (`kgo`) waits 5 s for metadata. The others reuse
/// sequence numbers, and so lose records. kafkajs sends no name.
const HARMED_BY_RETRIES: [&str; 4] = ["", "kgo", "platformatic-kafka", "sarama"];

/// The Produce requests of a connection that are not answered yet.
#[derive(Default)]
pub(crate) struct Producing {
    /// Started by the first request.
    session: Option<Session>,
    pending: VecDeque<Pending>,
    /// The total size of the requests in `pending`.
    bytes: usize,
    /// The correlation ID of the next batch.
    next_id: u64,
    /// Whether the client may be asked for a retry that could be needless.
    retries_safely: bool,
}

struct Session {
    requests: mpsc::UnboundedSender<(v1::ProduceRequest, Joining)>,
    acks: BoxStream<'static, Result<v1::ProduceResponse, CallError>>,
}

struct Pending {
    header: Header,
    /// `false` for acks=0.
    is_answered: bool,
    response: produce::Response,
    /// The correlation ID of the first batch. The others follow without gaps.
    first_id: u64,
    /// The positions of each batch's topic and partition in the response.
    places: Vec<(usize, usize)>,
    unacknowledged: usize,
    size: (usize, Option<OwnedSemaphorePermit>),
}

impl Producing {
    /// Learns whether the client may be asked for retries. librdkafka needs them, and programs give it any name.
    pub(crate) fn note_client(&mut self, request: &api_versions::Request) {
        self.retries_safely = !HARMED_BY_RETRIES.contains(&request.client_software_name.as_str());
    }

    /// Makes the next request start a new session. All requests must be answered.
    pub(crate) fn end_session(&mut self) {
        self.session = None;
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(crate) fn has_room(&self, bytes_max: usize) -> bool {
        self.pending.len() < REQUESTS_MAX && self.bytes < bytes_max
    }

    /// Passes the batches of a request to the session. `size` is the request's length and its reservation.
    pub(crate) fn push(
        &mut self,
        call: &Call,
        caller: &Caller,
        (header, request): (Header, produce::Request),
        size: (usize, Option<OwnedSemaphorePermit>),
        throttle_time_ms: i32,
    ) {
        let (first_id, mut response) = (self.next_id, produce::Response { throttle_time_ms, responses: Vec::new() });
        let (mut batches, mut places) = (Vec::new(), Vec::new());
        for produce::TopicProduceData { name, partition_data } in request.topic_data {
            let valid = match request.acks {
                -1..=1 => selector(&name),
                _ => Err(Failure { code: INVALID_REQUIRED_ACKS, message: None }),
            };
            let mut partition_responses = Vec::new();
            for produce::PartitionProduceData { index, mut records } in partition_data {
                if valid.is_ok() {
                    let mut record_batch = records.0.pop().unwrap_or_default();
                    // The log caches the batch, and a slice would keep the whole request in memory.
                    if !may_hold(record_batch.len(), size.0) {
                        record_batch = Bytes::copy_from_slice(&record_batch);
                    }
                    let (topic, partition) = (Some(topic_ref(&name)), partition_id(index).get());
                    let correlation_id = first_id + batches.len() as u64;
                    // As in Kafka, the id of a request means nothing for a batch outside of a transaction.
                    let is_transactional = || BatchHeader::parse(&record_batch).is_ok_and(|it| it.is_transactional());
                    let id = request.transactional_id.as_deref().filter(|_| is_transactional());
                    batches.push(v1::ProduceBatch {
                        correlation_id,
                        topic,
                        partition,
                        record_batch,
                        transactional_id: id.map(|id| shortened(id).to_owned()),
                        ..Default::default()
                    });
                    places.push((response.responses.len(), partition_responses.len()));
                }
                partition_responses.push(refused(index, Failure::of(valid.clone())));
            }
            response.responses.push(produce::TopicProduceResponse { name, partition_responses });
        }
        let (unacknowledged, is_answered) = (batches.len(), request.acks != 0);
        (self.next_id, self.bytes) = (first_id + unacknowledged as u64, self.bytes + size.0);
        self.pending.push_back(Pending { header, is_answered, response, first_id, places, unacknowledged, size });
        // The session is polled only while a batch is unacknowledged, so requests without one would pile up.
        if batches.is_empty() {
            return;
        }
        let encoder = Encoder::Kafka { retries_safely: self.retries_safely };
        let session = self.session.get_or_insert_with(|| Session::start(call, caller, encoder));
        let timeout_ms = u32::try_from(request.timeout_ms).ok().filter(|ms| *ms > 0);
        let joining = if call.version >= ADDS_FROM { Joining::Add } else { Joining::Verify };
        // If the session has ended, `next` reports it.
        drop(session.requests.send((v1::ProduceRequest { acks: v1::Acks::All.into(), timeout_ms, batches }, joining)));
    }

    /// Waits until the oldest request is complete, and returns its response; `None` for acks=0. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Option<Writer>, Closing> {
        loop {
            if let Some(done) = self.pending.pop_front_if(|pending| pending.unacknowledged == 0) {
                self.bytes -= done.size.0;
                return done.into_response();
            }
            let session = self.session.as_mut().ok_or(Closing::Ended)?;
            let Some(Ok(response)) = session.acks.next().await else {
                self.session = None;
                return Err(Closing::Ended);
            };
            for ack in response.acks {
                let end = self.pending.partition_point(|pending| pending.first_id <= ack.correlation_id);
                if let Some(pending) = end.checked_sub(1).and_then(|place| self.pending.get_mut(place)) {
                    pending.acknowledge(ack);
                }
            }
        }
    }
}

impl Session {
    fn start(call: &Call, caller: &Caller, encoder: Encoder) -> Self {
        let (requests, mut received) = mpsc::unbounded_channel();
        let received = poll_fn(move |context| received.poll_recv(context)).map(Ok).boxed();
        let (plane, access) = (Arc::clone(&call.node.plane), call.access.clone());
        let session = ProduceSession::with_joining(plane, access, caller.budget.clone(), encoder, received);
        Self { requests, acks: session.responses() }
    }
}

impl Pending {
    fn acknowledge(&mut self, ack: v1::ProduceAck) {
        let place = usize::try_from(ack.correlation_id - self.first_id).ok().and_then(|place| self.places.get(place));
        let Some((&(topic, partition), result)) = place.zip(ack.result) else { return };
        let response = &mut self.response.responses[topic].partition_responses[partition];
        self.unacknowledged -= 1;
        match result {
            v1::produce_ack::Result::Appended(appended) => {
                response.base_offset = signed(appended.base_offset);
                response.log_append_time_ms = appended.log_append_time_ms.unwrap_or(-1);
                response.log_start_offset = signed(appended.log_start_offset);
            }
            v1::produce_ack::Result::Error(error) => {
                // Java's producer splits a batch after this error, and drops its records after any other final one.
                let expands = error.limit.as_ref().is_some_and(|limit| limit.name == DECOMPRESSED_LIMIT);
                let record_errors =
                    Vec::from_iter(error.record_index.map(|index| produce::BatchIndexAndErrorMessage {
                        batch_index: signed(index),
                        batch_index_error_message: Some(error.message.clone()),
                    }));
                let failure = match error.known_code() {
                    _ if expands => Failure::new(ErrorCode::BatchTooLarge, error.message),
                    // The end of its transaction has overtaken the batch. Kafka Streams survives only this code for it.
                    Some(ErrorCode::InvalidTxnState) if self.header.version >= ADDS_FROM => {
                        Failure::new(ErrorCode::InvalidProducerEpoch, error.message)
                    }
                    // As in Kafka. No retry is that old, so the client has given the numbers to other records.
                    Some(ErrorCode::DuplicateSequence) => Failure::new(ErrorCode::OutOfOrderSequence, error.message),
                    _ => error.into(),
                };
                *response = produce::PartitionProduceResponse { record_errors, ..refused(response.index, failure) };
            }
        }
    }

    /// Without a response, only a closed connection makes the client look for another leader.
    fn into_response(self) -> Result<Option<Writer>, Closing> {
        if self.is_answered {
            return Ok(Some(self.header.response::<produce::Request>(&self.response)));
        }
        let mut partitions = self.response.responses.into_iter().flat_map(|topic| topic.partition_responses);
        let refused = partitions.find(|partition| partition.error_code != 0);
        refused.map_or(Ok(None), |refused| Err(Closing::Unacknowledged(refused.error_message.unwrap_or_default())))
    }
}

fn refused(index: i32, Failure { code, message }: Failure) -> produce::PartitionProduceResponse {
    let (error_code, error_message) = (code, message);
    produce::PartitionProduceResponse { index, error_code, error_message, base_offset: -1, ..Default::default() }
}
