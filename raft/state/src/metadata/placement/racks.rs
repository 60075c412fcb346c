//! Finds partitions that stop with one rack, and spreads those of internal topics.

use std::collections::BTreeSet;

use tidelog_proto::ids::BrokerId;

use crate::metadata::{Assignment, MetadataState, Move, Partition, Rack};

impl MetadataState {
    /// Returns the racks of the brokers; none unless every broker has one.
    #[must_use]
    pub fn racks(&self) -> BTreeSet<&Rack> {
        self.brokers().map(|(_, broker)| broker.rack.as_ref()).collect::<Option<_>>().unwrap_or_default()
    }

    /// Returns the rack that has a majority of `brokers`. `None` for fewer than three brokers, which survive no loss
    /// wherever they are.
    #[must_use]
    pub fn majority_rack(&self, brokers: &[BrokerId]) -> Option<&Rack> {
        let has_most =
            |broker: &&BrokerId| brokers.len() >= 3 && 2 * self.in_rack_of(**broker, brokers) > brokers.len();
        self.rack_of(*brokers.iter().find(has_most)?)
    }

    /// Plans to move one replica of each internal partition out of a rack with a majority, given three racks or more.
    #[must_use]
    pub fn spread_internal_over_racks(&self) -> Vec<Move> {
        if self.racks().len() < 3 {
            return Vec::new();
        }
        let internal = self.topics().filter(|topic| topic.internal).flat_map(|topic| topic.partitions());
        let plan = |(turn, (log, partition))| Some((log, self.out_of_majority_rack(partition, turn)?));
        internal.enumerate().filter_map(plan).collect()
    }

    /// `turn` chooses among brokers that are equally good.
    fn out_of_majority_rack(&self, partition: &Partition, turn: usize) -> Option<Assignment> {
        let mut brokers: Vec<_> = partition.replicas.iter().map(|replica| replica.broker()).collect();
        let crowded = self.majority_rack(&brokers)?;
        let from = brokers.iter().rposition(|broker| self.rack_of(*broker) == Some(crowded))?;
        let crowding = self.in_rack_of(brokers[from], &brokers);
        let free = self.brokers().map(|(id, _)| id).filter(|id| !brokers.contains(id));
        let better: Vec<_> = free.filter(|id| self.in_rack_of(*id, &brokers) + 1 < crowding).collect();
        brokers[from] = better[turn.checked_rem(better.len())?];
        Some(Assignment { brokers })
    }

    fn rack_of(&self, broker: BrokerId) -> Option<&Rack> {
        self.broker(broker)?.rack.as_ref()
    }

    fn in_rack_of(&self, broker: BrokerId, brokers: &[BrokerId]) -> usize {
        brokers.iter().filter(|other| self.rack_of(**other) == self.rack_of(broker)).count()
    }
}
