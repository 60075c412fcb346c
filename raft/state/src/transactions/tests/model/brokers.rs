//! What the leaders of the coordinator and the participants do, and the checks of their state.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_proto::group::TransactionalId;
use tidelog_proto::ids::Offset;

use super::{Message, OFFSETS, Work, World, Write};
use crate::coordinator::{CoordinatorState, GroupError, StagedBy};
use crate::transactions::tests::{add, id, partition, stage};
use crate::transactions::{
    Begin, End, Ledger, Outcome, Progress, TransactionError, TransactionLimits, TransactionNumber, TransactionReply,
    TransactionStep, TransactionalIds,
};

#[derive(Default)]
pub(super) struct Partition {
    ledger: Ledger,
    /// The transaction of each batch, and whether the ledger has taken the batch.
    log: BTreeMap<Offset, (usize, bool)>,
    end: Offset,
    stable: Offset,
    /// The transactions with a batch here. It stands for the sequence numbers, which reject a repeated batch.
    sequenced: BTreeSet<usize>,
}

impl Partition {
    pub(super) fn new(limits: TransactionLimits) -> Self {
        Self { ledger: Ledger::with_limits(limits), ..Self::default() }
    }
}

impl World {
    pub(super) fn ledger(&self, participant: usize) -> &Ledger {
        self.partitions.get(participant).map_or(self.coordinator.state.ledger(), |partition| &partition.ledger)
    }

    pub(super) fn coordinate(
        &mut self,
        id: &TransactionalId,
        step: &TransactionStep,
    ) -> Result<TransactionReply, TransactionError> {
        let others = |world: &Self| world.coordinator.state.transactions().all().filter(|it| it.0 != id).count();
        let before = others(self);
        let reply = self.coordinator.step_of(id, step).inspect_err(|error| self.note_limit(*error))?;
        self.note("evicted id", others(self) < before);
        let Some(decision) = reply.decided else { return Ok(reply) };
        self.note(decision.cause.as_str(), true);
        self.note("last epoch", decision.next.id != decision.producer.id);
        let earlier = self.decisions.insert((decision.producer.id, reply.number), decision.outcome);
        assert_eq!(earlier, None, "T2: decided again: {reply:?}");
        let committed = |work: &&Work| work.number == Some(reply.number) && decision.outcome == Outcome::Commit;
        for work in self.works.iter().filter(committed) {
            assert_eq!(work.wanted, Some(Outcome::Commit), "T2: {work:?}");
            self.reached.insert(if work.is_v1 { "commit of version 1" } else { "commit of version 2" });
            for ((input, _), offset) in &work.inputs {
                assert_eq!(*offset, self.copied[*input], "T2: an input is skipped or copied twice: {work:?}");
                self.copied[*input] += 1;
            }
        }
        Ok(reply)
    }

    fn note_limit(&mut self, error: TransactionError) {
        if let TransactionError::Limit { name, .. } = error {
            self.note(name, true);
        }
    }

    pub(super) fn verify(&self, write: Write) -> Result<TransactionNumber, TransactionError> {
        let work = &self.works[write.work];
        let stored = self.coordinator.state.transactions().get(&work.id).ok_or(TransactionError::UnknownId)?;
        stored.verify(work.producer, partition(write.to))
    }

    fn progress(&self, id: &TransactionalId, number: TransactionNumber) -> Progress {
        self.coordinator.state.transactions().get(id).map_or(Progress::Unknown, |stored| stored.progress(number))
    }

