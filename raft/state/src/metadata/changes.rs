//! What a change of the metadata has touched, and the totals that follow from it. Their cost depends on the changed
//! topics and not on all topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_proto::ids::{BrokerId, TopicId};

use super::shared_map::SharedMap;
use super::{MetadataState, Queue, Topic};

/// A topic or a queue before and after a change. `None` where it does not exist.
type Changed<'a, T> = (Option<&'a Arc<T>>, Option<&'a Arc<T>>);

type Topics = SharedMap<TopicId, Arc<Topic>>;

/// Facts that follow from the topics. They are not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    /// The assigned replicas and the preferred leaderships of each broker that has replicas.
    pub(super) loads: BTreeMap<BrokerId, (usize, usize)>,
    /// See [`MetadataState::unsettled_topics`].
    unsettled: SharedMap<TopicId, ()>,
    /// The number of partitions that are being reassigned.
    moves: usize,
}

impl MetadataState {
    /// Lists the topics that were created, changed or deleted since `earlier`, each as it was then and as it is now.
    /// After a snapshot was installed, that may include topics without a change.
    pub fn changed_topics<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Changed<'a, Topic>> {
        changed(&earlier.topics, &self.topics)
    }

    /// Lists the changed queues like [`MetadataState::changed_topics`]. A queue that was deleted and created again is
    /// listed once, with two different numbers.
    pub fn changed_queues<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Changed<'a, Queue>> {
        changed(&earlier.queues, &self.queues)
    }

    /// Lists the topics that have a partition being reassigned or wait for more replicas, ordered by ID.
    pub fn unsettled_topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.totals.unsettled.iter().filter_map(|(topic_id, ())| self.topic(*topic_id))
    }

    /// Checks whether any partition is being reassigned.
    #[must_use]
    pub fn has_moves(&self) -> bool {
        self.totals.moves > 0
    }

    /// Updates the totals, which were right for the topics in `before`.
    pub(super) fn update_totals(&mut self, before: &Topics) {
        for (old, new) in changed(before, &self.topics) {
            let totals = Arc::make_mut(&mut self.totals);
            if let Some(old) = old {
                totals.count(old, |total, amount| total - amount);
                totals.unsettled.remove(&old.id);
            }
            if let Some(new) = new {
                totals.count(new, |total, amount| total + amount);
                if new.replicas_wanted.is_some() || new.partitions.iter().any(|partition| partition.is_moving) {
                    totals.unsettled.insert(new.id, ());
                }
            }
        }
    }
}

impl Totals {
    /// Adds the replicas and moves of a topic, or subtracts them.
    fn count(&mut self, topic: &Topic, combine: fn(usize, usize) -> usize) {
        self.moves = combine(self.moves, topic.partitions.iter().filter(|partition| partition.is_moving).count());
        for (position, replica) in topic.partitions.iter().flat_map(|partition| partition.replicas.iter().enumerate()) {
            let load = self.loads.entry(replica.broker()).or_default();
            *load = (combine(load.0, 1), combine(load.1, usize::from(position == 0)));
            if load.0 == 0 {
                self.loads.remove(&replica.broker());
            }
        }
    }
}

fn changed<'a, K: Ord + Clone, T>(
    before: &'a SharedMap<K, Arc<T>>,
    after: &'a SharedMap<K, Arc<T>>,
) -> impl Iterator<Item = Changed<'a, T>> {
    let gone = before.unshared(after).filter(|(id, _)| !after.contains_key(id)).map(|(_, old)| (Some(old), None));
    let there = after.unshared(before).filter_map(|(id, new)| match before.get(id) {
        Some(old) if Arc::ptr_eq(old, new) => None,
        old => Some((old, Some(new))),
    });
    gone.chain(there)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::collections::BTreeSet;

    use super::*;
    use crate::metadata::apply::test_commands::{Cluster, assign, create, delete, moved, topic_id};

    #[test]
    fn change_touches_only_its_topic_and_keeps_the_totals_right() {
        let mut cluster = Cluster::of(3);
        (1..=1000).for_each(|number| cluster.apply_unchecked(&create(number, &format!("t{number}"), &[&[1, 2]])));
        let loads = |state: &MetadataState| {
            state.broker_loads().iter().map(|load| (load.replicas, load.leaders)).collect::<Vec<_>>()
        };
        let unsettled = |state: &MetadataState| state.unsettled_topics().map(|topic| topic.id).collect::<Vec<_>>();
        let earlier = cluster.state.clone();
        for command in [delete(5), assign(700, 0, &[3, 2]), create(1001, "new", &[&[3]])] {
            cluster.apply_unchecked(&command);
        }
        let id = |topic: Option<&Arc<Topic>>| topic.map(|topic| topic.id);
        let found: BTreeSet<_> = cluster.state.changed_topics(&earlier).map(|(old, new)| (id(old), id(new))).collect();
        let [gone, altered, new] = [5, 700, 1001].map(|number| Some(topic_id(number)));
        assert_eq!(found, BTreeSet::from([(gone, None), (altered, altered), (None, new)]));
        assert!(cluster.state.topics.unshared(&earlier.topics).count() < 400, "most of the map is shared");
        assert_eq!(loads(&cluster.state), [(998, 998), (999, 0), (2, 2)]);
        assert_eq!(unsettled(&cluster.state), [topic_id(700)]);

        cluster.apply_unchecked(&moved(700, 0, &cluster.partition(700).replicas));
        assert_eq!(unsettled(&cluster.state), []);
        assert_eq!(MetadataState::decode(cluster.state.encode()).unwrap(), cluster.state);
    }
}
