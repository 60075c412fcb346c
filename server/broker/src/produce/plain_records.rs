//! `Broker.ProduceRecords`: accepts plain records and appends them as batches.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use tidelog_proto::api::{Acks, TopicSelector, v1};
use tidelog_proto::batch::{BatchBuilder, BuildError, Compression, PushError, RecordBatch, TimestampType};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{Offset, PartitionId};
use tidelog_proto::key_hash::partition_for_key;
use tidelog_raft::{AppendedBatch, Leadership, ProduceError};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::access::Access;
use crate::access::permission::WriteTopic;
use crate::access::permit::Permit;
use crate::connections::in_flight::{InFlightBudget, batch_cost};
use crate::data_plane::DataPlane;
use crate::limits::BATCH_BYTES_CEILING;
use crate::partitions::hosted::HostedPartition;
use crate::partitions::table::{ClusterSnapshot, Placement, Topic};
use crate::produce::admission::{self, Encoder, Refusal};
use crate::produce::log_append_time_ms;
use crate::remote::OtherBrokers;
use crate::reply_error::{self, CallError};

/// How many partitions' records one call may forward concurrently.
const FORWARDED_AT_ONCE_MAX: usize = 16;

/// Maximum number of records in a call, chosen so that a response with an error for each record fits into one message.
const RECORDS_MAX: usize = 10_000;

/// For each partition, the indexes of its records in the request.
type Shares = BTreeMap<u32, Vec<usize>>;

/// The caller and the limits of one call.
pub struct Call {
    pub access: Access,
    pub budget: InFlightBudget,
    /// The client's deadline.
    pub given_up_at: Option<Instant>,
    /// Whether records go to their leader if that is another broker.
    pub may_forward: bool,
}

/// Serves one `ProduceRecords` call. The request's size counts against the in-flight limits until the call returns.
///
/// # Errors
/// The request as a whole is malformed.
pub async fn produce_records(
    plane: Arc<DataPlane>,
    call: Call,
    request: v1::ProduceRecordsRequest,
) -> Result<v1::ProduceRecordsResponse, CallError> {
    let Call { access, budget, given_up_at, may_forward } = call;
    let acks = Acks::from_field(request.acks).map_err(|error| reply_error::refused_field(error, ""))?;
    if acks == Acks::None {
        let field = Some("acks".to_owned());
        return Err(reply_error::invalid_request("acks is ACKS_NONE, but this call always answers", field));
    }
    let topic = TopicSelector::from_field(request.topic.as_ref());
    let topic = topic.map_err(|error| reply_error::refused_field(error, ""))?;
    if request.records.is_empty() {
        return Err(reply_error::invalid_request("records is empty", Some("records".to_owned())));
    }
    let count = request.records.len();
    reply_error::check_limit("records_max", RECORDS_MAX, count, || format!("request has {count} records"))?;

    let permit = match access.topic(&topic, plane.table.load().topic(&topic).ok().map(|topic| &topic.name)) {
        Ok(permit) => permit,
        Err(denied) => return Ok(error_for_all(&request, None, &denied.into())),
    };

    // The batches are not built yet, so reserve the size of the encoded request. The batches are rarely larger.
    let bytes = batch_cost(prost::Message::encoded_len(&request));
    let own_deadline = Instant::now() + plane.config.request_timeout;
    let deadline = given_up_at.map_or(own_deadline, |given_up_at| given_up_at.min(own_deadline));
    let Ok(_bytes) = timeout_at(deadline, budget.acquire(bytes)).await else {
        let message = "too many bytes are in flight on the connection or the broker";
        return Ok(error_for_all(&request, request.partition, &reply_error::overloaded(message)));
    };

    let forwarder = plane.other_brokers().ok().filter(|_| may_forward);
    let forwarding =
        forwarder.map(|forwarder| Forwarding { forwarder, permits: Semaphore::new(FORWARDED_AT_ONCE_MAX) });
    Ok(answer(&plane, &permit, &request, forwarding.as_ref(), deadline).await)
}

/// Forwards records of one call to other brokers.
struct Forwarding<'a> {
    forwarder: &'a dyn OtherBrokers,
    permits: Semaphore,
}

/// Appends the records of all partitions concurrently, and returns their results in the order of the request.
async fn answer(
    plane: &Arc<DataPlane>,
    permit: &Permit<WriteTopic>,
    request: &v1::ProduceRecordsRequest,
    forwarding: Option<&Forwarding<'_>>,
    deadline: Instant,
) -> v1::ProduceRecordsResponse {
    let topology = plane.table.snapshot();
    let topic = match topology.topic(&permit.target().selector) {
        Ok(topic) => topic,
        Err(error) => return error_for_all(request, None, &reply_error::lookup_error(&topology, &error)),
    };
    if topic.is_internal {
        let error = v1::Error::new(ErrorCode::InvalidTopic, "the topic is internal: clients may only read it");
        return error_for_all(request, request.partition, &error);
    }
    let shares = match shares(topic, request) {
        Ok(shares) => shares,
        Err(error) => return error_for_all(request, request.partition, &error),
    };

    let appends = shares.iter().map(|(partition, indexes)| {
        let share = Share { topology: &topology, topic, request, partition: *partition, indexes };
        async move {
            match (append(plane, share, deadline).await, forwarding) {
                (Outcome::Refused(error), Some(forwarding)) => forward(forwarding, share, error, deadline).await,
                (outcome, _) => outcome,
            }
        }
    });
    let outcomes = join_all(appends).await;

    let mut results = vec![v1::ProduceRecordsResult::default(); request.records.len()];
    for ((partition, indexes), outcome) in shares.iter().zip(outcomes) {
        for (rank, index) in (0..).zip(indexes) {
            results[*index] = outcome.result(*partition, rank, &request.records[*index]);
        }
    }
    v1::ProduceRecordsResponse { results }
}

