//! The assignors: three ways to distribute partitions over a group's members. They do no I/O and are deterministic.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_log::LogIdentity;
use tidelog_proto::api::Assignor;
use tidelog_proto::ids::TopicId;

/// The input of an assignor: a group's members and the partitions to distribute. The assignors refer to members and
/// partitions by their index in these lists.
#[derive(Clone, Debug, Default)]
pub(crate) struct AssignmentInput<'a> {
    /// The members, in a stable order that does not depend on when they joined.
    pub(crate) members: Vec<Reader<'a>>,
    /// The partitions to assign, sorted by topic and partition number, without duplicates.
    pub(crate) partitions: Vec<AssignablePartition<'a>>,
}

/// A member that subscribes to topics.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reader<'a> {
    pub(crate) topics: BTreeSet<TopicId>,
    pub(crate) rack: Option<&'a str>,
}

/// A partition to assign.
#[derive(Clone, Debug)]
pub(crate) struct AssignablePartition<'a> {
    pub(crate) identity: LogIdentity,
    /// The racks that hold a replica of the partition.
    pub(crate) racks: BTreeSet<&'a str>,
    /// The index of the member that currently owns the partition.
    pub(crate) owner: Option<usize>,
}

impl AssignmentInput<'_> {
    /// Returns the member that each partition should be assigned to; `None` if no member subscribes to its topic.
    pub(crate) fn assign(&self, assignor: Assignor) -> Vec<Option<usize>> {
        match assignor {
            Assignor::Sticky => self.sticky(),
            Assignor::Range => self.range(),
            Assignor::RoundRobin => self.round_robin(),
        }
    }

    /// Checks whether a member subscribes to the topic of a partition.
    fn wants(&self, member: usize, partition: usize) -> bool {
        self.members[member].topics.contains(&self.partitions[partition].identity.topic_id)
    }

    /// Checks whether a partition has a replica in the member's rack.
    fn is_near(&self, member: usize, partition: usize) -> bool {
        self.members[member].rack.is_some_and(|rack| self.partitions[partition].racks.contains(rack))
    }

    /// Gives each subscriber of a topic a consecutive range of its partitions.
    fn range(&self) -> Vec<Option<usize>> {
        let mut by_topic: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
        for (index, partition) in self.partitions.iter().enumerate() {
            by_topic.entry(partition.identity.topic_id).or_default().push(index);
        }

        let mut readers = vec![None; self.partitions.len()];
        for partitions in by_topic.into_values() {
            let members: Vec<usize> =
                (0..self.members.len()).filter(|member| self.wants(*member, partitions[0])).collect();
            let mut left = partitions.into_iter();
            for (index, member) in members.iter().enumerate() {
                let count = left.len().div_ceil(members.len() - index);
                left.by_ref().take(count).for_each(|partition| readers[partition] = Some(*member));
            }
        }
        readers
    }

    /// Deals out the partitions in order, each to the next member that subscribes to its topic.
    fn round_robin(&self) -> Vec<Option<usize>> {
        let mut turn = 0;
        let next = |partition| {
            let count = self.members.len();
            let member =
                (turn..turn + count).map(|member| member % count).find(|member| self.wants(*member, partition));
            turn = member.map_or(turn, |member| member + 1);
            member
        };
        (0..self.partitions.len()).map(next).collect()
    }

    /// Keeps current owners, and assigns each unowned partition to the member with the fewest partitions. Then moves
    /// one partition at a time from more loaded to less loaded members until the assignment is balanced.
    ///
    /// A member always gives up the partition that sorts last, so running the assignor again halfway through a
    /// rebalance yields the same result.
    fn sticky(&self) -> Vec<Option<usize>> {
        let mut readers: Vec<Option<usize>> = (0..self.partitions.len())
            .map(|partition| self.partitions[partition].owner.filter(|owner| self.wants(*owner, partition)))
            .collect();
        let mut held = vec![BTreeSet::new(); self.members.len()];
        for (partition, reader) in readers.iter().enumerate() {
            if let Some(reader) = reader {
                held[*reader].insert(partition);
            }
        }

        for (partition, reader) in readers.iter_mut().enumerate() {
            if reader.is_none() {
                let wanting = (0..self.members.len()).filter(|member| self.wants(*member, partition));
                let least = wanting.min_by_key(|&member| (held[member].len(), !self.is_near(member, partition)));
                if let Some(member) = least {
                    held[member].insert(partition);
                }
                *reader = least;
            }
        }

        while let Some((partition, from, to)) = self.next_move(&held) {
            held[from].remove(&partition);
            held[to].insert(partition);
            readers[partition] = Some(to);
        }
        readers
    }

    /// Finds a partition to move. The new owner must subscribe to its topic, and own at least two partitions fewer than
    /// the current owner. Members with the most partitions give theirs away first.
    fn next_move(&self, held: &[BTreeSet<usize>]) -> Option<(usize, usize, usize)> {
        let mut order: Vec<usize> = (0..held.len()).collect();
        order.sort_by_key(|&member| held[member].len());
        for &from in order.iter().rev() {
            for &to in &order {
                if held[to].len() + 2 > held[from].len() {
                    break;
                }
                let last = held[from].iter().rev().copied().find(|partition| self.wants(to, *partition));
                if let Some(partition) = last {
                    return Some((partition, from, to));
                }
            }
        }
        None
    }
}
