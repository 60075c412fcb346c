//! A working copy of the placement of all replicas, on which reassignments are planned.
//!
//! Brokers, topics and partitions are known by their positions. Counts and indexes are kept current, so that planning
//! a move reads only the two brokers involved.

use std::collections::BTreeSet;
use std::ops::Range;

use tidelog_log::LogIdentity;
use tidelog_proto::ids::BrokerId;

use super::scatter;
use super::sort_positions;
use crate::metadata::{Assignment, MetadataState};

/// The partitions that a step of the plan counts and moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    Topic(usize),
    All,
}

/// What a broker has of a [`Scope`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) replicas: u32,
    /// Number of partitions with this broker as preferred leader.
    pub(super) leaders: u32,
}

/// The placement of all replicas.
pub(super) struct Layout {
    brokers: Vec<Broker>,
    /// Ordered by topic.
    partitions: Vec<Partition>,
    /// The positions of each topic's partitions.
    topics: Vec<Range<usize>>,
    /// Number of changes so far.
    changes: usize,
}

struct Broker {
    id: BrokerId,
    /// The position of the first broker in the same rack. A broker without a rack has one to itself.
    rack: usize,
    /// The partitions with a replica on this broker.
    held: BTreeSet<usize>,
    of_topic: Vec<Counts>,
    of_all: Counts,
    bytes: u64,
}

struct Partition {
    log: LogIdentity,
    topic: usize,
    /// The size of one replica.
    bytes: u64,
    /// The planned brokers, preferred leader first.
    brokers: Vec<usize>,
    /// The brokers in the metadata, once the plan has touched the partition.
    original: Option<Vec<usize>>,
}

/// Sizes are capped at 16 TiB, so that the sum over all partitions cannot overflow.
const PARTITION_BYTES_MAX: u64 = 1 << 44;

impl Layout {
    /// Copies the placement. `bytes` returns the size of one replica of a partition.
    pub(super) fn new(state: &MetadataState, bytes: impl Fn(LogIdentity) -> u64) -> Self {
        let brokers = state.brokers().enumerate().map(|(at, (id, broker))| Broker {
            id,
            rack: state.brokers().position(|(_, it)| it.rack.is_some() && it.rack == broker.rack).unwrap_or(at),
            held: BTreeSet::new(),
            of_topic: vec![Counts::default(); state.topic_count()],
            of_all: Counts::default(),
            bytes: 0,
        });
        let mut layout = Self { brokers: brokers.collect(), partitions: Vec::new(), topics: Vec::new(), changes: 0 };
        for (topic, held) in state.topics().enumerate() {
            let first = layout.partitions.len();
            for (log, partition) in held.partitions() {
                let at = |id| layout.brokers.binary_search_by_key(&id, |broker| broker.id).ok();
                let brokers = partition.replicas.iter().filter_map(|replica| at(replica.broker())).collect();
                let bytes = bytes(log).min(PARTITION_BYTES_MAX);
                layout.partitions.push(Partition { log, topic, bytes, brokers, original: None });
                layout.count(layout.partitions.len() - 1, true);
            }
            layout.topics.push(first..layout.partitions.len());
        }
        layout
    }

    pub(super) const fn broker_count(&self) -> usize {
        self.brokers.len()
    }

    pub(super) const fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// Lists each topic, and then all topics together.
    pub(super) fn scopes(&self) -> impl Iterator<Item = Scope> + use<> {
        (0..self.topics.len()).map(Scope::Topic).chain([Scope::All])
    }

    pub(super) fn topic_of(&self, partition: usize) -> Scope {
        Scope::Topic(self.partitions[partition].topic)
    }

    /// Returns the brokers of a partition, preferred leader first.
    pub(super) fn brokers_of(&self, partition: usize) -> &[usize] {
        &self.partitions[partition].brokers
    }

    pub(super) fn bytes(&self, partition: usize) -> u64 {
        self.partitions[partition].bytes
    }

    pub(super) fn broker_bytes(&self, broker: usize) -> u64 {
        self.brokers[broker].bytes
    }

