//! The transactions of one participant.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tidelog_proto::group::TransactionalId;
use tidelog_proto::ids::{Offset, ProducerEpoch, ProducerId};

use super::{AbortedRanges, Outcome, ProducerIdAndEpoch, TransactionError, TransactionLimits, TransactionNumber};

/// How long the last transaction of a producer is remembered, by the times of the entries.
const ENDED_KEPT_MS: i64 = 24 * 60 * 60 * 1000;

/// An entry of a partition's log that takes no offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LedgerEntry {
    /// Opens a transaction.
    Begin(Begin),
    /// Closes a transaction.
    End(End),
}

/// Opens a transaction, after its coordinator has added the participant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Begin {
    /// The id, which finds the coordinator.
    pub transactional_id: TransactionalId,
    /// The identity in the batches of the transaction.
    pub producer: ProducerIdAndEpoch,
    /// The number that the coordinator has given it.
    pub number: TransactionNumber,
}

/// Closes a transaction, after its coordinator has decided it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    /// The producer.
    pub producer_id: ProducerId,
    /// The transaction. No other one is changed.
    pub number: TransactionNumber,
    /// The outcome.
    pub outcome: Outcome,
}

/// A transaction that has begun in a participant, and not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    /// The id, which finds the coordinator.
    pub transactional_id: TransactionalId,
    /// The epoch in its batches.
    pub epoch: ProducerEpoch,
    /// The number that the coordinator has given it.
    pub number: TransactionNumber,
    /// The offset of its first record; `None` if it has none here.
    pub first_offset: Option<Offset>,
    /// The time of its `Begin`, in Unix milliseconds.
    pub began_ms: i64,
}

/// The last transaction that a producer has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ended {
    pub(super) number: TransactionNumber,
    pub(super) outcome: Outcome,
    pub(super) time_ms: i64,
    /// An offset from which on the producer has committed nothing. Like the aborted ranges, it may differ between replicas.
    pub(super) aborted_since: Option<Offset>,
}

/// The open and aborted transactions of a participant, as of its last applied entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    pub(super) limits: TransactionLimits,
    pub(super) open: BTreeMap<ProducerId, OpenTransaction>,
    /// The `first_offset` of each entry of `open`.
    pub(super) unstable: BTreeSet<Offset>,
    /// Rejects a `Begin` that its `End` has overtaken.
    pub(super) ended: BTreeMap<ProducerId, Ended>,
    /// Stays empty in a participant without records.
    pub aborted: AbortedRanges,
}

