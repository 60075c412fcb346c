//! Unit tests, and random commands checked against the invariants of consumer groups.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;

use proptest::prelude::*;
use tidelog_log::LogIdentity;
use tidelog_proto::group::{GroupId, InstanceId, MemberId};
use tidelog_proto::ids::{LeaderEpoch, Offset, PartitionId, RaftIndex, TopicId, TopicName};

use super::{
    CommittedOffset, Committer, ConsumerGroup, CoordinatorCommand, CoordinatorState, GroupChange, GroupEpoch,
    GroupError, GroupLimit, GroupOutcome, Member, StoredGroupError, Transfer,
};

fn group_id(number: u8) -> GroupId {
    GroupId::new(format!("group-{number}")).unwrap()
}

fn member_id(number: u8) -> MemberId {
    MemberId::new(format!("member-{number}")).unwrap()
}

fn partition(number: u32) -> LogIdentity {
    LogIdentity { topic_id: TopicId::new([3; 16]), partition: PartitionId::new(number) }
}

fn offset(offset: u64, time_ms: i64) -> CommittedOffset {
    let leader_epoch = offset.is_multiple_of(2).then(|| LeaderEpoch::new(4));
    CommittedOffset { offset: Offset::new(offset), leader_epoch, metadata: "x".repeat(2), time_ms }
}

fn join(number: u8, instance: Option<u8>) -> GroupChange {
    let instance_id = instance.map(|instance| InstanceId::new(instance.to_string()).unwrap());
    let member = Member { instance_id, ..Member::of([TopicName::new("orders").unwrap()]) };
    GroupChange::Join { member_id: member_id(number), member }
}

fn transfer(number: u32, from: Option<u8>, to: Option<u8>) -> Transfer {
    Transfer { partition: partition(number), from: from.map(member_id), to: to.map(member_id) }
}

fn assign(transfers: &[Transfer]) -> GroupChange {
    let partition_counts =
        transfers.iter().map(|it| (it.partition.topic_id, it.partition.partition.get() + 1)).collect();
    GroupChange::Assign { transfers: transfers.to_vec(), partition_counts }
}

fn commit(by: Option<(u8, u64)>, offsets: &[(u32, u64)]) -> GroupChange {
    let by = by.map(|(member, epoch)| Committer { member_id: member_id(member), epoch: epoch_of(epoch) });
    let offsets = offsets.iter().map(|(number, reached)| (partition(*number), offset(*reached, 10)));
    GroupChange::Commit { by, offsets: offsets.collect() }
}

fn epoch_of(index: u64) -> GroupEpoch {
    GroupEpoch::new(RaftIndex::new(index))
}

fn committed(refused: &[u32]) -> Result<GroupOutcome, GroupError> {
    Ok(GroupOutcome::Committed { refused: refused.iter().copied().map(partition).collect() })
}

/// A coordinator that applies commands in order.
#[derive(Default)]
struct Coordinator {
    state: CoordinatorState,
    last_index: u64,
}

impl Coordinator {
    /// Encodes, decodes and applies a command. Also checks the invariants that must hold after any command.
    fn apply(&mut self, group: u8, change: GroupChange) -> Result<GroupOutcome, GroupError> {
        let command = CoordinatorCommand { group_id: group_id(group), change };
        assert_eq!(CoordinatorCommand::decode(&command.encode().unwrap()).as_ref(), Ok(&command));
        let before = self.state.clone();
        self.last_index += 1;
        let outcome = self.state.apply(RaftIndex::new(self.last_index), &command);
        if matches!(outcome, Err(_) | Ok(GroupOutcome::Unchanged)) {
            assert_eq!(self.state, before, "{command:?} changed the state: {outcome:?}");
        }
        assert_eq!(CoordinatorState::decode(&self.state.encode()).as_ref(), Ok(&self.state));
        outcome
    }
}