    pub(super) fn rack(&self, broker: usize) -> usize {
        self.brokers[broker].rack
    }

    pub(super) fn counts(&self, broker: usize, scope: Scope) -> Counts {
        match scope {
            Scope::Topic(topic) => self.brokers[broker].of_topic[topic],
            Scope::All => self.brokers[broker].of_all,
        }
    }

    /// Returns a broker's number of replicas in `scope`, and to break ties, its number of all replicas and its bytes.
    pub(super) fn load(&self, broker: usize, scope: Scope) -> (u64, (u32, u64)) {
        let Broker { of_all, bytes, .. } = self.brokers[broker];
        (self.counts(broker, scope).replicas.into(), (of_all.replicas, bytes))
    }

    /// Counts the replicas of a partition in the rack of `to`, apart from that on `from`.
    pub(super) fn rack_mates(&self, partition: usize, from: usize, to: usize) -> usize {
        self.brokers_of(partition).iter().filter(|at| **at != from && self.rack(**at) == self.rack(to)).count()
    }

    /// Lists a broker's partitions in `scope`. The list starts at another place after each change, so that searches
    /// favour no topic, and do not pass the same unsuitable partitions again and again.
    pub(super) fn held(&self, broker: usize, scope: Scope) -> impl Iterator<Item = usize> {
        let Range { start, end } = match scope {
            Scope::Topic(topic) => self.topics[topic].clone(),
            Scope::All => 0..self.partitions.len(),
        };
        let skipped = scatter([self.changes]).checked_rem((end - start) as u64).unwrap_or(0);
        let first = start + usize::try_from(skipped).unwrap_or(0);
        let held = &self.brokers[broker].held;
        held.range(first..end).chain(held.range(start..first)).copied()
    }

    /// Moves a replica to a broker that has none. If it is the preferred leader, it remains that.
    pub(super) fn shift(&mut self, partition: usize, from: usize, to: usize) {
        self.change(partition, |brokers| brokers.iter_mut().filter(|at| **at == from).for_each(|at| *at = to));
    }

    /// Makes the replica on `broker` the preferred leader.
    pub(super) fn prefer(&mut self, partition: usize, broker: usize) {
        self.change(partition, |brokers| sort_positions(brokers, |at| at != broker));
    }

    /// Returns the partitions whose brokers differ from those in the metadata.
    pub(super) fn moves(self) -> Vec<(LogIdentity, Assignment)> {
        // The order of the followers has no meaning.
        let differs = |old: &[usize], new: &[usize]| old[0] != new[0] || old.iter().any(|at| !new.contains(at));
        let moved =
            self.partitions.iter().filter(|it| it.original.as_ref().is_some_and(|old| differs(old, &it.brokers)));
        let ids = |brokers: &[usize]| brokers.iter().map(|at| self.brokers[*at].id).collect();
        moved.map(|partition| (partition.log, Assignment { brokers: ids(&partition.brokers) })).collect()
    }

    fn change(&mut self, partition: usize, change: impl FnOnce(&mut [usize])) {
        self.count(partition, false);
        let Partition { brokers, original, .. } = &mut self.partitions[partition];
        original.get_or_insert_with(|| brokers.clone());
        change(brokers);
        self.count(partition, true);
        self.changes += 1;
    }

    /// Adds the replicas of a partition to the counts and indexes of their brokers, or removes them.
    fn count(&mut self, partition: usize, is_added: bool) {
        let Partition { topic, bytes, ref brokers, .. } = self.partitions[partition];
        let step = if is_added { 1 } else { -1 };
        for (place, at) in brokers.iter().enumerate() {
            let broker = &mut self.brokers[*at];
            for counts in [&mut broker.of_topic[topic], &mut broker.of_all] {
                counts.replicas = counts.replicas.saturating_add_signed(step);
                counts.leaders = counts.leaders.saturating_add_signed(if place == 0 { step } else { 0 });
            }
            if is_added {
                broker.held.insert(partition);
                broker.bytes += bytes;
            } else {
                broker.held.remove(&partition);
                broker.bytes -= bytes;
            }
        }
    }
}
