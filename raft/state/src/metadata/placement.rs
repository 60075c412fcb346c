//! Placement of the replicas of new partitions.
//!
//! | File | Responsibility |
//! |---|---|
//! | `balance` | reassignments that even out racks, topics, replicas and bytes, or that empty a broker |
//! | `leaders` | changes of preferred leaders that even out the leaderships |
//! | `layout` | the working copy on which both are planned |
//! | `growth` | replicas for topics that were created before enough brokers had joined |

pub(crate) mod balance;
pub(crate) mod growth;
mod layout;
mod leaders;
mod racks;

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::BrokerId;
use tidelog_proto::text::Counted;

use super::{Assignment, MetadataState, Rack, Topic};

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
        self.loads_from(&self.totals.loads)
    }

    /// Like [`MetadataState::broker_loads`], but counts only these topics. Further partitions of a topic are placed by
    /// the loads of that topic.
    #[must_use]
    pub fn broker_loads_of<'a>(&self, topics: impl IntoIterator<Item = &'a Arc<Topic>>) -> Vec<BrokerLoad> {
        let mut counts: BTreeMap<BrokerId, (usize, usize)> = BTreeMap::new();
        for partition in topics.into_iter().flat_map(|topic| &topic.partitions) {
            for (position, replica) in partition.replicas.iter().enumerate() {
                let (replicas, leaders) = counts.entry(replica.broker()).or_default();
                *replicas += 1;
                *leaders += usize::from(position == 0);
            }
        }
        self.loads_from(&counts)
    }

    /// Returns the load of every registered broker, given the replicas and the preferred leaderships of each.
    fn loads_from(&self, counts: &BTreeMap<BrokerId, (usize, usize)>) -> Vec<BrokerLoad> {
        let load = |(broker_id, broker): (BrokerId, &super::Broker)| {
            let (replicas, leaders) = counts.get(&broker_id).copied().unwrap_or_default();
            BrokerLoad { broker_id, rack: broker.rack.clone(), replicas, leaders }
        };
        self.brokers().map(load).collect()
    }
}

/// Assigns brokers to the new partitions of one topic, with the preferred leader first. The result depends only on the
/// arguments.
///
/// In the order of importance:
/// 1. The replicas of a partition go to different brokers, on as many racks as possible.
/// 2. Each broker gets an equal share of the new leaderships and replicas. The rest goes to the least loaded brokers.
/// 3. Each broker shares partitions with as many others as possible, so that all of them take over if it fails.
///
/// # Errors
/// Fails if there are fewer brokers than replicas, or if the replication factor is 0.
pub fn place(
    brokers: &[BrokerLoad],
    partition_count: u32,
    replication_factor: u32,
) -> Result<Vec<Assignment>, PlacementError> {
    let replicas = replication_factor as usize;
    let count = brokers.len();
    if replicas == 0 || replicas > count {
        return Err(PlacementError { replication_factor, brokers: count });
    }
    let mut turns: Vec<usize> = (0..count).collect();
    sort_positions(&mut turns, |at| (brokers[at].leaders, brokers[at].replicas));
    let leaders: Vec<usize> = turns.into_iter().cycle().take(partition_count as usize).collect();
    // The seed differs from topic to topic, so that small topics do not all get the same sets of brokers.
    let seed = brokers.iter().map(|load| load.replicas).sum();
    let mut shares = Share::of_all(brokers, &leaders, replicas, seed);
    // For each pair of brokers, the number of new partitions that both hold.
    let mut shared = vec![0_usize; count * count];
    let mut assignments = Vec::with_capacity(leaders.len());
    for (partition, leader) in leaders.into_iter().enumerate() {
        shares[leader].leaders -= 1;
        let mut chosen = vec![leader];
        while chosen.len() < replicas {
            let best = (0..count).filter(|at| !chosen.contains(at)).min_by_key(|&at| {
                let together: usize = chosen.iter().map(|other| shared[other * count + at]).sum();
                let chance = scatter([seed, partition, at]);
                (rack_mates(brokers, &chosen, at), shares[at].urgency(), together, brokers[at].replicas, chance)
            });
            let Some(best) = best else { break };
            shares[best].followers -= 1;
            for other in &chosen {
                shared[other * count + best] += 1;
                shared[best * count + other] += 1;
            }
            chosen.push(best);
        }
        sort_positions(&mut chosen, |at| (at + count - leader) % count);
        assignments.push(Assignment { brokers: chosen.into_iter().map(|at| brokers[at].broker_id).collect() });
    }
    Ok(assignments)
}