    pub(super) fn join(&mut self, write: Write) {
        let Work { is_v1, producer, wanted, ref id, .. } = self.works[write.work];
        let joined = match is_v1 {
            // As in Kafka, version 1 cannot tell delayed offsets from those of the next transaction.
            true if write.to == OFFSETS && wanted.is_some() => return,
            true => self.verify(write),
            false => self.coordinate(&id.clone(), &add(producer, write.to..write.to + 1)).map(|reply| reply.number),
        };
        match joined {
            Ok(number) => {
                let first = *self.works[write.work].number.get_or_insert(number);
                assert!(is_v1 || first == number, "T2: an epoch has two transactions");
                self.network.push(Message::Begin(write, number));
            }
            Err(TransactionError::Busy) => {}
            Err(_) => self.network.push(Message::Written(write, false)),
        }
    }

    pub(super) fn begin(&mut self, write: Write, number: TransactionNumber) {
        let work = &self.works[write.work];
        let begin = Begin { transactional_id: work.id.clone(), producer: work.producer, number };
        let has_ended = self.ledger(write.to).has_ended(work.producer.id, number);
        let is_forgotten = !has_ended && self.applied.contains(&(write.to, number));
        // Version 1 and committed offsets rely on the ledger's memory: a leader must not hold their entry back for a
        // day, or while thousands of other producers end transactions.
        if is_forgotten && (work.is_v1 || (write.to == OFFSETS && self.outcome(write.work) == Some(Outcome::Commit))) {
            return;
        }
        let begun = if let Some(Partition { ledger, end, .. }) = self.partitions.get_mut(write.to) {
            let begun = ledger.begin(&begin, *end, self.coordinator.now_ms());
            begun.map(|()| Message::Batch(write)).map_err(GroupError::Transaction)
        } else {
            let offsets = work.inputs.iter().map(|((input, _), offset)| (*input, offset + 1));
            let staged = self.coordinator.change(stage(begin, StagedBy::Member(work.by.clone()), offsets));
            staged.map(|_| Message::Written(write, true))
        };
        self.note("begin after its end", has_ended);
        self.note("begin after a forgotten end", is_forgotten && begun.is_ok());
        self.note("offsets of a former owner", matches!(begun, Err(GroupError::NotOwner { .. })));
        if let Err(GroupError::Transaction(error)) = begun {
            self.note_limit(error);
        }
        self.network.push(begun.unwrap_or(Message::Written(write, false)));
        self.check(write.to);
    }

    pub(super) fn append(&mut self, write: Write) {
        let Partition { ledger, log, end, sequenced, .. } = &mut self.partitions[write.to];
        if !sequenced.contains(&write.work) {
            let start = std::mem::replace(end, Offset::new(end.get() + 1 + self.rng.below(2)));
            let is_taken = ledger.add_batch(self.works[write.work].producer, start..*end);
            log.insert(start, (write.work, is_taken));
            sequenced.extend(is_taken.then_some(write.work));
        }
        let is_taken = sequenced.contains(&write.work);
        self.note("stray batch", !is_taken);
        self.network.push(Message::Written(write, is_taken));
        self.check(write.to);
    }

    pub(super) fn end(&mut self, to: usize, end: End) {
        let is_stale = self.ledger(to).open(end.producer_id).is_some_and(|open| open.number > end.number);
        self.note("end during a later transaction", is_stale);
        match self.partitions.get_mut(to) {
            Some(partition) => drop(partition.ledger.end(end, partition.end, self.coordinator.now_ms())),
            None => drop(self.coordinator.propose(&id(0), TransactionStep::Apply(end), None).unwrap()),
        }
        self.applied.insert((to, end.number));
        self.network.push(Message::Ended(to, end.number));
        self.check(to);
    }

    pub(super) fn send_outcomes(&mut self) {
        for (id, stored) in self.coordinator.state.transactions().active() {
            let (active, number) = (stored.active.as_ref().unwrap(), stored.number);
            let Some(outcome) = active.outcome else { continue };
            let all = (0..=OFFSETS).filter(|to| active.participants.contains(&partition(*to)));
            let mut missing = all.filter(|to| !self.confirmed.contains(&(*to, number))).peekable();
            if missing.peek().is_none() {
                self.network.push(Message::Step(None, id.clone(), TransactionStep::Finish { number }));
            }
            let end = End { producer_id: active.producer_id, number, outcome };
            self.network.extend(missing.map(|to| Message::End(to, end)));
        }
    }

