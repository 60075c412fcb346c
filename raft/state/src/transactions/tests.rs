//! The answers, limits and stored forms of transactions. [`model`] checks their invariants.
#![allow(clippy::unwrap_used, reason = "tests")]

mod aborts;
mod model;
mod stored;

use std::collections::BTreeMap;
use std::ops::Range;

use tidelog_log::LogIdentity;
use tidelog_proto::group::{GroupId, MemberId, TransactionalId};
use tidelog_proto::ids::{Offset, PartitionId, ProducerEpoch, ProducerId, RaftIndex, TopicId};

use super::Outcome::{Abort, Commit};
use super::TransactionError::{Aborted, Busy, Fenced, Limit, NeedsProducerId, NotOpen, OtherOutcome, UnknownId};
use super::{
    Begin, End, EndCause, Outcome, ProducerIdAndEpoch, TransactionCommand, TransactionError, TransactionLimits,
    TransactionNumber, TransactionReply, TransactionStep,
};
use crate::coordinator::{
    CommittedOffset, CoordinatorCommand, CoordinatorState, GroupChange, GroupError, GroupOutcome, Member, StagedBy,
    Transfer,
};

/// The number of the transaction of [`Coordinator::with_open`].
const FIRST: TransactionNumber = TransactionNumber(3);

fn id(number: usize) -> TransactionalId {
    TransactionalId::new(number.to_string()).unwrap()
}

fn group_id() -> GroupId {
    GroupId::new("g").unwrap()
}

fn partition(number: usize) -> LogIdentity {
    LogIdentity { topic_id: TopicId::new([3; 16]), partition: PartitionId::new(number.try_into().unwrap()) }
}

/// Returns an identity of a coordinator's first id.
fn epoch(epoch: u16) -> ProducerIdAndEpoch {
    ProducerIdAndEpoch { id: ProducerId::new(1), epoch: ProducerEpoch::new(epoch) }
}

fn init(nonce: u64, resume: Option<ProducerIdAndEpoch>) -> TransactionStep {
    TransactionStep::Init { timeout_ms: 1000, nonce, resume }
}

fn add(producer: ProducerIdAndEpoch, numbers: Range<usize>) -> TransactionStep {
    TransactionStep::Add { producer, participants: numbers.map(partition).collect(), metadata_version: RaftIndex::ZERO }
}

fn decide(at: u16, outcome: Outcome) -> TransactionStep {
    TransactionStep::Decide { producer: epoch(at), outcome, number: None }
}

fn begin() -> Begin {
    Begin { transactional_id: id(0), producer: epoch(0), number: FIRST }
}

fn offsets(all: impl IntoIterator<Item = (usize, u64)>) -> BTreeMap<LogIdentity, CommittedOffset> {
    let at = |at| CommittedOffset { offset: Offset::new(at), leader_epoch: None, metadata: String::new(), time_ms: 0 };
    all.into_iter().map(|(number, offset)| (partition(number), at(offset))).collect()
}

fn stage(begin: Begin, by: StagedBy, all: impl IntoIterator<Item = (usize, u64)>) -> GroupChange {
    GroupChange::StageOffsets { begin, by, offsets: offsets(all), time_ms: 0 }
}

/// A coordinator that applies each command as an entry of its own, a millisecond after the one before.
#[derive(Default)]
struct Coordinator {
    state: CoordinatorState,
    index: u64,
    /// Whether it checks the encoding of each command, and that a rejected one changes nothing.
    is_checked: bool,
}

impl Coordinator {
    fn with_limits(limits: TransactionLimits) -> Self {
        Self { state: CoordinatorState::with_limits(limits), ..Self::default() }
    }

    /// Creates a coordinator whose first id has an open transaction in epoch 0.
    fn with_open(limits: TransactionLimits) -> Self {
        let mut coordinator = Self { is_checked: true, ..Self::with_limits(limits) };
        assert_eq!(coordinator.step(&init(7, None)), Ok(0));
        assert_eq!(coordinator.step_of(&id(0), &add(epoch(0), 0..1)).unwrap().number, FIRST);
        coordinator
    }

    fn now_ms(&self) -> i64 {
        self.index.cast_signed()
    }

    fn offset(&self, number: usize) -> u64 {
        self.state.group(&group_id()).and_then(|group| group.offset(partition(number))).map_or(0, |it| it.offset.get())
    }

    fn apply(&mut self, command: &CoordinatorCommand) -> Result<GroupOutcome, GroupError> {
        self.index += 1;
        let before = self.is_checked.then(|| self.state.clone());
        let outcome = self.state.apply(RaftIndex::new(self.index), command);
        if let Some(before) = before {
            assert_eq!(CoordinatorCommand::decode(&command.encode().unwrap()).as_ref(), Ok(command));
            assert!(outcome.is_ok() || self.state == before, "{command:?} has changed the state: {outcome:?}");
        }
        outcome
    }

