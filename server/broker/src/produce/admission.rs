//! Validates produced batches and appends them to their partition.

use std::sync::Arc;

use bytes::Bytes;
use tidelog_proto::api::{self, v1};
use tidelog_proto::batch::{
    self, Compression, ProduceLimits, ProducerStamp, RecordBatch, TimestampType, validate_produced,
};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{BrokerId, Offset};
use tidelog_raft::transactions::{Begin, ProducerIdAndEpoch};
use tidelog_raft::{AppendCondition, BatchObserver, Pending, ProduceError};

use super::{once, reserve};
use crate::access::Access;
use crate::access::identity::Identity;
use crate::blocking_pool::BlockingPool;
use crate::data_plane::{DataPlane, DiskShortage};
use crate::limits::BATCH_BYTES_CEILING;
use crate::participation::{self, Joining, Transaction};
use crate::partitions::hosted::HostedPartition;
use crate::partitions::write_ids::WriteId;
use crate::reply_error;

/// Batches above this size are validated on the blocking pool. For smaller ones, waking another thread costs more than
/// the validation.
const CHECKED_INLINE_BYTES_MAX: usize = 512 * 1024;

/// A compressed batch is validated on the blocking pool if its records exceed this size. The limit is lower, because
/// each byte costs far more: 64 KB take 250 µs with gzip.
const DECOMPRESSED_INLINE_BYTES_MAX: u32 = 64 * 1024;

/// A compressed batch above this size goes to the blocking pool at once, because its records would probably exceed
/// `DECOMPRESSED_INLINE_BYTES_MAX`.
const COMPRESSED_INLINE_BYTES_MAX: usize = 8 * 1024;

/// How long a producer waits before it repeats a batch that a full queue has refused.
const QUEUE_FULL_RETRY_MS: u32 = 100;

/// The most headers that a queue adds to a dead letter.
const DEAD_LETTER_HEADERS: u32 = 9;

/// The program that encoded a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoder {
    /// Tidelog's own client. The broker trusts the timestamps in its batch headers, and does not compare them with the
    /// timestamps of the compressed records.
    Own,
    /// Any other program that uses gRPC.
    Other,
    /// A Kafka client. Like Kafka, the broker validates its compressed records, because such encoders have had defects.
    Kafka {
        /// Whether an error that only asks for a retry does the client no harm.
        retries_safely: bool,
    },
}

/// What a producer requires of the append of a batch.
#[derive(Debug)]
pub(crate) enum Requirement {
    /// The batch belongs to a transaction.
    Transaction(Transaction, Joining),
    /// The batch must get this offset.
    AtOffset(Offset),
    /// The batch belongs to an idempotent write of the HTTP API.
    Once(WriteId),
}

impl Requirement {
    /// Checks that the fields of a batch agree with its header, and that the caller may use its transactional id.
    pub(super) fn read(
        fields: &v1::ProduceBatch,
        batch: &RecordBatch,
        joining: Joining,
        access: &Access,
    ) -> Result<Option<Box<Self>>, Box<v1::Error>> {
        let header = batch.header();
        let refused = |code, message| Err(Box::new(v1::Error::new(code, message)));
        let requirement = match (&fields.transactional_id, fields.expected_offset, header.producer()) {
            (None, ..) if header.is_transactional() => {
                return refused(ErrorCode::InvalidTxnState, "the batch is transactional, but has no transactional id");
            }
            // Only brokers make idempotent writes. If the batch of a client has a write ID, the client has merely
            // copied that header from another record.
            (None, None, None) if *access.identity() == Identity::Broker || access.is_of_unproven_broker() => {
                return Ok(WriteId::of(batch).map(|id| Box::new(Self::Once(id))));
            }
            (None, None, _) => return Ok(None),
            (None, Some(offset), _) => {
                Self::AtOffset(api::offset("expected_offset", offset).map_err(|error| error.into_error(""))?)
            }
            (Some(_), Some(_), _) => {
                return refused(ErrorCode::InvalidRequest, "a batch in a transaction cannot expect an offset");
            }
            (Some(id), None, Some(stamp)) if header.is_transactional() && stamp.base_sequence.is_some() => {
                let producer = ProducerIdAndEpoch { id: stamp.id, epoch: stamp.epoch };
                Self::Transaction(Transaction { id: participation::writable_id(id, access)?, producer }, joining)
            }
            (Some(_), None, _) => {
                let message = "a batch with a transactional id needs the attribute \"transactional\" and a sequence";
                return refused(ErrorCode::InvalidTxnState, message);
            }
        };
        Ok(Some(Box::new(requirement)))
    }

    fn is_open_in(&self, partition: &HostedPartition) -> bool {
        matches!(self, Self::Transaction(it, _) if partition.log().has_open_transaction(&it.id, it.producer))
    }

