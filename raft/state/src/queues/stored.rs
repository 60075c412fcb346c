//! Encodes queue changes for the log, and the whole queue state for snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tidelog_proto::ids::{Offset, ProducerId};

use self::messages::records::Phase;
use super::{
    DeadLetterWriter, Ending, Failure, FailureCause, Forget, MessageId, OffsetMap, PartitionQueues, QueueChange,
    QueueNumber, QueueState, QueueSummary, RecordOrder, RecordPhase, RecordRun, Runs, Seek, TaskResult, Totals,
    UnsettledRecord,
};
use crate::stored::{Stored, StoredEntry, StoredError, stored_field, stored_structs};

/// Messages of `raft/state/proto/queues.proto`.
#[allow(unreachable_pub, reason = "generated code")]
mod messages {
    include!("../generated/tidelog.queues.rs");
}

/// The maximum number of unsettled records that a decoded change or state may list. It bounds memory use, because a run
/// of a few bytes can stand for any number of records.
const NAMED_MAX: u64 = 1_000_000;

/// Error from decoding the state of queues. Permanent: do not retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("queue state has an unknown encoding, possibly from a later release")]
pub struct StoredQueueError;

impl From<StoredError> for StoredQueueError {
    fn from(_: StoredError) -> Self {
        Self
    }
}

impl QueueChange {
    /// Encodes the change. Equal changes have equal encodings.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.stored().encode_to_vec().into()
    }

    /// Decodes a change. Safe for arbitrary bytes.
    ///
    /// # Errors
    /// Fails if the bytes are not exactly what [`QueueChange::encode`] returns. A committed entry that fails to decode
    /// was written by a later release. The caller must not skip such an entry, because replicas would diverge.
    pub fn decode(bytes: &[u8]) -> Result<Self, StoredQueueError> {
        let change = Self::restored(messages::Change::decode(bytes).map_err(|_| StoredQueueError)?, "change")?;
        if change.is_valid() && change.encode() == bytes { Ok(change) } else { Err(StoredQueueError) }
    }

    /// Checks whether [`QueueChange::decode`] accepts the encoded change.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        are_valid(&self.unsettled)
            && are_known(&self.endings)
            && self.results.iter().all(|result| result.offset < Offset::MAX)
    }
}

impl PartitionQueues {
    /// Encodes the state. The result is empty if no queue has state. A partition without queues thus has the same
    /// snapshot as in cluster version 1.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        messages::Queues { queues: self.queues.stored() }.encode_to_vec().into()
    }

    /// Decodes a state made by [`PartitionQueues::encode`].
    ///
    /// # Errors
    /// Fails for any other bytes.
    pub fn decode(bytes: &Bytes) -> Result<Self, StoredQueueError> {
        let stored = messages::Queues::decode(bytes.clone()).map_err(|_| StoredQueueError)?;
        let state = Self { queues: BTreeMap::restored(stored.queues, "queues")? };
        if state.encode() == *bytes { Ok(state) } else { Err(StoredQueueError) }
    }
}

fn are_valid(runs: &[RecordRun]) -> bool {
    let is_in_range = |run: &RecordRun| run.start.get().saturating_add(run.count) <= Offset::MAX.get();
    runs.iter().all(is_in_range) && runs.iter().fold(0, |sum: u64, run| sum.saturating_add(run.count)) <= NAMED_MAX
}

fn are_known(endings: &OffsetMap) -> bool {
    endings.iter().all(|(_, bits)| Ending::from_bits(bits).is_some())
}

stored_field!(Bytes = Bytes: |bytes| bytes.clone(), |bytes| Some(bytes));
stored_field!(u128 = Bytes: |hash| Bytes::copy_from_slice(&hash.to_le_bytes()),
    |bytes| bytes.as_ref().try_into().ok().map(Self::from_le_bytes));
stored_field!(QueueNumber = u32: |queue| queue.get(), |queue| Some(Self::new(queue)));
stored_field!(Runs, OffsetMap = Bytes: |list| list.encode().into(), |bytes| Self::decode(&bytes));
stored_field!(Arc<str> = String: |text| text.to_string(), |text| Some(text.into()));
stored_field!(FailureCause = u32: |cause| *cause as u32,
    |number| Self::ALL.into_iter().find(|cause| *cause as u32 == number));

stored_structs! {
    QueueChange = Change {
        queue, version, is_deleted, seek, frontier, settled, unsettled, delayed, blocked, endings, failures, results,
        message_ids, forget, lock_blocks, dead_letter_writer, accepted, missed
    }
    Failure = Failure { offset, attempts, cause, member, reason, previous }
    TaskResult = TaskResult { offset, value }
    MessageId = MessageId { offset, append_ms, hash }
    Forget = Forget { endings_below, results_below, results_before, ids_below }
    Seek = Seek { offset, last_lock }
    DeadLetterWriter = DeadLetterWriter { producer, partition }
    Totals = Totals { accepted, dead, cancelled, expired, duplicates, missed, compacted }
}