#[test]
fn only_the_current_owner_of_a_partition_can_commit() {
    let mut coordinator = Coordinator::default();
    coordinator.apply(1, join(1, None)).unwrap();
    coordinator.apply(1, join(2, None)).unwrap();
    coordinator.apply(1, assign(&[transfer(0, None, Some(1)), transfer(1, None, Some(1))])).unwrap();
    assert_eq!(coordinator.apply(1, commit(Some((1, 3)), &[(0, 5), (1, 5)])), committed(&[]));
    let taken = Err(GroupError::NotOwner { partition: partition(0), owner: Some(member_id(1)) });
    assert_eq!(coordinator.apply(1, assign(&[transfer(0, None, Some(2))])), taken, "the partition is still assigned");

    coordinator.apply(1, assign(&[transfer(0, Some(1), Some(2))])).unwrap();
    assert_eq!(coordinator.apply(1, commit(Some((1, 3)), &[(0, 6), (1, 6)])), committed(&[0]));
    coordinator.apply(1, commit(Some((2, 6)), &[(0, 50)])).unwrap();
    coordinator.apply(1, assign(&[transfer(0, Some(2), Some(1))])).unwrap();
    let late = coordinator.apply(1, commit(Some((1, 3)), &[(0, 7)]));
    assert_eq!(late, committed(&[0]), "the epoch is older than the assignment");
    let group = coordinator.state.group(&group_id(1)).unwrap();
    assert_eq!(group.offset(partition(0)).unwrap().offset, Offset::new(50));
    assert_eq!(group.offset(partition(1)).unwrap().offset, Offset::new(6));
    assert_eq!(coordinator.apply(1, commit(None, &[(0, 0)])), Err(GroupError::HasMembers { members: 2 }));
}

#[test]
fn restarted_static_member_replaces_its_predecessor() {
    let mut coordinator = Coordinator::default();
    coordinator.apply(1, join(1, Some(7))).unwrap();
    coordinator.apply(1, assign(&[transfer(0, None, Some(1))])).unwrap();
    coordinator.apply(1, join(2, Some(7))).unwrap();
    let group = coordinator.state.group(&group_id(1)).unwrap();
    let owners: Vec<_> = group.owners().map(|(_, owner)| (owner.member_id.clone(), owner.since)).collect();
    assert_eq!((group.members().len(), owners), (1, vec![(member_id(2), epoch_of(3))]));
    let unknown = Err(GroupError::UnknownMember { member_id: member_id(1) });
    assert_eq!(coordinator.apply(1, commit(Some((1, 2)), &[(0, 1)])), unknown);
}

#[test]
fn group_is_removed_with_its_last_member_or_offset() {
    let mut coordinator = Coordinator::default();
    let leave = |time_ms| GroupChange::Leave { member_ids: vec![member_id(1)], time_ms };
    coordinator.apply(1, join(1, None)).unwrap();
    coordinator.apply(1, leave(5)).unwrap();
    assert_eq!(coordinator.state.groups().len(), 0, "the group has neither members nor offsets");

    coordinator.apply(1, commit(None, &[(0, 9)])).unwrap();
    coordinator.apply(1, join(1, None)).unwrap();
    let delete = |inactive_since_ms| GroupChange::Delete { inactive_since_ms };
    assert_eq!(coordinator.apply(1, delete(None)), Err(GroupError::HasMembers { members: 1 }));
    coordinator.apply(1, leave(20)).unwrap();
    assert_eq!(coordinator.apply(1, delete(Some(19))), Err(GroupError::Active { last_active_ms: 20 }));
    coordinator.apply(1, delete(Some(20))).unwrap();
    assert_eq!(coordinator.state, CoordinatorState::default());
    let gone = Err(GroupError::UnknownGroup { group_id: group_id(1) });
    assert_eq!(coordinator.apply(1, delete(None)), gone);
}

fn end_generation(number: u32) -> GroupChange {
    GroupChange::EndGeneration { number, protocol_type: "connect".to_owned(), time_ms: 5 }
}

