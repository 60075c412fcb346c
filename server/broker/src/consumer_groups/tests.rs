//! Tests the rebalance protocol without I/O.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use tidelog_log::LogIdentity;
use tidelog_proto::api::Assignor;
use tidelog_proto::group::{GroupId, InstanceId, MemberId};
use tidelog_proto::ids::{RaftIndex, TopicId, TopicName};
use tidelog_raft::coordinator::{CoordinatorCommand, CoordinatorState, GroupChange, Member};
use tidelog_raft::metadata::{ClusterVersion, MetadataCommand, MetadataState, Rack};

use crate::consumer_groups::rebalance::{Patterns, Plan, affected_topics, plan, subscribes};
use crate::testing::{apply, cluster, create_topic, registration};

/// A group whose members release revoked partitions at once.
struct Group {
    metadata: MetadataState,
    state: CoordinatorState,
    index: u64,
    /// How many partitions have moved from one member to another.
    transfers: usize,
}

fn name(topic: &str) -> TopicName {
    TopicName::new(topic).unwrap()
}

fn member_id(number: u8) -> MemberId {
    MemberId::new(format!("member-{number:03}")).unwrap()
}

impl Group {
    /// Creates a cluster with broker 1 in rack a and broker 2 in rack b.
    fn new() -> Self {
        let mut metadata = cluster(ClusterVersion::NEWEST);
        for (id, rack) in [(1, "a"), (2, "b")] {
            apply(&mut metadata, &MetadataCommand::RegisterBroker(registration(id, Some(rack))));
        }
        Self { metadata, state: CoordinatorState::default(), index: 0, transfers: 0 }
    }

    /// Creates a topic with its partitions on brokers 1 and 2 in turn.
    fn topic(&mut self, id: u8, topic: &str, partitions: u32) {
        create_topic(&mut self.metadata, id, topic, (0..partitions).map(|partition| 1 + partition % 2));
    }

    fn change(&mut self, change: GroupChange) {
        self.index += 1;
        let command = CoordinatorCommand { group_id: GroupId::new("g").unwrap(), change };
        // Ignore the result: the command fails if the member has already left, which is harmless here.
        let _ = self.state.apply(RaftIndex::new(self.index), &command);
    }

    fn join(&mut self, number: u8, member: Member) {
        self.change(GroupChange::Join { member_id: member_id(number), member });
    }

    fn leave(&mut self, number: u8) {
        self.change(GroupChange::Leave { member_ids: vec![member_id(number)], time_ms: 0 });
    }

    /// Rebalances until nothing changes. Members in `stubborn` release nothing.
    fn settle(&mut self, stubborn: &[u8]) -> BTreeMap<MemberId, BTreeSet<LogIdentity>> {
        let stubborn: Vec<MemberId> = stubborn.iter().copied().map(member_id).collect();
        let mut patterns = Patterns::default();
        let mut released = BTreeSet::new();
        for _ in 0..100 {
            let Some(group) = self.state.snapshot(&GroupId::new("g").unwrap()) else { return BTreeMap::new() };
            let plan = plan(&group, &self.metadata, &mut patterns, &released, &|_, _| true);
            let is_given_up = |(partition, member_id): &(LogIdentity, &MemberId)| {
                !plan.reading[*member_id].contains(partition) && !stubborn.contains(member_id)
            };
            let owners = group.owners().map(|(partition, owner)| (partition, &owner.member_id));
            let now: BTreeSet<LogIdentity> = owners.filter(is_given_up).map(|(partition, _)| partition).collect();
            if plan.transfers.is_empty() && now == released {
                return plan.reading;
            }
            released = now;
            self.transfers += plan.transfers.len();
            if !plan.transfers.is_empty() {
                let Plan { transfers, partition_counts, .. } = plan;
                self.change(GroupChange::Assign { transfers, partition_counts });
            }
        }
        panic!("the group does not settle: {:?}", self.state);
    }
}

fn counts(reading: &BTreeMap<MemberId, BTreeSet<LogIdentity>>) -> Vec<usize> {
    reading.values().map(BTreeSet::len).collect()
}

#[test]
fn joining_member_gets_a_fair_share_and_nothing_else_moves() {
    let mut group = Group::new();
    group.topic(1, "orders", 24);
    for number in 0..3 {
        group.join(number, Member::of([name("orders")]));
    }
    let before = group.settle(&[]);
    assert_eq!((counts(&before), group.transfers), (vec![8, 8, 8], 24));
    group.join(3, Member::of([name("orders")]));
    let after = group.settle(&[]);
    assert_eq!((counts(&after), group.transfers), (vec![6, 6, 6, 6], 30));
    for (member_id, partitions) in &before {
        assert!(after[member_id].is_subset(partitions), "{member_id} got another partition");
    }
    group.leave(1);
    assert_eq!((counts(&group.settle(&[])), group.transfers), (vec![8, 8, 8], 36));
}

#[test]
fn partition_stays_until_its_member_releases_it_while_others_move() {
    let mut group = Group::new();
    group.topic(1, "orders", 8);
    group.join(0, Member::of([name("orders")]));
    group.join(1, Member::of([name("orders")]));
    group.settle(&[]);
    group.join(2, Member::of([name("orders")]));
    group.join(3, Member::of([name("orders")]));
    let reading = group.settle(&[0]);
    let read = counts(&reading);
    assert_eq!(
        (read[0], read.iter().sum::<usize>()),
        (2, 6),
        "partitions that member 0 must release have no other reader"
    );
    assert_eq!(counts(&group.settle(&[])), [2; 4]);
}

