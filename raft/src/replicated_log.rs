//! The interface through which the rest of a broker reads and writes a replicated partition.

pub(crate) mod batch_observer;

use std::fmt;
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use tidelog_log::environment::Shortage;
use tidelog_log::{LogIdentity, LogReader, ReadBatches, ReadError, ReadPlace};
use tidelog_proto::batch::RecordBatch;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::TransactionalId;
use tidelog_proto::ids::{BrokerId, LeaderEpoch, Offset};
use tidelog_state::tier::TierState;
use tidelog_state::transactions::{Begin, ProducerIdAndEpoch, TransactionError};
use tokio::sync::{oneshot, watch};

use crate::producers::SequenceError;
use crate::replicated_log::batch_observer::BatchObserver;
use crate::whole_log::WholeLog;

/// One partition's replicated log, as its local replica sees it.
///
/// ```text
/// offsets   0 ... 99 | 100 .............. 499 | 500 .................... 519 |
///           deleted  | committed              | appended, not committed      |
///                    ^ log start offset       ^ high watermark               ^ log end offset
///                    |<- visible to readers ->|
/// ```
///
/// [`ReplicatedLog::reader`] does not check the high watermark: callers must stop there. All methods may be called at
/// any time, from any task.
pub trait ReplicatedLog: fmt::Debug + Send + Sync {
    /// Returns the topic and the partition.
    fn identity(&self) -> LogIdentity;

    /// Returns the reader of this replica's log. Records at or above the high watermark may still be truncated.
    fn reader(&self) -> &LogReader;

    /// Returns the objects in tiered storage; `None` if the partition cannot have any.
    fn tier(&self) -> Option<Arc<TierState>> {
        None
    }

    /// Returns the log start offset. In a tiered partition, [`ReplicatedLog::reader`] may start later.
    fn log_start_offset(&self) -> Offset {
        // In this order, a partition that gets its first object meanwhile is not taken for one without objects.
        let local_start = self.reader().log_start_offset();
        self.tier().map_or(local_start, |tier| tier.log_start)
    }

    /// Returns this replica's log together with the list of its objects.
    fn whole_log(&self) -> WholeLog {
        WholeLog { local: self.reader().clone(), tier: self.tier() }
    }

    /// Watches the high watermark: the first offset that is not known to be committed. It never decreases, and this
    /// replica can read every record below it.
    fn high_watermark(&self) -> watch::Receiver<Offset>;

    /// Watches the last stable offset: the first offset of an open transaction, or else the high watermark. It never
    /// decreases, and never exceeds the high watermark. The default is for a log without transactions.
    fn last_stable_offset(&self) -> watch::Receiver<Offset> {
        self.high_watermark()
    }

    /// Reads like [`LogReader::read_on`], but stops at the last stable offset and skips aborted batches. Also returns
    /// whether it has skipped any.
    ///
    /// # Errors
    /// See [`LogReader::read_on`].
    fn read_committed(
        &self,
        place: &mut ReadPlace,
        limit: Offset,
        max_bytes: u64,
    ) -> Result<(ReadBatches, bool), ReadError> {
        Ok((self.reader().read_on(place, limit.min(*self.high_watermark().borrow()), max_bytes)?, false))
    }

    /// Watches the partition's leader.
    fn leadership(&self) -> watch::Receiver<Leadership>;

    /// Resolves once readers should move to another replica, and returns the known leadership.
    ///
    /// All readers should move when this replica has had no leader for a while, because it may be missing new records.
    /// If `from_follower` is `false`, they should also move as soon as another broker leads.
    fn read_elsewhere(&self, from_follower: bool) -> BoxFuture<'static, Leadership>;

