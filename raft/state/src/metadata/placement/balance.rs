//! Plans reassignments that balance the brokers, or that move all replicas off one broker.
//!
//! A plan pursues its goals in order, and no step harms an earlier goal. So planning ends, and a second plan is empty.

use std::collections::BTreeSet;

use tidelog_log::LogIdentity;
use tidelog_proto::ids::BrokerId;

use super::layout::{Layout, Scope};
use super::sort_positions;
use crate::metadata::{Assignment, MetadataState, PlacementError};

/// A reassignment: a partition and its new brokers.
pub type Move = (LogIdentity, Assignment);

/// A move takes the best of this many replicas, so that its cost does not grow with the number of partitions.
const CANDIDATES_MAX: usize = 64;

/// Brokers count as equally full if their bytes differ by at most the average divided by this.
const TOLERANCE_DIVISOR: u64 = 10;

/// A smaller difference in bytes is never worth a move.
const TOLERANCE_BYTES_MIN: u64 = 1024 * 1024;

impl MetadataState {
    /// Returns the reassignments that remove all replicas from a broker. Each replica goes to a rack with the fewest
    /// replicas of its partition, and there to the broker with the fewest replicas of its topic, then of all topics.
    ///
    /// # Errors
    /// Fails if a partition has as many replicas as there are brokers.
    pub fn vacate(&self, broker_id: BrokerId) -> Result<Vec<Move>, PlacementError> {
        self.vacate_avoiding(broker_id, &[])
    }

    /// Like [`MetadataState::vacate`], but moves no replica to the brokers in `avoided`.
    ///
    /// # Errors
    /// Fails if no other broker can take a replica.
    pub fn vacate_avoiding(&self, broker_id: BrokerId, avoided: &[BrokerId]) -> Result<Vec<Move>, PlacementError> {
        // A removal asks again and again while the replicas move, so answer that case cheaply.
        let mut assigned = self.topics().flat_map(|topic| &topic.partitions).flat_map(|partition| &partition.replicas);
        let leaving = self.brokers().position(|(id, _)| id == broker_id);
        let Some(leaving) = leaving.filter(|_| assigned.any(|replica| replica.broker() == broker_id)) else {
            return Ok(Vec::new());
        };
        let mut layout = Layout::new(self, |_| 0);
        let is_avoided: Vec<bool> = self.brokers().map(|(id, _)| avoided.contains(&id)).collect();
        for partition in layout.held(leaving, Scope::All).collect::<Vec<_>>() {
            let replication_factor = u32::try_from(layout.brokers_of(partition).len()).unwrap_or(u32::MAX);
            let too_few = PlacementError { replication_factor, brokers: layout.broker_count() - 1 };
            let to = layout.best_home(partition, leaving, |to| !is_avoided[to]).ok_or(too_few)?;
            layout.shift(partition, leaving, to);
        }
        Ok(layout.moves())
    }

    /// Like [`MetadataState::spread_by_size`], if the sizes are unknown.
    #[must_use]
    pub fn spread(&self) -> Vec<Move> {
        self.spread_by_size(|_| 0)
    }

    /// Returns reassignments that balance the brokers. `bytes` returns the size of one replica of a partition.
    ///
    /// The goals, in the order of importance:
    /// 1. The replicas of each partition are on as many racks as possible.
    /// 2. Any two brokers have the same number of replicas of each topic, give or take one.
    /// 3. The same holds for the replicas of all topics together.
    /// 4. The bytes of any two brokers differ by at most a tenth of the average, if exchanges of replicas achieve that.
    /// 5. The preferred leaders are as even as the replicas, for each topic and for all together.
    #[must_use]
    pub fn spread_by_size(&self, bytes: impl Fn(LogIdentity) -> u64) -> Vec<Move> {
        let mut layout = Layout::new(self, bytes);
        (0..layout.partition_count()).for_each(|partition| layout.spread_over_racks(partition));
        // A move for one goal can allow a move for another that the racks had prevented.
        while layout.scopes().fold(false, |has_moved, scope| layout.level_replicas(scope) | has_moved)
            || layout.level_bytes()
        {}
        while layout.scopes().fold(false, |has_moved, scope| layout.level_leaders(scope) | has_moved) {}
        layout.moves()
    }
}