    /// Adds the partition to the batch's transaction if necessary, and returns what the log still has to enforce.
    async fn meet(&self, plane: &DataPlane, partition: &HostedPartition) -> Result<LogRequirement, v1::Error> {
        match self {
            Self::Once(id) => Ok(LogRequirement::Once(*id)),
            Self::AtOffset(offset) => Ok(LogRequirement::Condition(AppendCondition::AtOffset(*offset))),
            Self::Transaction(transaction, Joining::Add) => {
                let begin = participation::prepare(plane, partition, transaction, Joining::Add).await?;
                Ok(begin.map_or(LogRequirement::Condition(AppendCondition::StartsAtZero), LogRequirement::Begin))
            }
            // In version 1 of Kafka's transactions, the epoch and the sequences continue from earlier transactions, so
            // the batch need not start at sequence 0.
            Self::Transaction(transaction, Joining::Verify) => {
                participation::join(plane, partition, transaction, Joining::Verify).await?;
                Ok(LogRequirement::Nothing)
            }
        }
    }
}

/// The part of a requirement that only the log can enforce, when it appends the batch.
enum LogRequirement {
    Nothing,
    Condition(AppendCondition),
    /// The batch opens this transaction.
    Begin(Begin),
    /// No earlier batch has this ID.
    Once(WriteId),
}

/// Why a batch was rejected.
#[derive(Debug)]
pub enum Refusal {
    /// The batch is malformed or violates a config of its topic.
    Batch(batch::ProduceError),
    /// The log rejected the batch.
    Log(ProduceError),
    /// A requirement of the batch cannot be met.
    Requirement(Box<v1::Error>),
    /// Free disk space is below the reserve.
    DiskFull(DiskShortage),
    /// The partition has no majority without these brokers, whose free disk space is below the reserve.
    FollowersFull(Vec<BrokerId>),
    /// This queue has reached its maximum length.
    QueueFull(GroupId),
    /// The batch was not committed before its deadline. It may be stored nevertheless.
    OutOfTime,
    /// The broker stopped before it validated the batch.
    NotChecked,
}

impl Refusal {
    /// Converts the refusal to an API error.
    pub(crate) fn to_error(
        &self,
        plane: &DataPlane,
        partition: &HostedPartition,
        stamp: Option<ProducerStamp>,
    ) -> v1::Error {
        match self {
            Self::Batch(error) => reply_error::refused_batch(error),
            Self::Log(error) => {
                let leadership = *partition.log().leadership().borrow();
                reply_error::produce_error(&plane.table.load(), leadership, stamp.map(|stamp| stamp.epoch), error)
            }
            Self::Requirement(error) => v1::Error::clone(error),
            Self::DiskFull(shortage) => reply_error::disk_full(shortage.to_string()),
            Self::FollowersFull(brokers) => {
                let brokers: Vec<String> = brokers.iter().map(BrokerId::to_string).collect();
                reply_error::disk_full(format!(
                    "the partition has no majority without broker {}, where less than disk_reserve_bytes is free",
                    brokers.join(", ")
                ))
            }
            Self::QueueFull(queue) => {
                let message = format!("queue {queue} has reached its length_max or length_bytes_max in this partition");
                v1::Error {
                    retry_after_ms: Some(QUEUE_FULL_RETRY_MS),
                    ..v1::Error::new(ErrorCode::QueueStateFull, message)
                }
            }
            Self::OutOfTime => {
                let message = "the batch was not committed in time; it may or may not be appended";
                v1::Error::new(ErrorCode::RequestTimedOut, message)
            }
            Self::NotChecked => v1::Error::new(ErrorCode::StorageError, "the broker is shutting down"),
        }
    }
}

/// Parses bytes as a single batch.
pub(crate) fn parse(bytes: Bytes) -> Result<RecordBatch, Refusal> {
    RecordBatch::parse(bytes).map_err(|error| Refusal::Batch(batch::ProduceError::Batch(error)))
}

