//! Accepts that belong to a transaction. The record waits in `RecordPhase::InTransaction` for its outcome: only the end
//! of the transaction changes it, because any other change could separate the accept from the transaction's output.

use tidelog_proto::ids::{Offset, ProducerId};
use tidelog_raft::queues::{Ending, FailureCause, RecordPhase};
use tidelog_raft::transactions::Outcome;

use super::{Dispatcher, Holder, Now, Settled, Ticket};

impl Dispatcher {
    /// Accepts a record in the transaction that a producer has open in this partition.
    ///
    /// Unlike [`Dispatcher::settle`], this needs a valid lock, and refuses a settled record: its output may exist
    /// already.
    pub(crate) fn accept_in(
        &mut self,
        producer_id: ProducerId,
        offset: Offset,
        lock_id: u64,
        holder: &Holder,
        now: Now,
    ) -> Settled {
        self.adopt(offset, lock_id, holder, now);
        let Some(record) = self.records.get(&offset) else { return Settled::Refused };
        if record.is_pending {
            return Settled::Later;
        }
        if record.state.lock_id != lock_id || record.member_id().is_some_and(|member| *member != holder.member_id) {
            return Settled::Refused;
        }
        match record.state.phase {
            RecordPhase::InTransaction { producer_id: other, .. } if other == producer_id => Settled::Already,
            // A pending seek is about to revoke the lock.
            RecordPhase::Locked { since_ms, is_cancelled, .. } if self.seek.is_none() => {
                self.clear_losses(offset);
                self.in_transactions.entry(producer_id).or_default().push(offset);
                self.move_to(offset, RecordPhase::InTransaction { producer_id, is_cancelled });
                Settled::Pending { held_ms: Some(now.ms_since(since_ms)) }
            }
            _ => Settled::Refused,
        }
    }

    /// Applies the outcomes of transactions: a commit accepts the records, and an abort counts as a failed attempt.
    /// `outcome_of` returns `None` for a producer whose transaction is open.
    ///
    /// Skips the records whose accept is not committed yet, so call this again after each commit.
    pub(crate) fn end_transactions(&mut self, outcome_of: impl Fn(ProducerId) -> Option<Outcome>, now: Now) {
        let ended =
            self.in_transactions.keys().filter_map(|producer_id| Some((*producer_id, outcome_of(*producer_id)?)));
        for (producer_id, outcome) in ended.collect::<Vec<_>>() {
            for offset in self.in_transactions.remove(&producer_id).unwrap_or_default() {
                if self.records.get(&offset).is_some_and(|record| record.is_pending) {
                    self.in_transactions.entry(producer_id).or_default().push(offset);
                } else if outcome == Outcome::Commit {
                    self.end(offset, Ending::Accepted);
                } else {
                    self.fail(offset, FailureCause::Aborted, (None, None), None, now);
                }
            }
        }
    }

    /// Checks whether a record still waits for the outcome of this producer's transaction.
    pub(crate) fn awaits(&self, producer_id: ProducerId) -> bool {
        self.in_transactions.contains_key(&producer_id)
    }

    /// Checks whether any record waits for the outcome of a transaction.
    pub(crate) fn has_transactions(&self) -> bool {
        !self.in_transactions.is_empty()
    }

    /// Checks whether a record's accept in a transaction is committed, and the outcome is not.
    pub(crate) fn is_in_transaction(&self, offset: Offset) -> bool {
        self.records.get(&offset).is_some_and(|record| matches!(record.state.phase, RecordPhase::InTransaction { .. }))
    }

    /// Makes the commit of the current [`Dispatcher::ticket`] prove that this dispatcher knows the replicated state,
    /// whose version is `stored_version`, and that no change of an earlier dispatcher can still be applied.
    ///
    /// Any commit proves both, because a change applies to one version only.
    pub(crate) fn fence(&mut self, stored_version: u64) {
        if self.updates.is_empty() && (self.done == Ticket::default() || self.committed.version != stored_version) {
            self.advance_frontier(Offset::ZERO, 0);
        }
    }
}