/// The result for the records of one partition.
enum Outcome {
    Appended {
        base_offset: Offset,
        append_time_ms: Option<i64>,
        now_ms: i64,
    },
    Refused(Box<v1::Error>),
    /// The leader's results, one per record.
    Forwarded(Vec<v1::ProduceRecordsResult>),
}

impl Outcome {
    /// Returns the result of one record. `rank` is its index among the request's records for this partition.
    fn result(&self, partition: u32, rank: u64, record: &v1::NewRecord) -> v1::ProduceRecordsResult {
        let result = match self {
            Self::Forwarded(results) => {
                return usize::try_from(rank).ok().and_then(|rank| results.get(rank).cloned()).unwrap_or_default();
            }
            Self::Appended { base_offset, append_time_ms, now_ms } => {
                v1::produce_records_result::Result::Appended(v1::AppendedRecord {
                    offset: (*base_offset + rank).get(),
                    timestamp_ms: append_time_ms.or(record.timestamp_ms).unwrap_or(*now_ms),
                    acks_reached: v1::Acks::All.into(),
                })
            }
            Self::Refused(error) => v1::produce_records_result::Result::Error(error.clone()),
        };
        v1::ProduceRecordsResult { partition: Some(partition), result: Some(result) }
    }
}

/// Assigns each record to a partition.
fn shares(topic: &Topic, request: &v1::ProduceRecordsRequest) -> Result<Shares, Box<v1::Error>> {
    let mut shares = Shares::new();
    let partition_count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    if partition_count == 0 {
        let message = format!("topic {} has no partitions here yet", topic.name);
        return Err(Box::new(v1::Error::new(ErrorCode::UnknownTopicOrPartition, message)));
    }

    // Send all keyless records of this call to one partition, so that they stay together and in order.
    let keyless = || keyless_partition(topic).unwrap_or(0);
    let mut chosen = None;
    for (index, record) in request.records.iter().enumerate() {
        let partition = match (request.partition, &record.key) {
            (Some(partition), _) => partition,
            (None, Some(key)) => partition_for_key(key, partition_count).get(),
            (None, None) => *chosen.get_or_insert_with(keyless),
        };
        shares.entry(partition).or_default().push(index);
    }
    Ok(shares)
}

/// Chooses a partition led by this broker, or else any partition with a leader. The choice is random, which
/// spreads calls over the partitions.
fn keyless_partition(topic: &Topic) -> Option<u32> {
    let leadership = |placement: &Placement| match placement {
        Placement::Here(hosted) => *hosted.log().leadership().borrow(),
        Placement::Elsewhere(leadership) => *leadership,
    };
    let numbers = |is_chosen: fn(&Leadership) -> bool| -> Vec<u32> {
        let chosen = (0..).zip(&topic.partitions).filter(|(_, placement)| is_chosen(&leadership(placement)));
        chosen.map(|(number, _)| number).collect()
    };
    let mut led = numbers(|leadership| leadership.is_serving);
    if led.is_empty() {
        led = numbers(|leadership| leadership.leader.is_some());
    }
    let turn = fastrand::usize(..led.len().max(1));
    led.get(turn).copied()
}

/// The records of a request that belong to one partition.
#[derive(Clone, Copy)]
struct Share<'a> {
    topology: &'a ClusterSnapshot,
    topic: &'a Topic,
    request: &'a v1::ProduceRecordsRequest,
    partition: u32,
    indexes: &'a [usize],
}

