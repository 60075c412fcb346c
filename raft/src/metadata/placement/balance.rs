//! Plans reassignments that balance replicas across brokers, or that move all replicas off one broker.

use tidelog_log::LogIdentity;
use tidelog_proto::ids::BrokerId;

use crate::metadata::placement::rack_mates;
use crate::metadata::{Assignment, BrokerLoad, MetadataState, PlacementError};

/// A reassignment: a partition and its new brokers.
pub type Move = (LogIdentity, Assignment);

/// A working copy of the replica placement, modified while reassignments are planned.
struct Balance {
    loads: Vec<BrokerLoad>,
    /// Each partition and its brokers, preferred leader first. Brokers are given as positions in `loads`.
    partitions: Vec<(LogIdentity, Vec<usize>)>,
    /// For each partition, whether the plan reassigns it.
    moved: Vec<bool>,
}

impl MetadataState {
    /// Returns the reassignments that remove all replicas from a broker. Each replica goes to the broker with the
    /// fewest replicas, preferably on a rack without a replica of the partition.
    ///
    /// # Errors
    /// Fails if a partition has as many replicas as there are brokers.
    pub fn vacate(&self, broker_id: BrokerId) -> Result<Vec<Move>, PlacementError> {
        let mut balance = Balance::new(self);
        let Some(leaving) = balance.loads.iter().position(|load| load.broker_id == broker_id) else {
            return Ok(Vec::new());
        };
        for partition in 0..balance.partitions.len() {
            let Some(place) = balance.place_of(partition, leaving) else { continue };
            let brokers = &balance.partitions[partition].1;
            let free = (0..balance.loads.len()).filter(|at| *at != leaving && !brokers.contains(at));
            let others: Vec<usize> = brokers.iter().copied().filter(|at| *at != leaving).collect();
            let loads = &balance.loads;
            let best = free.min_by_key(|&at| (rack_mates(loads, &others, at), loads[at].replicas));
            let replication_factor = u32::try_from(brokers.len()).unwrap_or(u32::MAX);
            let too_few = PlacementError { replication_factor, brokers: loads.len() - 1 };
            balance.replace(partition, place, best.ok_or(too_few)?);
        }
        Ok(balance.moves())
    }

    /// Returns the fewest reassignments that balance the replicas. Afterwards, the replica counts of any two brokers
    /// differ by at most one, as far as racks permit.
    #[must_use]
    pub fn spread(&self) -> Vec<Move> {
        let mut balance = Balance::new(self);
        while balance.spread_one() {}
        balance.moves()
    }
}

impl Balance {
    fn new(state: &MetadataState) -> Self {
        let loads = state.broker_loads();
        let at = |broker| loads.binary_search_by_key(&broker, |load| load.broker_id).ok();
        let partitions = state.topics().flat_map(|topic| topic.partitions());
        let partitions: Vec<_> = partitions
            .map(|(log, held)| (log, held.replicas.iter().filter_map(|replica| at(replica.broker())).collect()))
            .collect();
        Self { moved: vec![false; partitions.len()], partitions, loads }
    }

    fn place_of(&self, partition: usize, broker: usize) -> Option<usize> {
        self.partitions[partition].1.iter().position(|at| *at == broker)
    }

    /// Moves one replica to a less loaded broker. Returns `false` if nothing can be improved.
    fn spread_one(&mut self) -> bool {
        let mut order: Vec<usize> = (0..self.loads.len()).collect();
        order.sort_by_key(|&at| self.loads[at].replicas);
        for &from in order.iter().rev() {
            for &to in &order {
                if self.loads[from].replicas <= self.loads[to].replicas + 1 {
                    break;
                }
                // Prefer a move that also evens out the number of leaders per broker.
                let wants_leader = self.loads[from].leaders > self.loads[to].leaders;
                let candidates = (0..self.partitions.len()).filter_map(|partition| {
                    let place = self.place_of(partition, from).filter(|_| self.place_of(partition, to).is_none())?;
                    let others: Vec<usize> =
                        self.partitions[partition].1.iter().copied().filter(|at| *at != from).collect();
                    let is_as_spread = rack_mates(&self.loads, &others, to) <= rack_mates(&self.loads, &others, from);
                    is_as_spread.then_some((partition, place))
                });
                let best = candidates.min_by_key(|(_, place)| (*place == 0) != wants_leader);
                if let Some((partition, place)) = best {
                    self.replace(partition, place, to);
                    return true;
                }
            }
        }
        false
    }