/// Validates a batch and appends it after all earlier ones. `observer` observes its progress.
pub(crate) async fn append(
    plane: &DataPlane,
    partition: &Arc<HostedPartition>,
    batch: RecordBatch,
    requirement: Option<Box<Requirement>>,
    encoder: Encoder,
    observer: Option<BatchObserver>,
) -> Result<Pending, Refusal> {
    // Check leadership first: that is cheap, and avoids validating a batch that this broker cannot append.
    let leadership = *partition.log().leadership().borrow();
    if !leadership.is_serving {
        return Err(Refusal::Log(ProduceError::NotLeader(leadership)));
    }
    partition.check_not_mirrored().map_err(Refusal::Requirement)?;

    if let Err(refusal) = check_room(plane, partition, &batch, requirement.as_deref()) {
        // If this is the retry of a write that is already stored, it succeeds without any room.
        let Some(&Requirement::Once(id)) = requirement.as_deref() else { return Err(refusal) };
        return Box::pin(once::find(plane, partition, id)).await.map_err(Refusal::Requirement)?.ok_or(refusal);
    }

    let settings = partition.settings();
    let now_ms = plane.now_ms();
    let mut limits = match encoder {
        Encoder::Kafka { .. } => settings.kafka_produce_limits(now_ms),
        Encoder::Own | Encoder::Other => settings.produce_limits(now_ms),
    };
    limits.batch_bytes_max = limits.batch_bytes_max.min(BATCH_BYTES_CEILING);
    limits.compare_compressed_times = encoder == Encoder::Other;

    limits.walk_compressed |= matches!(batch.header().compression(), Compression::Snappy | Compression::Zstd);

    let mut batch = check(&plane.validation, batch, limits).await?;
    if settings.timestamp_type == TimestampType::LogAppendTime {
        // Set the batch's timestamp type to log append time. `now_ms` is provisional: when the log assigns the offset,
        // it replaces `now_ms` with the timestamp of the log entry.
        let stamped = batch.with_log_append_time(now_ms);
        batch = stamped.map_err(|error| Refusal::Batch(batch::ProduceError::Batch(error)))?;
    }

    // Any client can send the header with a write ID. So the broker marks its own idempotent writes, and later leaders
    // trust the ID only in marked batches.
    let marked = batch.with_write_mark(matches!(requirement.as_deref(), Some(Requirement::Once(_))));
    let batch = marked.map_err(|error| Refusal::Batch(batch::ProduceError::Batch(error)))?;

    let remaining = match requirement {
        Some(requirement) => {
            Box::pin(requirement.meet(plane, partition)).await.map_err(|error| Refusal::Requirement(Box::new(error)))?
        }
        None => LogRequirement::Nothing,
    };
    let log = partition.log();
    let appended = match remaining {
        LogRequirement::Once(id) => {
            return Box::pin(once::append(plane, partition, id, batch)).await.map_err(Refusal::Requirement);
        }
        LogRequirement::Begin(begin) => log.begin_with(begin, batch, observer),
        LogRequirement::Condition(condition) => log.append_if(batch, condition, observer),
        // When a batch succeeds, librdkafka assumes that all earlier ones have too, so a batch must not overtake them.
        LogRequirement::Nothing if encoder == (Encoder::Kafka { retries_safely: true }) => {
            log.append_if(batch, AppendCondition::StartsAtOldest, observer)
        }
        LogRequirement::Nothing => log.append_watched(batch, observer),
    };
    appended.await.map_err(Refusal::Log)
}

/// Refuses a batch for which a disk or a queue has no room.
fn check_room(
    plane: &DataPlane,
    partition: &Arc<HostedPartition>,
    batch: &RecordBatch,
    requirement: Option<&Requirement>,
) -> Result<(), Refusal> {
    reserve::check_space(plane, partition, batch)?;
    // An open transaction may continue. The queue cannot deliver records beyond it, so it would wait for room forever.
    if let Some(queue) = partition.full_queue()
        && !requirement.is_some_and(|requirement| requirement.is_open_in(partition))
    {
        return Err(Refusal::QueueFull(queue));
    }
    Ok(())
}

/// Validates a batch: on this thread if that is cheap, and otherwise on the blocking pool.
async fn check(pool: &BlockingPool, batch: RecordBatch, limits: ProduceLimits) -> Result<RecordBatch, Refusal> {
    let is_compressed = batch.header().compression() != Compression::None;
    let must_decompress = is_compressed && (limits.walk_compressed || limits.compare_compressed_times);
    if !must_decompress && batch.bytes().len() <= CHECKED_INLINE_BYTES_MAX {
        return validate(batch, limits).map_err(Refusal::Batch);
    }

    // Try a small compressed batch on this thread, with a low limit on its decompressed size. zstd is excluded: its
    // decoder fills a window of up to 128 MiB before it returns a byte, so the limit would not bound its work.
    if batch.bytes().len() <= COMPRESSED_INLINE_BYTES_MAX && batch.header().compression() != Compression::Zstd {
        let mut inline = limits;
        inline.decode.decompressed_bytes_max = limits.decode.decompressed_bytes_max.min(DECOMPRESSED_INLINE_BYTES_MAX);
        // A failure may be due to the lowered limit, so the pool then validates the batch with the real one.
        if let Ok(checked) = validate(batch.clone(), inline) {
            return Ok(checked);
        }
    }

    pool.run(move || validate(batch, limits)).await.ok_or(Refusal::NotChecked)?.map_err(Refusal::Batch)
}