    fn change(&mut self, change: GroupChange) -> Result<GroupOutcome, GroupError> {
        self.apply(&CoordinatorCommand { group_id: group_id(), change })
    }

    fn propose(
        &mut self,
        id: &TransactionalId,
        step: TransactionStep,
        spare_producer_id: Option<ProducerId>,
    ) -> Result<GroupOutcome, GroupError> {
        let change = GroupChange::Transaction(TransactionCommand { time_ms: self.now_ms(), spare_producer_id, step });
        self.apply(&CoordinatorCommand { group_id: id.as_group(), change })
    }

    /// Applies a step, and again with a producer id if it needs one.
    fn step_of(&mut self, id: &TransactionalId, step: &TransactionStep) -> Result<TransactionReply, TransactionError> {
        let mut outcome = self.propose(id, step.clone(), None);
        if outcome == Err(GroupError::Transaction(NeedsProducerId)) {
            outcome = self.propose(id, step.clone(), Some(ProducerId::new(self.index)));
        }
        match outcome {
            Ok(GroupOutcome::Transaction(reply)) => Ok(reply),
            Err(GroupError::Transaction(error)) => Err(error),
            other => panic!("{step:?} returns {other:?}"),
        }
    }

    /// Applies a step of the first id, and returns the next epoch.
    fn step(&mut self, step: &TransactionStep) -> Result<u16, TransactionError> {
        self.step_of(&id(0), step).map(|reply| reply.producer.epoch.get())
    }
}

#[test]
fn each_request_is_answered_by_what_has_become_of_its_transaction() {
    let v1 = |outcome| TransactionStep::Decide { producer: epoch(0), outcome, number: Some(FIRST) };
    let abort = |cause| TransactionStep::Abort { number: FIRST, cause };
    let (timeout, finish) = (|| abort(EndCause::Timeout), || TransactionStep::Finish { number: FIRST });
    let (resume, remove) = (|| init(0, Some(epoch(0))), |idle_since_ms| TransactionStep::Remove { idle_since_ms });
    // The steps that follow the begin of a transaction, and the answer to the last one.
    let cases = [
        (vec![decide(0, Commit)], Ok(1)),
        (vec![v1(Commit)], Ok(0)),
        (vec![decide(1, Commit)], Err(Fenced)),
        (vec![decide(0, Commit), finish(), decide(1, Abort)], Ok(2)),
        (vec![decide(0, Commit), finish(), decide(1, Commit)], Err(NotOpen)),
        (vec![decide(0, Commit), finish(), add(epoch(1), 0..1), decide(0, Commit)], Ok(1)),
        (vec![decide(0, Commit), finish(), v1(Commit)], Ok(1)),
        (vec![decide(0, Commit), init(0, None), decide(0, Commit)], Ok(1)),
        (vec![decide(0, Commit), decide(0, Abort)], Err(OtherOutcome)),
        (vec![decide(0, Commit), timeout()], Err(NotOpen)),
        (vec![decide(0, Commit), add(epoch(1), 0..1)], Err(Busy)),
        (vec![decide(0, Commit), finish(), add(epoch(0), 0..1)], Err(NotOpen)),
        (vec![v1(Commit), finish(), decide(0, Commit)], Ok(0)),
        (vec![v1(Abort), v1(Commit)], Err(OtherOutcome)),
        (vec![v1(Commit), finish(), add(epoch(0), 0..1), v1(Commit)], Err(NotOpen)),
        (vec![timeout(), decide(0, Abort)], Ok(1)),
        (vec![timeout(), decide(0, Commit)], Err(Aborted(EndCause::Timeout))),
        (vec![abort(EndCause::Operator), add(epoch(0), 0..1)], Err(Aborted(EndCause::Operator))),
        (vec![timeout(), v1(Abort)], Err(Fenced)),
        (vec![timeout(), resume()], Ok(1)),
        (vec![timeout(), init(0, None), decide(0, Abort)], Err(Fenced)),
        (vec![init(7, None), decide(0, Commit)], Ok(1)),
        (vec![init(8, None), decide(0, Commit)], Err(Fenced)),
        (vec![init(0, None), resume()], Err(Fenced)),
        (vec![resume(), resume()], Ok(1)),
        (vec![finish(), remove(None)], Err(Busy)),
        (vec![timeout(), finish(), remove(Some(1))], Err(Busy)),
        (vec![timeout(), finish(), remove(Some(9)), decide(0, Abort)], Err(UnknownId)),
    ];
    for (steps, expected) in cases {
        let mut coordinator = Coordinator::with_open(TransactionLimits::DEFAULT);
        let mut answers: Vec<_> = steps.iter().map(|step| coordinator.step(step)).collect();
        assert_eq!(answers.pop(), Some(expected), "{steps:?}");
        assert!(answers.iter().all(Result::is_ok), "{steps:?}: {answers:?}");
    }
}