    /// Enqueues a batch after all earlier ones. Waits if the queue is full.
    ///
    /// Cancel-safe: dropping the future enqueues nothing. Once the future completes, the batch is replicated whether or
    /// not the [`Pending`] is awaited.
    ///
    /// The caller has validated the batch, which has base offset 0. Batches of an idempotent producer are appended
    /// exactly once and in order; a duplicate returns the offset of the first append.
    fn append(&self, batch: RecordBatch) -> BoxFuture<'_, Result<Pending, ProduceError>> {
        self.append_watched(batch, None)
    }

    /// Appends like [`ReplicatedLog::append`], and reports each [`Stage`](crate::Stage) of the batch to `observer`. A
    /// duplicate reports no stages.
    fn append_watched(
        &self,
        batch: RecordBatch,
        observer: Option<BatchObserver>,
    ) -> BoxFuture<'_, Result<Pending, ProduceError>>;

    /// Appends like [`ReplicatedLog::append_watched`], if the batch meets a condition. The default rejects the batch.
    fn append_if(
        &self,
        _batch: RecordBatch,
        _condition: AppendCondition,
        _observer: Option<BatchObserver>,
    ) -> BoxFuture<'_, Result<Pending, ProduceError>> {
        Box::pin(async { Err(ProduceError::NoRecords) })
    }

    /// Opens a transaction and appends its first batch, in one commit. Returns once the transaction is open, or the
    /// batch is bound to fail. The batch has the condition [`AppendCondition::StartsAtZero`]. The default rejects it.
    ///
    /// No other transaction may have the same producer epoch: the batch could join that one if this one has ended.
    ///
    /// # Errors
    /// As for [`ReplicatedLog::begin_transaction`] and [`ReplicatedLog::append_if`].
    fn begin_with(
        &self,
        _begin: Begin,
        _batch: RecordBatch,
        _observer: Option<BatchObserver>,
    ) -> BoxFuture<'_, Result<Pending, ProduceError>> {
        Box::pin(async { Err(ProduceError::NoRecords) })
    }

    /// Returns the other brokers that lack their disk reserve, if the partition has no majority without them. The leader
    /// must then accept no records.
    fn full_voters_needed(&self) -> Option<Vec<BrokerId>> {
        None
    }

    /// Returns the records that this replica cannot read, and has failed to repair.
    fn damaged_records(&self) -> Vec<DamagedRecords> {
        Vec::new()
    }

    /// Checks whether a transaction has begun in this partition, and has not ended.
    fn has_open_transaction(&self, _id: &TransactionalId, _producer: ProducerIdAndEpoch) -> bool {
        false
    }

    /// Opens a transaction, and waits until that is applied. Idempotent. The default rejects it.
    ///
    /// # Errors
    /// The transaction has ended, the partition is at a limit, or the entry is not known to be committed.
    fn begin_transaction(&self, _begin: Begin) -> BoxFuture<'_, Result<(), ProduceError>> {
        Box::pin(async { Err(ProduceError::NoRecords) })
    }

    /// Raises the log start offset to `offset` on every replica. Returns the resulting log start offset, which is
    /// higher than `offset` if the log already started later.
    ///
    /// # Errors
    /// Returns a [`ProduceError`]: [`ProduceError::OffsetOutOfRange`] if `offset` is above the high watermark.
    fn delete_records(&self, offset: Offset) -> BoxFuture<'_, Result<Offset, ProduceError>>;

    /// Returns a high watermark that covers every batch acknowledged before the call, by any leader.
    ///
    /// # Errors
    /// Fails if this replica does not lead.
    fn read_barrier(&self) -> BoxFuture<'_, Result<Offset, ProduceError>>;
}

/// Records that a replica cannot read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DamagedRecords {
    /// Their offsets. Readers can continue at the end of the range.
    pub offsets: Range<Offset>,
    /// Whether no replica has an intact copy. Otherwise the repair waits, for example for a broker that is down.
    pub is_final: bool,
}

/// What a batch must meet to be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendCondition {
    /// It gets this base offset. A duplicate is recognized first.
    AtOffset(Offset),
    /// If it is the first batch of its producer, it has sequence 0. This is for producers that the partition cannot
    /// have forgotten.
    StartsAtZero,
    /// If it is the first batch of its producer, it has sequence 0, or it is a retry. Otherwise it fails with
    /// [`ProduceError::UnknownProducer`]. Producers retry their oldest batch first, so none is overtaken.
    StartsAtOldest,
}

/// The leadership of a partition, as this replica knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// The broker that leads; `None` if no leader is known.
    pub leader: Option<BrokerId>,
    /// The newest leader epoch seen.
    pub epoch: LeaderEpoch,
    /// Whether this replica leads, has applied everything committed in earlier epochs, and accepts batches.
    pub is_serving: bool,
}

impl Leadership {
    /// The leadership of a group about which nothing is known.
    pub const UNKNOWN: Self = Self { leader: None, epoch: LeaderEpoch::new(0), is_serving: false };

    /// Checks whether the election is over, as seen by broker `me`: either its own replica is serving as leader, or
    /// another broker leads.
    #[must_use]
    pub fn is_settled(&self, me: BrokerId) -> bool {
        self.is_serving || self.leader.is_some_and(|leader| leader != me)
    }
}

/// The result of an append in flight. Resolves once the batch is committed and applied.
#[derive(Debug)]
pub struct Pending(pub(crate) oneshot::Receiver<Result<AppendedBatch, ProduceError>>);

impl Pending {
    /// Creates a `Pending` that resolves immediately to `outcome`.
    pub(crate) fn done(outcome: Result<AppendedBatch, ProduceError>) -> Self {
        let (sender, pending) = oneshot::channel();
        // Cannot fail: the receiver is alive.
        drop(sender.send(outcome));
        Self(pending)
    }
}

