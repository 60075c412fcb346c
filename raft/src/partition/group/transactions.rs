//! Begins and ends the transactions of a partition, and reads their committed records.

use std::sync::atomic::Ordering;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tidelog_log::{ReadBatches, ReadError, ReadPlace};
use tidelog_proto::ids::{Offset, ProducerId};
use tidelog_state::transactions::{AbortedRanges, Begin, End, Ledger, LedgerEntry, TransactionError};
use tokio::sync::oneshot;

use super::{Group, Proposed};
use crate::consensus::apply_result::Outcome;
use crate::consensus::entry::Proposal;
use crate::consensus::responder::WriteResponder;
use crate::producers::Producer;
use crate::replica::applied;
use crate::replicated_log::ProduceError;

impl Group {
    /// Reads the transactions of the partition: those of its records, or of its staged offsets. Blocks the state
    /// machine, so `look` must be short.
    pub fn look_at_ledger<T>(&self, look: impl FnOnce(&Ledger) -> T) -> T {
        match &self.coordinator {
            Some(coordinator) => coordinator.look(|state| look(state.ledger())),
            None => look(&self.partition.ledger()),
        }
    }

    /// Lists the idempotent and transactional producers, starting with the least recently active.
    #[must_use]
    pub fn producers(&self) -> Vec<(ProducerId, Producer)> {
        self.partition.sequencer().committed().iter().map(|(id, producer)| (id, producer.clone())).collect()
    }

    /// See [`ReplicatedLog::begin_transaction`](crate::ReplicatedLog::begin_transaction).
    pub(super) fn propose_begin(&self, begin: Begin) -> BoxFuture<'_, Result<(), ProduceError>> {
        async move {
            self.replica.accepting()?;
            self.check_aborted_count()?;
            self.propose_to_ledger(&LedgerEntry::Begin(begin)).await
        }
        .boxed()
    }

    /// Only the leader checks this limit, because replicas drop their ranges at different times.
    pub(super) fn check_aborted_count(&self) -> Result<(), ProduceError> {
        if self.partition.ledger().aborted.count() < AbortedRanges::MAX {
            return Ok(());
        }
        let limit = TransactionError::Limit { name: "aborted_transactions_max", max: AbortedRanges::MAX };
        Err(ProduceError::Transaction(limit))
    }

    /// Closes a transaction, and waits until readers see that. Idempotent. Waits for space on a full disk, because
    /// retention frees none behind an open transaction.
    ///
    /// # Errors
    /// The entry is not known to be committed.
    pub fn end_transaction(&self, end: End) -> BoxFuture<'_, Result<(), ProduceError>> {
        async move { self.propose_to_ledger(&LedgerEntry::End(end)).await }.boxed()
    }

    async fn propose_to_ledger(&self, entry: &LedgerEntry) -> Result<(), ProduceError> {
        self.check_records()?;
        let permit = self.proposals.reserve().await.map_err(|_| ProduceError::Stopped)?;
        self.replica.serving()?;
        let ((sender, outcome), leadership) = (oneshot::channel(), self.replica.leadership.clone());
        let answer = WriteResponder::new(move |outcome| drop(sender.send(applied(outcome, &leadership))));
        permit.send(Proposed { proposal: Proposal::Transaction(entry.encode()), answer });
        match outcome.await.map_err(|_| ProduceError::Stopped)??.outcome {
            Outcome::Transaction(result) => result.map_err(ProduceError::Transaction),
            _ => Err(ProduceError::Stopped),
        }
    }

    /// See [`ReplicatedLog::read_committed`](crate::ReplicatedLog::read_committed).
    pub(super) fn read_stable(
        &self,
        place: &mut ReadPlace,
        limit: Offset,
        max_bytes: u64,
    ) -> Result<(ReadBatches, bool), ReadError> {
        let limit = limit.min(*self.partition.last_stable_offset.borrow());
        self.without_aborted(place, |place| self.replica.log.reader.read_on(place, limit, max_bytes))
    }

    /// Removes the aborted batches from a read. Repeats the read if ranges were dropped meanwhile.
    pub(crate) fn without_aborted(
        &self,
        place: &mut ReadPlace,
        read_on: impl Fn(&mut ReadPlace) -> Result<ReadBatches, ReadError>,
    ) -> Result<(ReadBatches, bool), ReadError> {
        let from = place.offset();
        loop {
            let drops = self.partition.range_drops.load(Ordering::Acquire);
            let mut read = read_on(place)?;
            if !read.batches.iter().any(|batch| batch.header().is_transactional()) {
                return Ok((read, false));
            }
            let ledger = self.partition.ledger();
            if self.partition.range_drops.load(Ordering::Acquire) == drops {
                let count = read.batches.len();
                read.batches.retain(|batch| !ledger.aborted.has_batch(&batch.header()));
                let has_skipped = read.batches.len() < count;
                return Ok((read, has_skipped));
            }
            *place = ReadPlace::at(from);
        }
    }
}