impl Ledger {
    /// Creates an empty ledger with other limits than those of a broker.
    #[must_use]
    pub fn with_limits(limits: TransactionLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Checks that [`Ledger::begin`] would succeed.
    ///
    /// # Errors
    /// The transaction has ended, or too many are open.
    pub fn check_begin(&self, begin: &Begin) -> Result<(), TransactionError> {
        let open = self.open.get(&begin.producer.id);
        if self.has_ended(begin.producer.id, begin.number) || open.is_some_and(|open| open.number > begin.number) {
            return Err(TransactionError::NotOpen);
        }
        if open.is_none() && self.open.len() >= self.limits.open_max {
            return Err(TransactionError::Limit { name: "open_transactions_max", max: self.limits.open_max });
        }
        Ok(())
    }

    /// Opens a transaction, unless it is open. `next_offset` is the end of the log before the entry.
    ///
    /// # Errors
    /// See [`Ledger::check_begin`]. The ledger is unchanged.
    pub fn begin(&mut self, begin: &Begin, next_offset: Offset, time_ms: i64) -> Result<(), TransactionError> {
        self.check_begin(begin)?;
        let Begin { transactional_id, producer, number } = begin.clone();
        match self.open.get(&producer.id).map(|open| open.number) {
            Some(open) if open == number => return Ok(()),
            // The coordinator begins a transaction only after the previous one has ended, so it has lost data.
            Some(number) => {
                self.end(End { producer_id: producer.id, number, outcome: Outcome::Abort }, next_offset, time_ms);
            }
            None => {}
        }
        let epoch = producer.epoch;
        self.open.insert(
            producer.id,
            OpenTransaction { transactional_id, epoch, number, first_offset: None, began_ms: time_ms },
        );
        Ok(())
    }

    /// Adds a transactional batch to its transaction. If that is not open, aborts the batch and returns `false`.
    pub fn add_batch(&mut self, producer: ProducerIdAndEpoch, offsets: Range<Offset>) -> bool {
        let Some(open) = self.open.get_mut(&producer.id).filter(|open| open.epoch == producer.epoch) else {
            self.aborted.insert(producer, offsets);
            return false;
        };
        if open.first_offset.is_none() {
            open.first_offset = Some(offsets.start);
            self.unstable.insert(offsets.start);
        }
        true
    }

    /// Notes that a transaction has ended. Returns whether it was open.
    pub fn end(&mut self, end: End, next_offset: Offset, time_ms: i64) -> bool {
        let Some(open) = self.close(end, time_ms) else { return false };
        if let Some(first) = open.first_offset.filter(|_| end.outcome == Outcome::Abort) {
            self.aborted.insert(ProducerIdAndEpoch { id: end.producer_id, epoch: open.epoch }, first..next_offset);
        }
        true
    }

    /// Like [`Ledger::end`], but all aborts of a producer between two commits share one range. Needs cluster version 4.
    pub fn end_joining_aborts(&mut self, end: End, next_offset: Offset, time_ms: i64) -> bool {
        let Some(open) = self.close(end, time_ms) else { return false };
        if let Some(first) = open.first_offset.filter(|_| end.outcome == Outcome::Abort) {
            let ended = self.ended.get_mut(&end.producer_id);
            let since = ended.map_or(first, |ended| *ended.aborted_since.get_or_insert(first));
            self.aborted.insert_run(end.producer_id, since..next_offset);
        }
        true
    }

    /// Notes that a transaction has ended, and returns it if it was open.
    fn close(&mut self, end: End, time_ms: i64) -> Option<OpenTransaction> {
        let End { producer_id, number, outcome } = end;
        if let Some(ended) = self.ended.get_mut(&producer_id).filter(|_| outcome == Outcome::Commit) {
            ended.aborted_since = None;
        }
        let aborted_since = self.ended.get(&producer_id).and_then(|ended| ended.aborted_since);
        if !self.has_ended(producer_id, number)
            && self.ended.insert(producer_id, Ended { number, outcome, time_ms, aborted_since }).is_none()
        {
            self.forget_ended(producer_id, time_ms);
        }
        if self.open.get(&producer_id).is_none_or(|open| open.number != number) {
            return None;
        }
        let open = self.open.remove(&producer_id)?;
        if let Some(first) = open.first_offset {
            self.unstable.remove(&first);
        }
        Some(open)
    }

    /// Drops expired producers but `latest`. Above the limit, also drops the older half, so that this rarely sorts.
    fn forget_ended(&mut self, latest: ProducerId, now_ms: i64) {
        let mut expired_ms = now_ms.saturating_sub(ENDED_KEPT_MS);
        if self.ended.len() > self.limits.ended_max {
            let mut times: Vec<i64> = self.ended.values().map(|ended| ended.time_ms).collect();
            times.sort_unstable();
            expired_ms = expired_ms.max(times[times.len() / 2]);
        }
        self.ended.retain(|producer_id, ended| ended.time_ms > expired_ms || *producer_id == latest);
    }

    /// Returns the first offset of the oldest open transaction, at which committed reads stop.
    #[must_use]
    pub fn first_unstable_offset(&self) -> Option<Offset> {
        self.unstable.first().copied()
    }

    /// Returns the open transaction of a producer.
    #[must_use]
    pub fn open(&self, producer_id: ProducerId) -> Option<&OpenTransaction> {
        self.open.get(&producer_id)
    }

    /// Checks whether the transaction that a request names is open.
    #[must_use]
    pub fn is_open(&self, transactional_id: &TransactionalId, producer: ProducerIdAndEpoch) -> bool {
        let open = self.open(producer.id);
        open.is_some_and(|open| open.epoch == producer.epoch && open.transactional_id == *transactional_id)
    }

    /// Lists the open transactions by producer.
    pub fn all_open(&self) -> impl ExactSizeIterator<Item = (&ProducerId, &OpenTransaction)> {
        self.open.iter()
    }

    /// Checks whether this transaction of a producer, or a later one, is known to have ended.
    #[must_use]
    pub fn has_ended(&self, producer_id: ProducerId, number: TransactionNumber) -> bool {
        self.ended.get(&producer_id).is_some_and(|ended| ended.number >= number)
    }

    /// Returns the outcome of a producer's latest transaction; `None` if that is open or forgotten.
    #[must_use]
    pub fn latest_outcome(&self, producer_id: ProducerId) -> Option<Outcome> {
        self.ended.get(&producer_id).filter(|_| self.open(producer_id).is_none()).map(|ended| ended.outcome)
    }
}