#[test]
fn pattern_matches_existing_and_new_topics() {
    let mut group = Group::new();
    group.topic(1, "orders", 2);
    group.topic(2, "orders-eu", 2);
    group.join(0, Member { pattern: Some("orders(-.*)?".to_owned()), ..Member::of([]) });
    assert_eq!(counts(&group.settle(&[])), [4]);
    group.topic(3, "orders-us", 3);
    group.topic(4, "my-orders", 3);
    assert_eq!(counts(&group.settle(&[])), [7]);
}

/// Regression test: a large first assignment takes several steps. Topics in the second step were mistaken for topics
/// created later, so the group read them from the first record.
#[test]
fn first_assignment_counts_all_topics_in_its_first_step() {
    let mut group = Group::new();
    for topic in 1..=3 {
        group.topic(topic, &format!("orders-{topic}"), 600);
    }
    group.join(0, Member { pattern: Some("orders-.*".to_owned()), ..Member::of([]) });
    let state = group.state.snapshot(&GroupId::new("g").unwrap()).unwrap();
    let Plan { transfers, partition_counts, .. } =
        plan(&state, &group.metadata, &mut Patterns::default(), &BTreeSet::new(), &|_, _| true);
    assert!(transfers.len() < 1800);
    assert_eq!(partition_counts, (1..=3).map(|topic| (TopicId::new([topic; 16]), 600)).collect());
}

#[test]
fn partitions_go_to_members_in_the_rack_of_a_replica() {
    let mut group = Group::new();
    group.topic(1, "orders", 8);
    for (number, rack) in [(0, "b"), (1, "a")] {
        group.join(number, Member { rack: Some(Rack::new(rack).unwrap()), ..Member::of([name("orders")]) });
    }
    let reading = group.settle(&[]);
    // Partitions with even numbers are on broker 1, in rack a.
    assert!(reading[&member_id(0)].iter().all(|partition| partition.partition.get() % 2 == 1), "{reading:?}");
    assert!(reading[&member_id(1)].iter().all(|partition| partition.partition.get() % 2 == 0), "{reading:?}");
}

#[test]
fn range_assignor_co_partitions_topics_and_round_robin_does_not() {
    let mut group = Group::new();
    group.topic(1, "orders", 5);
    group.topic(2, "payments", 5);
    for number in 0..2 {
        let member = Member::of([name("orders"), name("payments")]);
        group.join(number, Member { assignor: Assignor::Range, ..member });
    }
    let numbers = |reading: &BTreeMap<MemberId, BTreeSet<LogIdentity>>| -> Vec<u32> {
        reading[&member_id(0)].iter().map(|partition| partition.partition.get()).collect()
    };
    assert_eq!(numbers(&group.settle(&[])), [0, 1, 2, 0, 1, 2]);
    for number in 0..2 {
        let member = Member::of([name("orders"), name("payments")]);
        group.join(number, Member { assignor: Assignor::RoundRobin, ..member });
    }
    assert_eq!(numbers(&group.settle(&[])), [0, 2, 4, 1, 3]);
}

#[test]
fn restarted_static_member_keeps_its_partitions() {
    let mut group = Group::new();
    group.topic(1, "orders", 6);
    let named = |instance: &str| Member {
        instance_id: Some(InstanceId::new(instance).unwrap()),
        ..Member::of([name("orders")])
    };
    group.join(0, named("x"));
    group.join(1, named("y"));
    let before = group.settle(&[]);
    group.join(2, named("x"));
    let after = group.settle(&[]);
    assert_eq!(after[&member_id(2)], before[&member_id(0)]);
    assert_eq!(after[&member_id(1)], before[&member_id(1)]);
    assert_eq!(group.transfers, 6);
}

proptest! {
    #[test]
    fn every_partition_is_assigned_evenly_across_joins_and_leaves(
        steps in prop::collection::vec((0..8_u8, any::<bool>(), 0..3_u8), 1..30),
        partitions in 1..40_u32,
    ) {
        let mut group = Group::new();
        group.topic(1, "orders", partitions);
        for (number, joins, assignor) in steps {
            let assignor = [Assignor::Sticky, Assignor::Range, Assignor::RoundRobin][usize::from(assignor)];
            if joins {
                group.join(number, Member { assignor, ..Member::of([name("orders")]) });
            } else {
                group.leave(number);
            }
            let reading = group.settle(&[]);
            if let (Some(most), Some(least)) = (counts(&reading).iter().max(), counts(&reading).iter().min()) {
                prop_assert!(most - least <= 1, "{reading:?}");
                prop_assert_eq!(counts(&reading).iter().sum::<usize>(), partitions as usize);
            }
        }
    }
}

/// Regression: every change of the metadata planned all groups again.
#[test]
fn change_of_a_topic_concerns_only_the_groups_that_subscribe_to_it() {
    let mut group = Group::new();
    group.join(1, Member { pattern: Some("log-.*".to_owned()), ..Member::of([name("orders")]) });
    let stored = group.state.snapshot(&GroupId::new("g").unwrap()).unwrap();
    for (id, topic, is_concerned) in [(1, "other", false), (2, "orders", true), (3, "log-a", true)] {
        let earlier = group.metadata.clone();
        group.topic(id, topic, 1);
        let topics = affected_topics(&earlier, &group.metadata).unwrap();
        assert_eq!(topics, BTreeSet::from([name(topic)]));
        assert_eq!(subscribes(&stored, &topics, &mut Patterns::default()), is_concerned, "{topic}");
    }
    let earlier = group.metadata.clone();
    apply(&mut group.metadata, &MetadataCommand::RegisterBroker(registration(3, Some("c"))));
    assert_eq!(affected_topics(&earlier, &group.metadata), None, "racks concern every group");
}