async fn append(plane: &DataPlane, share: Share<'_>, deadline: Instant) -> Outcome {
    let Share { topology, topic, request, partition, indexes } = share;
    let selector = TopicSelector::Id(topic.id);
    let hosted = match topology.partition(&selector, PartitionId::new(partition)) {
        Ok(hosted) => hosted,
        Err(error) => return Outcome::Refused(Box::new(reply_error::lookup_error(topology, &error))),
    };
    // Check leadership before encoding: if another broker leads, the batch built here would be thrown away.
    let leadership = *hosted.log().leadership().borrow();
    if !leadership.is_serving {
        let refusal = Refusal::Log(ProduceError::NotLeader(leadership));
        return Outcome::Refused(Box::new(refusal.to_error(plane, hosted, None)));
    }

    let now_ms = plane.now_ms();
    let batch = match build(hosted, request, indexes, now_ms) {
        Ok(batch) => batch,
        Err(error) => return Outcome::Refused(error),
    };
    let records = batch.header().record_count();
    let bytes = batch.bytes().len();

    let commit = async {
        let pending = admission::append(plane, hosted, batch, None, Encoder::Own, None).await?;
        pending.await.map_err(Refusal::Log)
    };
    match timeout_at(deadline, commit).await.unwrap_or(Err(Refusal::OutOfTime)) {
        Ok(appended) => {
            plane.metrics.batch_appended(bytes);
            hosted.traffic().produced(records, bytes);
            let AppendedBatch { base_offset, .. } = appended;
            Outcome::Appended { base_offset, append_time_ms: log_append_time_ms(hosted, appended), now_ms }
        }
        Err(refusal) => {
            let mut error = refusal.to_error(plane, hosted, None);
            error.record_index = error.record_index.and_then(|record| in_request(indexes, record));
            plane.metrics.batch_refused(&error);
            Outcome::Refused(Box::new(error))
        }
    }
}

/// Forwards records that were rejected because another broker leads their partition. Other errors are returned
/// unchanged.
async fn forward(forwarding: &Forwarding<'_>, share: Share<'_>, error: Box<v1::Error>, deadline: Instant) -> Outcome {
    let Share { request, partition, indexes, .. } = share;
    let Some(leader) = error.leader.as_ref().filter(|_| error.known_code() == Some(ErrorCode::NotLeader)) else {
        return Outcome::Refused(error);
    };
    // Only the timeout can fail here, because the semaphore is never closed.
    let Ok(Ok(_permit)) = timeout_at(deadline, forwarding.permits.acquire()).await else {
        return Outcome::Refused(error);
    };

    let records = v1::ProduceRecordsRequest {
        topic: request.topic.clone(),
        partition: Some(partition),
        acks: request.acks,
        records: indexes.iter().map(|index| request.records[*index].clone()).collect(),
    };
    match forwarding.forwarder.forward(leader, records, deadline).await {
        Ok(mut results) => {
            for result in &mut results {
                if let Some(v1::produce_records_result::Result::Error(error)) = &mut result.result {
                    error.record_index = error.record_index.and_then(|record| in_request(indexes, record));
                }
            }
            Outcome::Forwarded(results)
        }
        Err(error) => Outcome::Refused(Box::new(error)),
    }
}

/// Encodes the records of one partition as one batch, so that all or none of them are stored.
fn build(
    partition: &HostedPartition,
    request: &v1::ProduceRecordsRequest,
    indexes: &[usize],
    now_ms: i64,
) -> Result<RecordBatch, Box<v1::Error>> {
    let settings = partition.settings();
    let batch_bytes_max = settings.batch_bytes_max.min(BATCH_BYTES_CEILING);
    let mut builder = BatchBuilder::new(Compression::None).batch_bytes_max(batch_bytes_max);
    for (rank, index) in (0..).zip(indexes) {
        let mut headers = Vec::new();
        let mut record = request.records[*index].as_new(&mut headers, now_ms);
        if settings.timestamp_type == TimestampType::LogAppendTime {
            record.timestamp = now_ms;
        }
        builder.push(&record).map_err(|error| Box::new(refused_record(&error, in_request(indexes, rank))))?;
    }
    let unbuilt = |error: BuildError| Box::new(v1::Error::new(ErrorCode::InvalidRecord, error.to_string()));
    builder.finish().map_err(unbuilt)
}

fn refused_record(error: &PushError, record_index: Option<u32>) -> v1::Error {
    match *error {
        PushError::Full { batch_bytes, batch_bytes_max }
        | PushError::RecordTooLarge { batch_bytes, batch_bytes_max } => {
            let limit = reply_error::limit("batch_bytes_max", batch_bytes_max.into(), Some(batch_bytes), true);
            let message = format!("the records of one partition are stored as one batch: {error}");
            v1::Error { record_index, limit: Some(limit), ..v1::Error::new(ErrorCode::BatchTooLarge, message) }
        }
        PushError::TimestampDelta { .. } => {
            v1::Error { record_index, ..v1::Error::new(ErrorCode::InvalidTimestamp, error.to_string()) }
        }
    }
}

/// Converts `rank`, a record's index among the records for one partition, to its index in the whole request.
fn in_request(indexes: &[usize], rank: u32) -> Option<u32> {
    let index = indexes.get(usize::try_from(rank).ok()?)?;
    u32::try_from(*index).ok()
}

/// Returns the same error for every record.
fn error_for_all(
    request: &v1::ProduceRecordsRequest,
    partition: Option<u32>,
    error: &v1::Error,
) -> v1::ProduceRecordsResponse {
    let result = v1::ProduceRecordsResult {
        partition,
        result: Some(v1::produce_records_result::Result::Error(Box::new(error.clone()))),
    };
    v1::ProduceRecordsResponse { results: vec![result; request.records.len()] }
}