impl Layout {
    /// Returns the best broker to take over the replica on `from`; `None` if all allowed brokers have one.
    fn best_home(&self, partition: usize, from: usize, is_allowed: impl Fn(usize) -> bool) -> Option<usize> {
        let topic = self.topic_of(partition);
        let free = (0..self.broker_count()).filter(|to| is_allowed(*to) && !self.brokers_of(partition).contains(to));
        free.min_by_key(|&to| (self.rack_mates(partition, from, to), self.load(to, topic)))
    }

    /// Moves replicas out of racks that have more of them than necessary.
    fn spread_over_racks(&mut self, partition: usize) {
        loop {
            let crowding = |from: usize| self.rack_mates(partition, from, from);
            let crowded = self.brokers_of(partition).iter().copied().filter(|from| crowding(*from) > 0);
            let from = crowded.max_by_key(|&from| (crowding(from), self.load(from, self.topic_of(partition))));
            let Some((from, to)) = from.and_then(|from| Some((from, self.best_home(partition, from, |_| true)?)))
            else {
                return;
            };
            if self.rack_mates(partition, from, to) >= crowding(from) {
                return;
            }
            self.shift(partition, from, to);
        }
    }

    /// Evens out the number of replicas in `scope`. Returns whether any replica has moved.
    fn level_replicas(&mut self, scope: Scope) -> bool {
        self.level(
            scope,
            1,
            |layout, broker| layout.load(broker, scope),
            |layout, from, to| {
                let movable =
                    layout.movable(from, to, scope).filter(|partition| layout.evens_topic(*partition, from, to));
                // A leadership that moves with its replica needs no reassignment of its own.
                let fits = |partition: usize| {
                    (layout.brokers_of(partition)[0] == from) == layout.should_lead_instead(partition, from, to)
                };
                let best = movable.take(CANDIDATES_MAX).min_by_key(|partition| !fits(*partition));
                best.map(|partition| layout.shift(partition, from, to)).is_some()
            },
        )
    }

    /// Evens out the bytes by exchanging large replicas for small ones. Returns whether any replica has moved.
    fn level_bytes(&mut self) -> bool {
        let total = (0..self.broker_count()).map(|broker| self.broker_bytes(broker)).fold(0, u64::saturating_add);
        let average = total.checked_div(self.broker_count() as u64).unwrap_or(0);
        let tolerance = (average / TOLERANCE_DIVISOR).max(TOLERANCE_BYTES_MIN);
        self.level(
            Scope::All,
            tolerance,
            |layout, broker| (layout.broker_bytes(broker), ()),
            |layout, from, to| {
                let Some((large, small)) = layout.best_exchange(from, to) else { return false };
                layout.shift(large, from, to);
                layout.shift(small, to, from);
                true
            },
        )
    }

    /// Calls `improve` for the most loaded broker and the least loaded one, or else the next ones, until it finds no
    /// improvement or the loads differ by at most `tolerance`. Returns whether it found any. `load` also returns a key
    /// that breaks ties.
    fn level<T: Ord>(
        &mut self,
        scope: Scope,
        tolerance: u64,
        load: impl Fn(&Self, usize) -> (u64, T),
        improve: impl Fn(&mut Self, usize, usize) -> bool,
    ) -> bool {
        let mut givers: Vec<usize> = (0..self.broker_count()).collect();
        let mut has_moved = false;
        while let Some(from) = givers.iter().copied().max_by_key(|from| load(self, *from)) {
            let most = load(self, from).0.saturating_sub(tolerance);
            let loads: Vec<_> = (0..self.broker_count()).map(|broker| load(self, broker)).collect();
            let mut takers: Vec<usize> = (0..loads.len()).filter(|to| loads[*to].0 < most).collect();
            if takers.is_empty() {
                break;
            }
            sort_positions(&mut takers, |to| &loads[to]);
            // A rack that may take none of the replicas is tried once, not once for each of its brokers.
            let mut closed = BTreeSet::new();
            let is_improved = takers.into_iter().any(|to| {
                if !closed.contains(&self.rack(to)) && !self.held(from, scope).any(|it| self.keeps_racks(it, from, to))
                {
                    closed.insert(self.rack(to));
                }
                !closed.contains(&self.rack(to)) && improve(self, from, to)
            });
            has_moved |= is_improved;
            givers.retain(|giver| is_improved || *giver != from);
        }
        has_moved
    }