#[test]
fn ended_generation_keeps_a_group_until_it_is_deleted_or_joined() {
    let mut coordinator = Coordinator::default();
    for (change, expected) in [
        (end_generation(3), Some(Some(3))),
        (GroupChange::DeleteOffsets { partitions: vec![partition(0)] }, Some(Some(3))),
        (GroupChange::Delete { inactive_since_ms: Some(5) }, None),
        (end_generation(4), Some(Some(4))),
        (join(1, None), Some(None)),
        (end_generation(5), Some(None)),
    ] {
        coordinator.apply(1, change).unwrap();
        let group = coordinator.state.group(&group_id(1));
        assert_eq!(group.map(|group| group.ended().map(|ended| ended.number)), expected);
    }
}

/// Regression: only partitions added to an already assigned topic counted as new. A group therefore read a newly
/// created topic from its end, and missed the first records.
#[test]
fn partitions_added_after_the_first_assignment_are_new() {
    let mut coordinator = Coordinator::default();
    let of_topic = |topic: u8| LogIdentity { topic_id: TopicId::new([topic; 16]), partition: PartitionId::new(0) };
    let assign = |coordinator: &mut Coordinator, topic: u8, partition_count: u32| {
        let transfer = Transfer { partition: of_topic(topic), from: None, to: Some(member_id(1)) };
        let partition_counts = BTreeMap::from([(transfer.partition.topic_id, partition_count)]);
        let change = GroupChange::Assign { transfers: vec![transfer], partition_counts };
        let command = coordinator.state.with_new_topics(CoordinatorCommand { group_id: group_id(1), change });
        coordinator.apply(1, command.change).unwrap();
    };
    let is_new =
        |coordinator: &Coordinator, partition| coordinator.state.group(&group_id(1)).unwrap().is_new(partition);
    coordinator.apply(1, join(1, None)).unwrap();
    assign(&mut coordinator, 1, 2);
    assert!(!is_new(&coordinator, of_topic(1)), "it was part of the first assignment");
    assert!(is_new(&coordinator, LogIdentity { partition: PartitionId::new(2), ..of_topic(1) }));
    assign(&mut coordinator, 2, 1);
    assert!(is_new(&coordinator, of_topic(2)));
    assert!(!is_new(&coordinator, of_topic(1)), "known partitions do not become new");

    // Simulate the deletion of all topics of the group, while its member stays in the group.
    let by = Some(Committer { member_id: member_id(1), epoch: epoch_of(9) });
    let offsets = BTreeMap::from([(of_topic(1), offset(5, 10))]);
    coordinator.apply(1, GroupChange::Commit { by, offsets }).unwrap();
    let transfers = [1, 2].map(|topic| Transfer { partition: of_topic(topic), from: Some(member_id(1)), to: None });
    let change = GroupChange::Assign { transfers: transfers.to_vec(), partition_counts: BTreeMap::new() };
    coordinator.apply(1, change).unwrap();
    coordinator.apply(1, GroupChange::DeleteOffsets { partitions: vec![of_topic(1)] }).unwrap();
    assert_eq!(coordinator.state.group(&group_id(1)).unwrap().partition_counts().len(), 0);
    assign(&mut coordinator, 3, 1);
    assert!(is_new(&coordinator, of_topic(3)));
}

#[test]
fn values_above_a_limit_are_rejected() {
    let mut coordinator = Coordinator::default();
    let mut long = offset(1, 1);
    long.metadata = "x".repeat(4097);
    let offsets = BTreeMap::from([(partition(0), long)]);
    let refused = coordinator.apply(1, GroupChange::Commit { by: None, offsets });
    assert_eq!(refused, Err(GroupError::Limit { limit: GroupLimit::OffsetMetadataBytes, found: 4097 }));
    let GroupChange::Join { member_id, mut member } = join(1, None) else { unreachable!() };
    member.pattern = Some(".".repeat(1 << 16));
    let refused = coordinator.apply(1, GroupChange::Join { member_id, member });
    assert!(matches!(refused, Err(GroupError::Limit { limit: GroupLimit::MemberBytes, .. })), "{refused:?}");
}