impl From<oneshot::Receiver<Result<AppendedBatch, ProduceError>>> for Pending {
    /// Wraps the receiver of an append's result. If the sender is dropped, the result is [`ProduceError::Stopped`].
    fn from(answer: oneshot::Receiver<Result<AppendedBatch, ProduceError>>) -> Self {
        Self(answer)
    }
}

impl Future for Pending {
    type Output = Result<AppendedBatch, ProduceError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // A closed channel means that the replica stopped before the batch had an outcome.
        Pin::new(&mut self.0).poll(context).map(|outcome| outcome.unwrap_or(Err(ProduceError::Stopped)))
    }
}

/// An appended batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendedBatch {
    /// The offset of its first record.
    pub base_offset: Offset,
    /// Whether this append was a retry of a batch that the log already had.
    pub is_duplicate: bool,
}

/// Error from appending a batch or from raising the log start offset. After `Stopped`, the request's outcome is
/// unknown. After any other error, the request had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProduceError {
    /// Another replica leads, no leader is known, or this replica has been elected but is not serving yet.
    #[error("{}", not_leader(.0))]
    NotLeader(Leadership),
    /// The producer's epoch is fenced, or the sequence number is not the next one.
    #[error("{0}")]
    Sequence(SequenceError),
    /// The batch was rejected because an earlier batch was rejected. The producer can resend its batches in order.
    #[error("an earlier batch of this producer was rejected; resend both in order")]
    Behind,
    /// The batch misses [`AppendCondition::StartsAtOldest`]. The producer can resend its batches in order.
    #[error("the partition knows no earlier batch of this producer; resend the unacknowledged ones in order")]
    UnknownProducer,
    /// The requested log start offset is outside the log.
    #[error("offset {offset} is not within {log_start_offset} to {high_watermark}")]
    OffsetOutOfRange {
        /// The requested offset.
        offset: Offset,
        /// The log start offset.
        log_start_offset: Offset,
        /// The high watermark.
        high_watermark: Offset,
    },
    /// The log does not end where the batch expects it.
    #[error("the batch expects offset {expected}, but the partition ends at {end}")]
    OffsetMismatch {
        /// The base offset that the batch needs.
        expected: Offset,
        /// The offset that it would have got.
        end: Offset,
    },
    /// The transaction cannot begin, or is not open. No committed read returns a batch that is rejected so.
    #[error("{0}")]
    Transaction(TransactionError),
    /// The partition stores consumer groups, and accepts no records.
    #[error("the partition stores consumer groups and accepts no records")]
    NoRecords,
    /// The disk is full. Batches that were already accepted keep waiting for free space.
    #[error("the disk is full; the partition accepts records again once space is free")]
    DiskFull,
    /// The broker lacks file descriptors or memory. Batches that were already accepted keep waiting.
    #[error("the broker is {0}; the partition accepts records again once that has passed")]
    Shortage(Shortage),
    /// The replica failed, stopped or lost the leadership. Whether the batch is stored is unknown.
    #[error("the replica stopped or lost the leadership; the batch may or may not be stored")]
    Stopped,
}

impl ProduceError {
    /// Returns the error code that clients receive, or the nearest closed one.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotLeader(Leadership { leader: None, .. }) => ErrorCode::LeaderNotAvailable,
            Self::NotLeader(_) | Self::Behind | Self::UnknownProducer => ErrorCode::NotLeader,
            Self::Sequence(SequenceError::Fenced { .. }) => ErrorCode::InvalidProducerEpoch,
            Self::Sequence(SequenceError::Gap { .. }) => ErrorCode::OutOfOrderSequence,
            Self::Sequence(SequenceError::Old { .. }) => ErrorCode::DuplicateSequence,
            Self::OffsetOutOfRange { .. } | Self::OffsetMismatch { .. } => ErrorCode::OffsetOutOfRange,
            Self::Transaction(_) => ErrorCode::InvalidTxnState,
            Self::NoRecords => ErrorCode::InvalidTopic,
            Self::DiskFull => ErrorCode::DiskFull,
            Self::Shortage(_) => ErrorCode::Overloaded,
            Self::Stopped => ErrorCode::StorageError,
        }
    }
}

fn not_leader(leadership: &Leadership) -> String {
    let Leadership { leader, epoch, .. } = leadership;
    match leader {
        Some(leader) => format!("broker {leader} leads the partition in leader epoch {epoch}, or is taking over"),
        None => format!("the partition has no known leader; the last leader epoch was {epoch}"),
    }
}