/// Sorts the positions of brokers by a key, and keeps the order of equal ones. All callers share the code of one sort.
fn sort_positions<K: Ord>(positions: &mut [usize], key: impl Fn(usize) -> K) {
    fn sort(positions: &mut [usize], compare: &dyn Fn(usize, usize) -> Ordering) {
        positions.sort_by(|left, right| compare(*left, *right));
    }
    sort(positions, &|left, right| key(left).cmp(&key(right)));
}

/// What a broker has yet to get of the new partitions.
#[derive(Clone, Copy, Debug, Default)]
struct Share {
    leaders: isize,
    /// Negative if the racks have forced more than its share on the broker.
    followers: isize,
}

impl Share {
    /// Divides the replicas among the brokers. `leaders` has the position of each new partition's leader.
    fn of_all(brokers: &[BrokerLoad], leaders: &[usize], replicas: usize, seed: usize) -> Vec<Self> {
        let total = leaders.len() * replicas;
        let each = (total / brokers.len()).cast_signed();
        let rest = total % brokers.len();
        let mut shares = vec![Self { leaders: 0, followers: each }; brokers.len()];
        for leader in leaders {
            shares[*leader].leaders += 1;
            shares[*leader].followers -= 1;
        }
        let mut order: Vec<usize> = (0..brokers.len()).collect();
        sort_positions(&mut order, |at| (shares[at].followers >= 0, brokers[at].replicas, scatter([seed, at])));
        order.into_iter().take(rest).for_each(|at| shares[at].followers += 1);
        shares
    }

    /// Returns a key that is lowest for the broker that needs the next follower most. A broker that has yet to lead
    /// many partitions has fewer chances to follow.
    const fn urgency(self) -> Reverse<isize> {
        Reverse(if self.followers > 0 { self.followers + self.leaders } else { self.followers })
    }
}

/// Returns a number that looks random, but depends only on `numbers`. It breaks ties without favouring neighbours.
fn scatter<const N: usize>(numbers: [usize; N]) -> u64 {
    numbers.into_iter().fold(0, |mixed: u64, number| {
        // The multiplier is 2^64 divided by the golden ratio.
        let mixed = (mixed ^ number as u64).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed ^ mixed >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_right(29)
    })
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
    use std::collections::BTreeSet;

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
    fn empty_broker_gets_its_share_of_a_new_topic_and_the_rest() {
        let brokers = [BrokerLoad { replicas: 6, leaders: 6, ..empty(1, None) }, empty(2, None)];
        assert_eq!(numbers(&place(&brokers, 5, 1).unwrap()), [[2], [1], [2], [1], [2]]);
    }

    /// Regression: followers were the leader's neighbours, so four brokers took over all the load of a failed one.
    #[test]
    fn every_broker_shares_partitions_with_all_others() {
        for (topics, partitions) in [(1, 210), (35, 12), (600, 1)] {
            let (mut loads, mut shared) = ((0..15).map(|id| empty(id, None)).collect::<Vec<_>>(), [[0; 15]; 15]);
            for _ in 0..topics {
                let assignments = place(&loads, partitions, 3).unwrap();
                loads = loads_after(&loads, &assignments);
                for brokers in numbers(&assignments) {
                    for (one, other) in brokers.iter().flat_map(|one| brokers.iter().map(move |other| (one, other))) {
                        shared[*one as usize][*other as usize] += u32::from(one != other);
                    }
                }
            }
            let mean = topics * partitions * 6 / (15 * 14);
            for (broker, counts) in shared.iter().enumerate() {
                let is_fair = |(other, count): (usize, &u32)| other == broker || (1..=2 * mean).contains(count);
                assert!(counts.iter().enumerate().all(is_fair), "{topics} topics, broker {broker}: {counts:?}");
            }
            assert!(spread(loads.iter().map(|load| load.replicas)) <= 3, "{topics} topics: {loads:?}");
        }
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
            // Replica counts may differ by two, not just one. The broker that lacks a replica of its share may be
            // the leader of the last partition.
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
