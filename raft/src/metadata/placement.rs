//! Placement of the replicas of new partitions.

pub(crate) mod balance;
pub(crate) mod growth;

use std::collections::{BTreeMap, BTreeSet};

use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::BrokerId;
use tidelog_proto::text::Counted;

use super::{Assignment, MetadataState, Rack};

/// The current load of a broker on which replicas may be placed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerLoad {
    /// Broker ID.
    pub broker_id: BrokerId,
    /// The broker's rack. A broker without a rack is treated as if it had a rack to itself.
    pub rack: Option<Rack>,
    /// Number of replicas on the broker.
    pub replicas: usize,
    /// Number of partitions with this broker as preferred leader.
    pub leaders: usize,
}

impl MetadataState {
    /// Returns the load of every registered broker, ordered by ID. The caller removes brokers that must not get
    /// replicas.
    #[must_use]
    pub fn broker_loads(&self) -> Vec<BrokerLoad> {
        let mut counts: BTreeMap<BrokerId, (usize, usize)> = BTreeMap::new();
        for partition in self.topics.values().flat_map(|topic| &topic.partitions) {
            for (position, replica) in partition.replicas.iter().enumerate() {
                let (replicas, leaders) = counts.entry(replica.broker()).or_default();
                *replicas += 1;
                *leaders += usize::from(position == 0);
            }
        }
        let load = |(broker_id, broker): (BrokerId, &super::Broker)| {
            let (replicas, leaders) = counts.get(&broker_id).copied().unwrap_or_default();
            BrokerLoad { broker_id, rack: broker.rack.clone(), replicas, leaders }
        };
        self.brokers().map(load).collect()
    }
}

/// Assigns brokers to new partitions, with the preferred leader first. The result depends only on the arguments.
///
/// The replicas of a partition go to different brokers, on as many racks as possible. The leader goes to the broker
/// that leads the fewest partitions; on a tie, to the one with the fewest replicas. Each follower goes to a rack with
/// the fewest replicas of this partition, and there to the broker with the fewest replicas overall.
///
/// Remaining ties are resolved round-robin. The search for a leader starts after the previous partition's leader, and
/// the search for a follower starts after this partition's leader.
///
/// # Errors
/// Fails if there are fewer brokers than replicas, or if the replication factor is 0.
pub fn place(
    brokers: &[BrokerLoad],
    partition_count: u32,
    replication_factor: u32,
) -> Result<Vec<Assignment>, PlacementError> {
    let replicas = replication_factor as usize;
    if replicas == 0 || replicas > brokers.len() {
        return Err(PlacementError { replication_factor, brokers: brokers.len() });
    }
    let mut loads = brokers.to_vec();
    // Round-robin position: the broker that wins a tie.
    let mut turn = 0;
    let mut assignments = Vec::new();
    for _ in 0..partition_count {
        let mut chosen: Vec<usize> = Vec::with_capacity(replicas);
        let round = loads.len();
        let distance = |turn: usize, position: usize| (position + round - turn) % round;
        while chosen.len() < replicas {
            let free = (0..round).filter(|position| !chosen.contains(position));
            let best = if chosen.is_empty() {
                free.min_by_key(|&at| (loads[at].leaders, loads[at].replicas, distance(turn, at)))
            } else {
                free.min_by_key(|&at| (rack_mates(&loads, &chosen, at), loads[at].replicas, distance(turn, at)))
            };
            let Some(best) = best else { break };
            loads[best].leaders += usize::from(chosen.is_empty());
            loads[best].replicas += 1;
            turn = (best + 1) % round;
            chosen.push(best);
        }
        // The next partition's round-robin starts after this partition's leader, wherever the followers were placed.
        turn = chosen.first().map_or(turn, |leader| (leader + 1) % round);
        let brokers: Vec<_> = chosen.iter().map(|&at| loads[at].broker_id).collect();
        debug_assert_eq!(brokers.iter().collect::<BTreeSet<_>>().len(), replicas, "each broker is used once");
        assignments.push(Assignment { brokers });
    }
    Ok(assignments)
}

/// Counts how many brokers in `chosen` share a rack with the broker at position `at` in `loads`.
pub(super) fn rack_mates(loads: &[BrokerLoad], chosen: &[usize], at: usize) -> usize {
    let rack = loads[at].rack.as_ref();
    chosen.iter().filter(|&&other| rack.is_some() && loads[other].rack.as_ref() == rack).count()
}

/// Error from placing replicas: the replication factor is 0 or exceeds the number of brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "replication factor is {replication_factor}, but the cluster has {}",
    Counted(*.brokers as u64, "broker", "brokers")
)]
pub struct PlacementError {
    /// Requested replicas per partition.
    pub replication_factor: u32,
    /// Number of available brokers.
    pub brokers: usize,
}

