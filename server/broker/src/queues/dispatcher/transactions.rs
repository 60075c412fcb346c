//! Accepts that belong to a transaction. The record waits in `RecordPhase::InTransaction` for its outcome: only the end
//! of the transaction changes it, because any other change could separate the accept from the transaction's output.

use std::collections::BTreeMap;

use tidelog_proto::ids::{Offset, ProducerId};
use tidelog_raft::transactions::Outcome as TransactionOutcome;

/// The records that wait for the outcome of each producer's transaction. Reflects uncommitted decisions.
#[derive(Debug, Default)]
pub(super) struct TransactionalAccepts(BTreeMap<ProducerId, Vec<Offset>>);

impl TransactionalAccepts {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, producer_id: ProducerId) -> bool {
        self.0.contains_key(&producer_id)
    }

    pub(super) fn add(&mut self, producer_id: ProducerId, offset: Offset) {
        self.0.entry(producer_id).or_default().push(offset);
    }

    /// Removes the transactions for which `outcome_of` returns an outcome, and returns them.
    pub(super) fn take_ended(
        &mut self,
        outcome_of: impl Fn(ProducerId) -> Option<TransactionOutcome>,
    ) -> Vec<EndedTransaction> {
        let mut ended = Vec::new();
        self.0.retain(|&producer_id, offsets| {
            let Some(outcome) = outcome_of(producer_id) else { return true };
            ended.push(EndedTransaction { producer_id, outcome, offsets: std::mem::take(offsets) });
            false
        });
        ended
    }
}

/// A transaction that has an outcome, with its records in the order of their accepts.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct EndedTransaction {
    pub(super) producer_id: ProducerId,
    pub(super) outcome: TransactionOutcome,
    pub(super) offsets: Vec<Offset>,
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::queues::dispatcher::tests::leader::at;

    #[test]
    fn only_transactions_with_an_outcome_are_taken() {
        let [ended, open] = [1, 2].map(ProducerId::new);
        let mut transactions = TransactionalAccepts::default();
        for (producer_id, offset) in [(ended, 3), (open, 2), (ended, 1)] {
            transactions.add(producer_id, at(offset));
        }

        let outcome = TransactionOutcome::Commit;
        let taken = transactions.take_ended(|producer_id| (producer_id == ended).then_some(outcome));
        assert_eq!(taken, [EndedTransaction { producer_id: ended, outcome, offsets: vec![at(3), at(1)] }]);
        assert!(transactions.contains(open) && !transactions.contains(ended));
    }
}
