//! Evens out the preferred leaders by reordering the replicas of partitions, which copies no records.

use std::collections::{BTreeMap, VecDeque};

use super::layout::{Layout, Scope};

/// The brokers that a search has reached, each with the broker and the partition through which it was reached.
type Reached = BTreeMap<usize, Option<(usize, usize)>>;

impl Layout {
    /// Evens out the number of leaderships in `scope`. Returns whether any has moved.
    ///
    /// A broker with too many may share no partition with one that has too few. The leadership then passes along a
    /// chain of brokers, each of which gains one and loses one.
    pub(super) fn level_leaders(&mut self, scope: Scope) -> bool {
        let mut givers: Vec<usize> = (0..self.broker_count()).collect();
        let mut has_moved = false;
        loop {
            let leaders = |broker: usize| (self.counts(broker, scope).leaders, self.counts(broker, Scope::All).leaders);
            let fewest = (0..self.broker_count()).map(|broker| leaders(broker).0).min().unwrap_or(0);
            let from = givers.iter().copied().max_by_key(|from| leaders(*from));
            let Some(from) = from.filter(|from| leaders(*from).0 > fewest + 1) else { return has_moved };
            let (found, reached) = self.find_taker(from, scope, fewest);
            let Some(mut to) = found else {
                givers.retain(|giver| !reached.contains_key(giver));
                continue;
            };
            while let Some(&Some((giver, partition))) = reached.get(&to) {
                self.prefer(partition, to);
                to = giver;
            }
            has_moved = true;
        }
    }

    /// Checks whether the leaderships become more even if `to` leads a partition instead of `from`.
    pub(super) fn should_lead_instead(&self, partition: usize, from: usize, to: usize) -> bool {
        let gap = |scope| self.counts(from, scope).leaders.saturating_sub(self.counts(to, scope).leaders);
        let in_topic = gap(self.topic_of(partition));
        in_topic > 1 || (in_topic == 1 && gap(Scope::All) > 1)
    }

    /// Searches, breadth first, for a broker that leads at least two partitions fewer than `from`. No broker leads
    /// fewer than `fewest`.
    fn find_taker(&self, from: usize, scope: Scope, fewest: u32) -> (Option<usize>, Reached) {
        let leaders = |broker: usize, scope: Scope| self.counts(broker, scope).leaders;
        let mut reached = Reached::from_iter([(from, None)]);
        let mut queue = VecDeque::from([from]);
        while let Some(giver) = queue.pop_front() {
            for partition in self.held(giver, scope).filter(|partition| self.brokers_of(*partition)[0] == giver) {
                let topic = self.topic_of(partition);
                for &to in &self.brokers_of(partition)[1..] {
                    // Evening out all topics together must leave each of them as even as it is.
                    if reached.contains_key(&to) || (scope == Scope::All && leaders(giver, topic) <= leaders(to, topic))
                    {
                        continue;
                    }
                    reached.insert(to, Some((giver, partition)));
                    if leaders(to, scope) == fewest {
                        return (Some(to), reached);
                    }
                    queue.push_back(to);
                }
            }
            let best = queue.iter().copied().min_by_key(|to| leaders(*to, scope));
            if let Some(to) = best.filter(|to| leaders(*to, scope) + 1 < leaders(from, scope)) {
                return (Some(to), reached);
            }
        }
        (None, reached)
    }
}