    /// Returns a partition on `from` and a smaller one on `to` whose exchange brings the two brokers closest together.
    /// The exchange keeps each topic as even as it is.
    fn best_exchange(&self, from: usize, to: usize) -> Option<(usize, usize)> {
        let gap = self.broker_bytes(from) - self.broker_bytes(to);
        // A replica can be exchanged within its topic; and with any other, if both leave the fuller side of theirs.
        let classes = |partition: usize, from: usize, to: usize| {
            std::iter::once(self.topic_of(partition)).chain(self.evens_topic(partition, from, to).then_some(Scope::All))
        };
        let offers = self.movable(to, from, Scope::All);
        let offers: BTreeSet<(Scope, u64, usize)> =
            offers.flat_map(|it| classes(it, to, from).map(move |class| (class, self.bytes(it), it))).collect();
        let wishes =
            self.movable(from, to, Scope::All).flat_map(|it| classes(it, from, to).map(move |class| (it, class)));
        let exchanges = wishes.flat_map(|(large, class)| {
            let ideal = (class, self.bytes(large).saturating_sub(gap / 2), 0);
            let nearest = [offers.range(..ideal).next_back(), offers.range(ideal..).next()].into_iter().flatten();
            nearest.filter(move |offer| offer.0 == class).map(move |offer| (large, offer.2))
        });
        let gain = |(large, small): (usize, usize)| self.bytes(large).saturating_sub(self.bytes(small));
        // Skip exchanges that copy much to gain little, and those that mostly reverse the difference.
        let worthwhile = exchanges.filter(|it| gain(*it) > self.bytes(it.0) / 4 && gain(*it) <= gap / 4 * 3);
        worthwhile.min_by_key(|it| (gain(*it).abs_diff(gap / 2), self.bytes(it.0), *it))
    }

    /// Lists the partitions in `scope` whose replica may move from one broker to the other.
    fn movable(&self, from: usize, to: usize, scope: Scope) -> impl Iterator<Item = usize> {
        self.held(from, scope).filter(move |it| !self.brokers_of(*it).contains(&to) && self.keeps_racks(*it, from, to))
    }

    /// Checks whether a move leaves the partition on at least as many racks.
    fn keeps_racks(&self, partition: usize, from: usize, to: usize) -> bool {
        self.rack_mates(partition, from, to) <= self.rack_mates(partition, from, from)
    }