    fn replace(&mut self, partition: usize, place: usize, to: usize) {
        let from = std::mem::replace(&mut self.partitions[partition].1[place], to);
        self.loads[from].replicas -= 1;
        self.loads[to].replicas += 1;
        if place == 0 {
            self.loads[from].leaders -= 1;
            self.loads[to].leaders += 1;
        }
        self.moved[partition] = true;
    }

    fn moves(self) -> Vec<Move> {
        let brokers = |brokers: Vec<usize>| brokers.into_iter().map(|at| self.loads[at].broker_id).collect();
        let moved = self.partitions.into_iter().zip(self.moved).filter(|(_, is_moved)| *is_moved);
        moved.map(|((log, held), _)| (log, Assignment { brokers: brokers(held) })).collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;
    use crate::metadata::apply::test_commands;
    use crate::metadata::apply::test_commands::{Cluster, create, topic_id};
    use crate::metadata::place;
    use crate::metadata::{MetadataCommand, RegisterBroker};

    fn join(cluster: &mut Cluster, number: u32, has_rack: bool) {
        let start = test_commands::start(number, 1);
        let rack = start.rack.clone().filter(|_| has_rack);
        cluster.apply(&MetadataCommand::RegisterBroker(RegisterBroker { rack, ..start })).unwrap();
    }

    fn placed(brokers: u32, has_racks: bool, partitions: u32, replicas: u32) -> Cluster {
        let mut cluster = Cluster::of(0);
        (1..=brokers).for_each(|number| join(&mut cluster, number, has_racks));
        let mut command = test_commands::topic(1, "t", &[]);
        command.assignments = place(&cluster.state.broker_loads(), partitions, replicas).unwrap();
        cluster.apply(&MetadataCommand::CreateTopic(command)).unwrap();
        cluster
    }

    #[test]
    fn broker_cannot_be_vacated_if_a_partition_needs_every_broker() {
        let mut cluster = Cluster::of(3);
        cluster.apply(&create(1, "a", &[&[1, 2, 3]])).unwrap();
        let error = cluster.state.vacate(BrokerId::new(2)).unwrap_err();
        assert_eq!(error, PlacementError { replication_factor: 3, brokers: 2 });
        assert_eq!(cluster.state.vacate(BrokerId::new(9)), Ok(Vec::new()));
        assert_eq!(cluster.state.spread(), Vec::new());
    }

    #[test]
    fn spreading_gives_a_new_broker_its_share_of_replicas_and_leaderships() {
        let mut cluster = placed(3, false, 12, 3);
        join(&mut cluster, 4, false);
        let moves = cluster.state.spread();
        assert_eq!(moves.len(), 9, "only replicas for the new broker move");
        cluster.reassign(&moves);
        let loads = cluster.state.broker_loads();
        assert!(loads.iter().all(|load| load.replicas == 9), "{loads:?}");
        assert!(loads.iter().all(|load| (2..=4).contains(&load.leaders)), "{loads:?}");
    }

    proptest! {
        #[test]
        fn reassignments_balance_brokers_or_vacate_one(
            (brokers, more, has_racks) in (2..7_u32, 0..3_u32, any::<bool>()),
            (partitions, replicas, leaving) in (1..30_u32, 1..4_u32, 1..9_u32),
        ) {
            let mut cluster = placed(brokers, has_racks, partitions, replicas.min(brokers));
            (brokers + 1..=brokers + more).for_each(|number| join(&mut cluster, number, has_racks));
            let moves = cluster.state.spread();
            cluster.reassign(&moves);
            let loads = cluster.state.broker_loads();
            if !has_racks {
                let held = loads.iter().map(|load| load.replicas);
                prop_assert!(held.clone().max().unwrap() - held.min().unwrap() <= 1, "{:?}", loads);
            }
            prop_assert_eq!(cluster.state.spread(), Vec::new(), "the loads are balanced");
            let leaving = BrokerId::new(leaving.min(brokers + more));
            if let Ok(moves) = cluster.state.vacate(leaving) {
                cluster.reassign(&moves);
                let held = &cluster.state.topic(topic_id(1)).unwrap().partitions;
                prop_assert!(held.iter().all(|held| held.replicas.iter().all(|replica| replica.broker() != leaving)));
            }
        }
    }
}