#[test]
fn invalid_encodings_are_rejected() {
    let command = CoordinatorCommand { group_id: group_id(1), change: join(1, Some(2)) };
    let bytes = command.encode().unwrap();
    assert_eq!(CoordinatorCommand::decode(&bytes.slice(..bytes.len() - 1)), Err(StoredGroupError::NotOurs));
    let with_more = [&bytes[..], &[0x78, 0x01]].concat();
    assert_eq!(CoordinatorCommand::decode(&with_more.clone().into()), Err(StoredGroupError::NotOurs), "unknown field");
    assert_eq!(CoordinatorState::decode(&with_more.into()), Err(StoredGroupError::NotOurs));

    let entry = CoordinatorCommand::join(vec![bytes]);
    assert_eq!(CoordinatorCommand::decode_all(&entry), Ok(vec![command]));
    let with_more = [&entry[..], &[0x78, 0x01]].concat();
    assert_eq!(CoordinatorCommand::decode_all(&with_more.into()), Err(StoredGroupError::NotOurs));
}

fn change() -> impl Strategy<Value = GroupChange> {
    let member = || 0..4_u8;
    let transfers = prop::collection::vec((0..4_u32, prop::option::of(member()), prop::option::of(member())), 1..3);
    let offsets = || prop::collection::vec((0..4_u32, 0..100_u64), 1..4);
    prop_oneof![
        4 => (member(), prop::option::weighted(0.3, 0..2_u8)).prop_map(|(number, instance)| join(number, instance)),
        1 => (prop::collection::vec(member(), 1..3), 0..100_i64).prop_map(|(members, time_ms)| {
            GroupChange::Leave { member_ids: members.into_iter().map(member_id).collect(), time_ms }
        }),
        6 => transfers.prop_map(|transfers| {
            let transfers = transfers.into_iter().map(|(number, from, to)| transfer(number, from, to));
            assign(&transfers.collect::<Vec<_>>())
        }),
        6 => (prop::option::weighted(0.9, (member(), 0..60_u64)), offsets())
            .prop_map(|(by, offsets)| commit(by, &offsets)),
        1 => prop::collection::vec(0..4_u32, 1..3).prop_map(|numbers| {
            GroupChange::DeleteOffsets { partitions: numbers.into_iter().map(partition).collect() }
        }),
        1 => (0..3_u32).prop_map(end_generation),
        1 => prop::option::of(0..100_i64).prop_map(|inactive_since_ms| GroupChange::Delete { inactive_since_ms }),
    ]
}

proptest! {
    /// The replayed state equals the live state at every step, and only the owner of a partition commits its offsets.
    #[test]
    fn every_partition_has_one_owner_and_only_the_owner_commits(
        steps in prop::collection::vec((0..2_u8, change()), 1..60),
    ) {
        let (mut coordinator, mut replica) = (Coordinator::default(), CoordinatorState::default());
        for (group, change) in steps {
            let before = coordinator.state.group(&group_id(group)).cloned();
            let command = CoordinatorCommand { group_id: group_id(group), change: change.clone() };
            let outcome = coordinator.apply(group, change.clone());
            prop_assert_eq!(&replica.apply(RaftIndex::new(coordinator.last_index), &command), &outcome);
            prop_assert_eq!(&replica, &coordinator.state);
            for (_, group) in coordinator.state.groups() {
                prop_assert!(group.owners().all(|(_, owner)| group.member(&owner.member_id).is_some()));
            }
            let GroupChange::Commit { by: Some(by), offsets } = change else { continue };
            let now = coordinator.state.group(&group_id(group));
            for (partition, offset) in offsets {
                let owners = before.iter().flat_map(ConsumerGroup::owners);
                let owner = owners.into_iter().find(|(owned, _)| *owned == partition).map(|(_, owner)| owner);
                let may = owner.is_some_and(|owner| owner.member_id == by.member_id && owner.since <= by.epoch);
                let was = before.as_ref().and_then(|before| before.offset(partition));
                let expected = if may { Some(&offset) } else { was };
                prop_assert_eq!(now.and_then(|now| now.offset(partition)), expected);
            }
        }
    }
}