#[test]
fn a_transaction_has_at_most_4096_participants() {
    let mut coordinator = Coordinator::with_open(TransactionLimits::DEFAULT);
    let refused = Err(Limit { name: "transaction_partitions_max", max: 4096 });
    for (partitions, expected) in [(0..5000, refused), (0..4096, Ok(0)), (4096..4097, refused), (0..1, Ok(0))] {
        assert_eq!(coordinator.step(&add(epoch(0), partitions)), expected);
    }
    assert_eq!(coordinator.step(&decide(0, Abort)), Ok(1));
}

#[test]
fn a_full_coordinator_evicts_the_id_that_was_idle_longest_and_no_active_one() {
    let mut coordinator = Coordinator::with_open(TransactionLimits { ids_bytes_max: 600, ..Default::default() });
    let producers = [1, 2, 1, 3].map(|number| coordinator.step_of(&id(number), &init(0, None)).unwrap().producer);
    assert!(coordinator.state.transactions().all().map(|(id, _)| id).eq(&[0, 1, 3].map(id)));
    coordinator.step_of(&id(1), &add(producers[2], 0..1)).unwrap();
    coordinator.step_of(&id(3), &add(producers[3], 0..1)).unwrap();
    let refused = Err(Limit { name: "transactional_ids_bytes_max", max: 600 });
    assert_eq!(coordinator.step_of(&id(4), &init(0, None)), refused);
}

#[test]
fn staged_offsets_hold_back_operators_and_a_new_owner_until_their_outcome() {
    for (outcome, expected) in [(Commit, 9), (Abort, 0)] {
        let (mut coordinator, member_id) = (Coordinator::with_open(Default::default()), MemberId::new("a").unwrap());
        coordinator.change(GroupChange::Join { member_id: member_id.clone(), member: Member::of([]) }).unwrap();
        let mut stage_by = |by| coordinator.change(stage(begin(), by, [(0, 9)]));
        assert_eq!(stage_by(StagedBy::Outsider), Err(GroupError::HasMembers { members: 1 }));
        assert_eq!(stage_by(StagedBy::Generation(1)), Err(GroupError::OtherGeneration));
        stage_by(StagedBy::Unchecked).unwrap();
        // The assignment shares its entry with the offsets.
        coordinator.index -= 1;
        let transfers = vec![Transfer { partition: partition(0), from: None, to: Some(member_id) }];
        coordinator.change(GroupChange::Assign { transfers, partition_counts: BTreeMap::new() }).unwrap();
        assert_eq!((coordinator.state.withheld(&group_id()), coordinator.offset(0)), (vec![partition(0)], 0));
        for change in [
            GroupChange::Commit { by: None, offsets: offsets([(0, 1)]) },
            GroupChange::DeleteOffsets { partitions: vec![partition(0)] },
            GroupChange::Delete { inactive_since_ms: None },
        ] {
            assert_eq!(coordinator.change(change), Err(GroupError::Unstable));
        }
        let end = End { producer_id: epoch(0).id, number: FIRST, outcome };
        coordinator.propose(&id(0), TransactionStep::Apply(end), None).unwrap();
        assert_eq!((coordinator.state.withheld(&group_id()), coordinator.offset(0)), (vec![], expected));
    }
}

#[test]
fn the_later_of_a_staged_and_a_plain_offset_wins() {
    for (plain, keeps_higher, expected) in [(9, false, 9), (9, true, 9), (3, false, 3), (3, true, 5)] {
        let mut coordinator = Coordinator::with_open(TransactionLimits::DEFAULT);
        coordinator.change(stage(begin(), StagedBy::Outsider, [(0, 5), (1, 5)])).unwrap();
        let offsets = offsets([(0, plain)]);
        coordinator.change(GroupChange::CommitLatest { by: StagedBy::Outsider, offsets, keeps_higher }).unwrap();
        assert_eq!(CoordinatorState::decode(&coordinator.state.encode()).unwrap(), coordinator.state);
        let step = TransactionStep::Apply(End { producer_id: epoch(0).id, number: FIRST, outcome: Commit });
        let command = TransactionCommand { time_ms: 0, spare_producer_id: None, step };
        coordinator.change(GroupChange::Transaction(command)).unwrap();
        let group = coordinator.state.group(&group_id()).unwrap();
        assert_eq!(Vec::from_iter(group.offsets().map(|(_, it)| it.offset.get())), [expected, 5]);
    }
}
