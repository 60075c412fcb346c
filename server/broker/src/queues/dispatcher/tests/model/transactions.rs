//! Accepts in transactions. The model stands for the ledger of the partition, and for the coordinator.

use tidelog_proto::ids::ProducerId;
use tidelog_raft::queues::FailureCause;
use tidelog_raft::transactions::Outcome;

use super::{Effect, Fate, Model, place};
use crate::queues::dispatcher::Settled;
use crate::queues::dispatcher::tests::leader::{Delivery, at};

impl Model {
    /// Accepts a record in a producer's transaction, unless that has ended and the next one cannot begin yet.
    pub(crate) fn accept_in(&mut self, producer: ProducerId, delivery: Delivery) {
        if self.outcomes.contains_key(&producer) {
            return;
        }
        let is_seeking = self.leader.dispatcher.changes.has_seek();
        if is_seeking {
            // Even a refused accept adopts its lock.
            self.renew(delivery);
        }
        let (Delivery { offset, lock_id, member, .. }, leader) = (delivery, &mut self.leader);
        let settled = leader.dispatcher.accept_in(producer, at(offset), lock_id, &leader.members[member], leader.now);
        let (entry, is_taken) = (&self.entries[place(offset)], matches!(settled, Settled::Pending { .. }));
        let is_repeated = entry.transaction == Some((producer, delivery));
        assert_eq!(settled == Settled::Already, is_repeated, "Q13: {settled:?} for {delivery:?}: {entry:?}");
        if is_seeking {
            return assert!(!is_taken, "Q13: accepted during a seek: {entry:?}");
        }
        self.check_lock(delivery, is_taken);
        if is_taken {
            let entry = &mut self.entries[place(offset)];
            (entry.losses, entry.is_isolated) = (0, false);
            self.expect(offset, Effect::Join(producer, delivery));
        }
    }

    /// Ends a producer's transaction in the ledger, unless it has ended.
    pub(crate) fn end_transaction(&mut self, producer: ProducerId, outcome: Outcome) {
        self.outcomes.entry(producer).or_insert(outcome);
    }

    /// Visits the dispatcher for each ended transaction, as the leader does whenever the coordinator sends the outcome.
    pub(crate) fn visit(&mut self) {
        self.follow_ledger();
        let (version, dispatcher) = (self.leader.stored().summary.version, &mut self.leader.dispatcher);
        dispatcher.fence(version);
        let complete = self.outcomes.keys().filter(|producer| !dispatcher.awaits(**producer));
        self.visits.extend(complete.map(|producer| (*producer, dispatcher.ticket())));
        self.answer_visits();
    }

    /// Applies the outcomes to the records whose accept is committed.
    pub(super) fn follow_ledger(&mut self) {
        self.leader.dispatcher.end_transactions(|producer| self.outcomes.get(&producer).copied(), self.leader.now);
        let waiting = self.entries.iter().filter_map(|entry| entry.transaction.filter(|_| !self.is_pending(entry)));
        for (producer, delivery) in waiting.collect::<Vec<_>>() {
            match self.outcomes.get(&producer) {
                Some(Outcome::Commit) => self.expect(delivery.offset, Effect::Become(Fate::Accepted)),
                Some(Outcome::Abort) => self.fail(delivery, FailureCause::Aborted, None),
                None => {}
            }
        }
    }

    /// Answers the coordinator, which then lets the producer begin its next transaction.
    pub(super) fn answer_visits(&mut self) {
        for (producer, _) in self.visits.extract_if(.., |_, ticket| self.leader.dispatcher.is_committed(*ticket)) {
            let is_held = self.entries.iter().any(|entry| entry.transaction.is_some_and(|(of, _)| of == producer));
            let may_join =
                self.pending.iter().any(|(.., effect)| matches!(effect, Effect::Join(of, _) if *of == producer));
            assert!(!is_held && !may_join, "Q13: the end of {producer} is answered before its accepts are settled");
            self.outcomes.remove(&producer);
        }
    }
}