impl PlacementError {
    /// Returns the error code for replies. Not retriable.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        ErrorCode::InvalidReplicationFactor
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn empty(broker: u32, rack: Option<u32>) -> BrokerLoad {
        let rack = rack.map(|rack| Rack::new(format!("rack-{rack}")).unwrap());
        BrokerLoad { broker_id: BrokerId::new(broker), rack, replicas: 0, leaders: 0 }
    }

    fn numbers(assignments: &[Assignment]) -> Vec<Vec<u32>> {
        assignments.iter().map(|assignment| assignment.brokers.iter().map(|id| id.get()).collect()).collect()
    }

    /// Returns the loads after these assignments.
    fn loads_after(brokers: &[BrokerLoad], assignments: &[Assignment]) -> Vec<BrokerLoad> {
        let mut loads = brokers.to_vec();
        for load in &mut loads {
            for assignment in assignments {
                load.replicas += usize::from(assignment.brokers.contains(&load.broker_id));
                load.leaders += usize::from(assignment.brokers[0] == load.broker_id);
            }
        }
        loads
    }

    fn spread(counts: impl Iterator<Item = usize> + Clone) -> usize {
        counts.clone().max().unwrap() - counts.min().unwrap()
    }

    #[test]
    fn single_broker_gets_every_partition() {
        assert_eq!(numbers(&place(&[empty(4, None)], 3, 1).unwrap()), [[4], [4], [4]]);
    }

    #[test]
    fn leadership_rotates_between_brokers() {
        let brokers = [empty(1, None), empty(2, None), empty(3, None)];
        assert_eq!(numbers(&place(&brokers, 4, 3).unwrap()), [[1, 2, 3], [2, 3, 1], [3, 1, 2], [1, 2, 3]]);
    }

    #[test]
    fn new_broker_gets_replicas_until_loads_are_equal() {
        let brokers = [BrokerLoad { replicas: 6, leaders: 6, ..empty(1, None) }, empty(2, None)];
        assert_eq!(numbers(&place(&brokers, 3, 1).unwrap()), [[2], [2], [2]]);
    }

    #[test]
    fn replication_factor_must_be_between_one_and_the_number_of_brokers() {
        for replication_factor in [0, 2, u32::MAX] {
            let error = place(&[empty(1, None)], 1, replication_factor).unwrap_err();
            assert_eq!(error, PlacementError { replication_factor, brokers: 1 });
        }
        assert!(place(&[], 1, 1).is_err());
    }

    proptest! {
        #[test]
        fn leaders_and_replicas_are_balanced(brokers in 1..12_u32, partitions in 0..60_u32, replicas in 1..6_u32) {
            let replicas = replicas.min(brokers);
            let brokers: Vec<_> = (0..brokers).map(|id| empty(id, None)).collect();
            let loads = loads_after(&brokers, &place(&brokers, partitions, replicas).unwrap());
            prop_assert!(spread(loads.iter().map(|load| load.leaders)) <= 1);
            // Replica counts may differ by two, not just one. Placement balances leaders first, so a leader may go to a
            // broker that already has more replicas than the others.
            prop_assert!(spread(loads.iter().map(|load| load.replicas)) <= 2);
        }

        #[test]
        fn replicas_are_on_different_brokers_and_as_many_racks_as_possible(
            brokers in prop::collection::vec((prop::option::of(0..4_u32), 0..50_usize, 0..20_usize), 1..10),
            partitions in 0..30_u32,
            replicas in 1..5_u32,
        ) {
            let numbered = (0..).zip(brokers);
            let brokers: Vec<_> = numbered
                .map(|(id, (rack, replicas, leaders))| BrokerLoad { replicas, leaders, ..empty(id, rack) })
                .collect();
            let replicas = replicas.min(u32::try_from(brokers.len()).unwrap());
            let assignments = place(&brokers, partitions, replicas).unwrap();
            prop_assert_eq!(assignments.len(), partitions as usize);
            let places = |id: &BrokerId| {
                let load = brokers.iter().find(|load| load.broker_id == *id).unwrap();
                load.rack.clone().map_or(format!("alone {id}"), |rack| rack.to_string())
            };
            let all: BTreeSet<_> = brokers.iter().map(|load| places(&load.broker_id)).collect();
            for assignment in &assignments {
                let ids: BTreeSet<_> = assignment.brokers.iter().collect();
                prop_assert_eq!(ids.len(), replicas as usize);
                let used: BTreeSet<_> = assignment.brokers.iter().map(places).collect();
                prop_assert_eq!(used.len(), all.len().min(replicas as usize));
            }
        }
    }
}