    /// Aborts what the coordinator has finished, as a leader does, and what it does not know, as an operator does.
    pub(super) fn ask_about_open(&mut self) {
        for to in 0..=OFFSETS {
            for (producer_id, open) in self.ledger(to).open.clone() {
                let progress = self.progress(&open.transactional_id, open.number);
                self.note("orphan", progress == Progress::Unknown);
                let end = End { producer_id, number: open.number, outcome: Outcome::Abort };
                self.network.extend((progress != Progress::Active).then_some(Message::End(to, end)));
            }
        }
    }

    /// Runs retention or compaction up to some stable offset.
    pub(super) fn clean_up(&mut self) {
        let (number, compacts) = (self.rng.index(OFFSETS), self.rng.percent(70));
        let Partition { ledger: Ledger { aborted, .. }, log, stable, .. } = &mut self.partitions[number];
        let to = Offset::new(self.rng.below(stable.get() + 1));
        log.retain(|at, (work, _)| *at >= to || (compacts && !aborted.has(self.works[*work].producer, *at)));
        let has_dropped = if compacts { aborted.drop_compacted(to) } else { aborted.drop_deleted(to) };
        self.note(if compacts { "compacted range" } else { "deleted range" }, has_dropped);
        self.check(number);
    }

    /// Gives every leadership to a replica that has started from the stored state. Limits are not stored.
    pub(super) fn fail_over(&mut self) {
        self.confirmed.clear();
        let (replayed, limits) = (&self.coordinator.state, self.limits);
        let (stored, mut ids) =
            (CoordinatorState::decode(&replayed.encode()).unwrap(), TransactionalIds::with_limits(limits));
        stored.transactions().all().for_each(|(id, state)| ids.put(id.clone(), state.as_ref().clone()));
        assert_eq!(ids, *replayed.transactions(), "T4");
        assert!(limits != TransactionLimits::DEFAULT || stored == *replayed, "T4: {stored:?} is not {replayed:?}");
        for ledger in (0..=OFFSETS).map(|participant| self.ledger(participant)) {
            assert_eq!(Ledger { limits, ..Ledger::decode(&ledger.encode()).unwrap() }, *ledger, "T4");
        }
    }

    fn check(&mut self, participant: usize) {
        let Some(Partition { ledger, log, end, stable: before, .. }) = self.partitions.get(participant) else {
            let is_behind = |(input, copied): (usize, &u64)| self.coordinator.offset(input) <= *copied;
            return assert!(self.copied.iter().enumerate().all(is_behind), "T2: an offset without its output");
        };
        let stable = ledger.first_unstable_offset().unwrap_or(*end);
        assert!((*before..=*end).contains(&stable), "T3: {stable} after {before}, in a log that ends at {end}");
        for (offset, (work, is_taken)) in log.range(..stable) {
            let expected = if *is_taken { self.outcome(*work) } else { Some(Outcome::Abort) };
            let read = Outcome::of(!ledger.aborted.has(self.works[*work].producer, *offset));
            assert_eq!(Some(read), expected, "T1: offset {offset} of {:?}", self.works[*work]);
        }
        self.partitions[participant].stable = stable;
    }

    pub(super) fn check_at_rest(&self) {
        assert_eq!(self.coordinator.state.transactions().active().count(), 0, "T3: a transaction never finishes");
        assert!((0..=OFFSETS).all(|it| self.ledger(it).all_open().len() == 0), "T3: a transaction stays open");
        assert!(self.partitions.iter().all(|partition| partition.stable == partition.end), "T3: readers wait");
        assert_eq!([0, 1, 2].map(|input| self.coordinator.offset(input)), self.copied, "T2: committed offsets");
    }
}