impl StoredEntry<QueueNumber, messages::Queue> for Arc<QueueState> {
    fn stored_entry(&self, queue: &QueueNumber) -> messages::Queue {
        let summary = &self.summary;
        messages::Queue {
            queue: queue.stored(),
            version: summary.version,
            frontier: summary.frontier.stored(),
            unsettled: RecordRun::group(self.unsettled.iter().map(|(offset, record)| (*offset, *record))).stored(),
            delayed: summary.delayed.stored(),
            blocked: summary.blocked.stored(),
            endings: summary.endings.stored(),
            results: summary.results.stored(),
            message_ids: self.message_ids.iter().map(Stored::stored).collect(),
            known_from: summary.known_from.stored(),
            fenced_locks: self.fenced_locks,
            lock_blocks: self.lock_blocks,
            dead_letter_writer: summary.dead_letter_writer.stored(),
            totals: Some(summary.totals.stored()),
        }
    }

    fn restored_entry(stored: messages::Queue) -> Result<(QueueNumber, Self), StoredError> {
        let summary = QueueSummary {
            version: stored.version,
            frontier: Offset::new(stored.frontier),
            delayed: Stored::restored(stored.delayed, "delayed")?,
            blocked: Stored::restored(stored.blocked, "blocked")?,
            endings: Stored::restored(stored.endings, "endings")?,
            known_from: Offset::new(stored.known_from),
            results: Stored::restored(stored.results, "results")?,
            dead_letter_writer: Stored::restored(stored.dead_letter_writer, "dead_letter_writer")?,
            totals: Stored::restored(stored.totals.unwrap_or_default(), "totals")?,
        };
        let runs: Vec<RecordRun> = Stored::restored(stored.unsettled, "unsettled")?;
        if !are_valid(&runs) || !are_known(&summary.endings) {
            return Err(StoredError::NotOurs);
        }
        let state = QueueState {
            unsettled: runs.iter().flat_map(RecordRun::records).collect(),
            message_ids: Vec::restored(stored.message_ids, "message_ids")?.into(),
            fenced_locks: stored.fenced_locks,
            lock_blocks: stored.lock_blocks,
            summary,
        };
        Ok((QueueNumber::new(stored.queue), Arc::new(state)))
    }
}

impl Stored<messages::Records> for RecordRun {
    fn stored(&self) -> messages::Records {
        let UnsettledRecord { phase, attempts, releases, lock_id, order, last_failure } = self.first;
        let is_detached = matches!(phase, RecordPhase::Locked { is_detached: true, .. });
        let phase = match phase {
            RecordPhase::Available => None,
            RecordPhase::Locked { since_ms, is_cancelled: false, .. } => Some(Phase::LockedSinceMs(since_ms)),
            RecordPhase::Locked { since_ms, is_cancelled: true, .. } => Some(Phase::CancelledSinceMs(since_ms)),
            RecordPhase::Waiting { due_ms } => Some(Phase::DueMs(due_ms)),
            RecordPhase::Dead { number, cause } => Some(Phase::Dead(messages::Dead { number, cause: cause.stored() })),
            RecordPhase::Blocking => Some(Phase::Blocking(true)),
            RecordPhase::InTransaction { producer_id, is_cancelled: cancelled } => {
                Some(Phase::InTransaction(messages::InTransaction { producer_id: producer_id.get(), cancelled }))
            }
        };
        let start = self.start.get();
        let order = order.bits();
        let last_failure = last_failure.stored();
        messages::Records {
            start,
            count: self.count,
            attempts,
            releases,
            lock_id,
            order,
            last_failure,
            is_detached,
            phase,
        }
    }

    fn restored(stored: messages::Records, field: &'static str) -> Result<Self, StoredError> {
        let messages::Records { start, count, attempts, releases, lock_id, order, last_failure, is_detached, phase } =
            stored;
        let phase = match phase {
            None => RecordPhase::Available,
            Some(Phase::LockedSinceMs(since_ms)) => RecordPhase::Locked { since_ms, is_cancelled: false, is_detached },
            Some(Phase::CancelledSinceMs(since_ms)) => {
                RecordPhase::Locked { since_ms, is_cancelled: true, is_detached }
            }
            Some(Phase::DueMs(due_ms)) => RecordPhase::Waiting { due_ms },
            Some(Phase::Dead(dead)) => {
                RecordPhase::Dead { number: dead.number, cause: Stored::restored(dead.cause, field)? }
            }
            Some(Phase::Blocking(_)) => RecordPhase::Blocking,
            Some(Phase::InTransaction(held)) => RecordPhase::InTransaction {
                producer_id: ProducerId::new(held.producer_id),
                is_cancelled: held.cancelled,
            },
        };
        let order = RecordOrder::from_bits(order);
        let last_failure = Stored::restored(last_failure, field)?;
        let first = UnsettledRecord { phase, attempts, releases, lock_id, order, last_failure };
        Ok(Self { start: Offset::new(start), count, first })
    }
}