    /// Checks whether a move leaves the partition's topic at least as even as it is.
    fn evens_topic(&self, partition: usize, from: usize, to: usize) -> bool {
        let topic = self.topic_of(partition);
        self.counts(from, topic).replicas > self.counts(to, topic).replicas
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
    use crate::metadata::{BrokerLoad, MetadataCommand, RegisterBroker};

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

    fn add_topic(cluster: &mut Cluster, number: u32, partitions: u32, replicas: u32) {
        let mut command = test_commands::topic(number, &format!("t{number}"), &[]);
        command.assignments = place(&cluster.state.broker_loads(), partitions, replicas).unwrap();
        cluster.apply(&MetadataCommand::CreateTopic(command)).unwrap();
    }

    /// Returns by how much the replicas and the leaderships of the brokers differ.
    fn gaps(loads: &[BrokerLoad]) -> (usize, usize) {
        let gap =
            |of: fn(&BrokerLoad) -> usize| loads.iter().map(of).max().unwrap() - loads.iter().map(of).min().unwrap();
        (gap(|load| load.replicas), gap(|load| load.leaders))
    }

    /// Regression: a new broker got its whole share from the topics that came first by name.
    #[test]
    fn spreading_gives_a_new_broker_its_share_of_each_topic() {
        let mut cluster = placed(3, false, 12, 3);
        (2..=4).for_each(|number| add_topic(&mut cluster, number, 12, 3));
        join(&mut cluster, 4, false);
        let moves = cluster.state.spread();
        cluster.reassign(&moves);
        for topic in cluster.state.topics() {
            assert_eq!(gaps(&cluster.state.broker_loads_of([topic])), (0, 0), "{}", topic.name);
            let mut copied = topic.partitions.iter().flat_map(|partition| &partition.joining);
            assert!(copied.all(|replica| replica.broker().get() == 4), "only the new broker copies records");
        }
    }

    #[test]
    fn spreading_evens_out_the_bytes_of_topics_with_one_partition() {
        let mut cluster = placed(2, false, 1, 1);
        (2..=24).for_each(|number| add_topic(&mut cluster, number, 1, 1));
        // All six large topics are on the first broker.
        let large: Vec<_> = cluster.state.replicas_on(BrokerId::new(1)).map(|(log, _)| log).take(6).collect();
        let bytes = |log| if large.contains(&log) { 1 << 30 } else { 1 << 10 };
        join(&mut cluster, 3, false);
        let moves = cluster.state.spread_by_size(bytes);
        cluster.reassign(&moves);
        let mut counts = [0; 3];
        for log in &large {
            counts[cluster.state.topic(log.topic_id).unwrap().partitions[0].replicas[0].broker().get() as usize - 1] +=
                1;
        }
        assert_eq!((counts, gaps(&cluster.state.broker_loads())), ([2, 2, 2], (0, 0)));
    }

    /// Regression: a topic that got its replicas while the brokers of only one rack had joined stayed in that rack.
    #[test]
    fn spreading_moves_replicas_out_of_a_crowded_rack() {
        let mut cluster = Cluster::of(0);
        (1..=4).for_each(|number| join(&mut cluster, number, true));
        cluster.apply(&create(1, "a", &[&[2, 4], &[1, 3]])).unwrap();
        let moves = cluster.state.spread();
        cluster.reassign(&moves);
        for partition in &cluster.state.topic(topic_id(1)).unwrap().partitions {
            assert_eq!(partition.replicas.iter().filter(|replica| replica.broker().get() % 2 == 0).count(), 1);
        }
    }

    #[test]
    fn vacating_gives_each_topic_to_all_other_brokers() {
        let mut cluster = placed(5, false, 20, 1);
        (2..=4).for_each(|number| add_topic(&mut cluster, number, 20, 1));
        let moves = cluster.state.vacate(BrokerId::new(5)).unwrap();
        cluster.reassign(&moves);
        for topic in cluster.state.topics() {
            assert_eq!(gaps(&cluster.state.broker_loads_of([topic])[..4]), (0, 0), "{}", topic.name);
        }
    }

    proptest! {
        #[test]
        fn reassignments_balance_brokers_or_vacate_one(
            (brokers, more, has_racks) in (2..7_u32, 0..3_u32, any::<bool>()),
            (partitions, replicas, leaving) in (1..30_u32, 1..4_u32, 1..9_u32),
            others in prop::collection::vec((1..12_u32, 1..4_u32), 0..5),
            sizes in prop::collection::vec(0..1_u64 << 30, 7),
        ) {
            let mut cluster = placed(brokers, has_racks, partitions, replicas.min(brokers));
            for (number, (partitions, replicas)) in (2..).zip(others) {
                add_topic(&mut cluster, number, partitions, replicas.min(brokers));
            }
            (brokers + 1..=brokers + more).for_each(|number| join(&mut cluster, number, has_racks));
            let number = |log: LogIdentity| usize::from(log.topic_id.as_bytes()[15]) + log.partition.get() as usize;
            let bytes = |log| sizes[number(log) % sizes.len()];
            let moves = cluster.state.spread_by_size(bytes);
            cluster.reassign(&moves);
            if !has_racks {
                let loads = cluster.state.broker_loads();
                prop_assert!(gaps(&loads).0 <= 1, "{:?}", loads);
                for loads in cluster.state.topics().map(|topic| cluster.state.broker_loads_of([topic])) {
                    prop_assert!(gaps(&loads).0 <= 1 && gaps(&loads).1 <= 1, "{:?}", loads);
                }
            }
            prop_assert_eq!(cluster.state.spread_by_size(bytes), Vec::new(), "the loads are balanced");
            let leaving = BrokerId::new(leaving.min(brokers + more));
            if let Ok(moves) = cluster.state.vacate(leaving) {
                cluster.reassign(&moves);
                let held = &cluster.state.topic(topic_id(1)).unwrap().partitions;
                prop_assert!(held.iter().all(|held| held.replicas.iter().all(|replica| replica.broker() != leaving)));
            }
        }
    }
}