/// Validates a batch. A dead letter, which is alone in its batch, gets room for the headers that its queue has added.
fn validate(batch: RecordBatch, limits: ProduceLimits) -> Result<RecordBatch, batch::ProduceError> {
    let single = (batch.header().record_count() == 1).then(|| batch.clone());
    let checked = validate_produced(batch, &limits);
    if matches!(checked, Err(batch::ProduceError::TooManyHeaders { .. }))
        && let Some(letter) = single.filter(|batch| reserve::is_dead_letter(batch, limits.decode))
    {
        let headers_max = limits.headers_max.saturating_add(DEAD_LETTER_HEADERS);
        return validate_produced(letter, &ProduceLimits { headers_max, ..limits });
    }
    checked
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tidelog_proto::batch::{BatchBuilder, NewRecord};
    use tidelog_proto::error_code::Stored;
    use tidelog_proto::ids::{LeaderEpoch, ProducerEpoch, Sequence};
    use tidelog_raft::{Leadership, SequenceError};

    use super::*;

    #[tokio::test]
    async fn only_batches_that_decompress_to_much_wait_for_the_pool() {
        let compressed = |value_bytes: u32| {
            let mut builder = BatchBuilder::new(Compression::Lz4);
            let value = vec![0; value_bytes as usize];
            builder.push(&NewRecord { timestamp: 0, key: None, value: Some(&value), headers: &[] }).unwrap();
            builder.finish().unwrap()
        };
        let limits = ProduceLimits { walk_compressed: true, ..ProduceLimits::default() };
        let pool = BlockingPool::new(1);
        let (release, released) = std::sync::mpsc::sync_channel::<()>(1);
        assert!(pool.run(move || released.recv()).now_or_never().is_none());

        assert!(matches!(check(&pool, compressed(1000), limits).now_or_never(), Some(Ok(_))));
        let large = compressed(2 * DECOMPRESSED_INLINE_BYTES_MAX);
        assert!(large.bytes().len() <= COMPRESSED_INLINE_BYTES_MAX);
        assert!(check(&pool, large.clone(), limits).now_or_never().is_none());

        drop(release);
        assert!(check(&pool, large, limits).await.is_ok());
        let keyed = ProduceLimits { keys_required: true, ..limits };
        assert!(matches!(check(&pool, compressed(1000), keyed).await, Err(Refusal::Batch(_))));
    }

    /// Sixteen zstd batches of 4 KB with large windows stopped a broker for 5 s.
    #[tokio::test]
    async fn zstd_batches_always_wait_for_the_pool() {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&NewRecord { timestamp: 0, key: None, value: Some(b"a"), headers: &[] }).unwrap();
        let plain = builder.finish().unwrap();
        let (header, records) = plain.bytes().split_at(61);
        // A frame with a window of 128 MiB, and one block that holds the records as they are.
        let block_header = [u8::try_from(records.len() << 3 | 1).unwrap(), 0, 0];
        let mut bytes = [header, b"\x28\xb5\x2f\xfd\x00\x88", &block_header, records].concat();
        let length = u32::try_from(bytes.len() - 12).unwrap();
        bytes[8..12].copy_from_slice(&length.to_be_bytes());
        bytes[22] = Compression::Zstd.number();
        let crc = crc32c::crc32c(&bytes[21..]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        let zstd = RecordBatch::parse(bytes.into()).unwrap();

        let limits = ProduceLimits { walk_compressed: true, ..ProduceLimits::default() };
        let pool = BlockingPool::new(1);
        let (release, released) = std::sync::mpsc::sync_channel::<()>(1);
        assert!(pool.run(move || released.recv()).now_or_never().is_none());
        assert!(check(&pool, zstd.clone(), limits).now_or_never().is_none());
        drop(release);
        assert!(check(&pool, zstd, limits).await.is_ok());
    }

    #[test]
    fn error_codes_state_whether_the_batch_is_stored() {
        let leadership = Leadership { leader: None, epoch: LeaderEpoch::new(1), is_serving: false };
        let (expected, found) = (Sequence::new(3), Sequence::new(1));
        let fenced = SequenceError::Fenced { found: ProducerEpoch::new(1), current: ProducerEpoch::new(2) };
        for (error, stored) in [
            (ProduceError::NotLeader(leadership), Stored::No),
            (ProduceError::Behind, Stored::No),
            (ProduceError::UnknownProducer, Stored::No),
            (ProduceError::NoRecords, Stored::No),
            (ProduceError::DiskFull, Stored::No),
            (ProduceError::Sequence(fenced), Stored::No),
            (ProduceError::Sequence(SequenceError::Gap { expected, found }), Stored::No),
            (ProduceError::Sequence(SequenceError::Old { expected, found }), Stored::Yes),
            (ProduceError::Stopped, Stored::Unknown),
        ] {
            assert_eq!(error.code().stored(), stored, "{error}");
        }
    }
}
