//! Chooses the stored queues or exchanges that a background task looks at, so that idle ones cost it nothing.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_raft::metadata::MetadataState;
use tokio::time::Instant;

use crate::topology::Topology;
use crate::topology::entry::{Declared, Id, Kind};

/// The unchanged entries that each round includes in turn. This finds the rare work that no change announces.
const PATROL: usize = 16;

/// Bounds how long the agenda remembers an entry that is removed.
const WAIT_MAX: Duration = Duration::from_secs(3600);

const MARKS: [Kind; 8] = [
    Kind::Binding,
    Kind::Created,
    Kind::Deleting,
    Kind::Used,
    Kind::Attached,
    Kind::Governed,
    Kind::LetterTopic,
    Kind::Route,
];

/// What a task has seen. The first round has all entries.
pub(in crate::hub) struct Agenda {
    kind: Kind,
    /// The offset in `__amqp` after the last entry that was seen.
    next_offset: u64,
    patrol_offset: u64,
    policies_version: u64,
    /// `None` before the first round.
    metadata: Option<MetadataState>,
    /// The entries that the task has asked for, by ID and by time.
    due: HashMap<Id, Instant>,
    by_time: BTreeSet<(Instant, Id)>,
}

impl Agenda {
    pub(in crate::hub) fn new(kind: Kind) -> Self {
        Self {
            kind,
            next_offset: 0,
            patrol_offset: 0,
            policies_version: 0,
            metadata: None,
            due: HashMap::new(),
            by_time: BTreeSet::new(),
        }
    }

    /// Includes an entry in the first round after a wait. Replaces an earlier request.
    pub(in crate::hub) fn revisit(&mut self, id: Id, wait: Duration) {
        let at = Instant::now() + wait.min(WAIT_MAX);
        if let Some(earlier) = self.due.insert(id, at) {
            self.by_time.remove(&(earlier, id));
        }
        self.by_time.insert((at, id));
    }

    /// Returns the entries that are new or due, or whose marks, bindings, policies or storage have changed.
    pub(in crate::hub) fn round(&mut self, topology: &Topology, metadata: MetadataState) -> Vec<Arc<Declared>> {
        let mut ids = self.changed_storage(topology, &metadata);
        self.metadata = Some(metadata);
        let from = if self.policies_version == topology.policies_version { self.next_offset } else { 0 };
        self.policies_version = topology.policies_version;
        for entry in MARKS.into_iter().chain([self.kind]).flat_map(|kind| topology.since(kind, from)) {
            ids.insert(if entry.kind() == self.kind { entry.id } else { entry.target });
            self.next_offset = self.next_offset.max(entry.offset + 1);
        }
        let now = Instant::now();
        while let Some(&(_, id)) = self.by_time.first().filter(|(at, _)| *at <= now) {
            self.by_time.pop_first();
            self.due.remove(&id);
            ids.insert(id);
        }
        let mut patrolled = topology.since(self.kind, self.patrol_offset);
        ids.extend(patrolled.by_ref().take(PATROL).map(|entry| entry.id));
        self.patrol_offset = patrolled.next().map_or(0, |entry| entry.offset);

        let entries = ids.into_iter().filter_map(|id| topology.get(id));
        let mut entries: Vec<_> = entries.filter(|it| it.kind() == self.kind && !it.exclusive).cloned().collect();
        // Of two entries with one name, the first decides what becomes of the second.
        entries.sort_unstable_by_key(|entry| entry.offset);
        entries
    }

    fn changed_storage(&self, topology: &Topology, now: &MetadataState) -> BTreeSet<Id> {
        let Some(before) = self.metadata.as_ref().filter(|it| it.metadata_version() != now.metadata_version()) else {
            return BTreeSet::new();
        };
        let queues = now.changed_queues(before).filter_map(|(old, new)| Some(new.or(old)?.name.as_str()));
        let topics = now.changed_topics(before).filter_map(|(old, new)| Some(new.or(old)?.name.as_str()));
        let names = queues.chain(topics).map(|name| name.strip_suffix(DLQ_SUFFIX).unwrap_or(name));
        names.filter_map(|name| topology.holder(Kind::Queue, name)).map(|queue| queue.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::topology::entry::{Change, key_of};

    fn apply(topology: &mut Topology, offset: u64, (id, entry): Change) {
        topology.apply(offset, Some(key_of(id).as_bytes()), entry.map(|it| it.encode_to_vec()).as_deref());
    }

    #[test]
    fn a_round_has_the_changed_and_due_queues_and_a_fixed_number_of_idle_ones() {
        let mut topology = Topology::default();
        for number in 1..=1000 {
            apply(&mut topology, number, (number << 8, Some(Kind::Queue.named("/", &number.to_string()))));
        }
        let mut agenda = Agenda::new(Kind::Queue);
        assert_eq!(agenda.round(&topology, MetadataState::new()).len(), 1000);
        apply(&mut topology, 1001, Kind::Used.on(700 << 8));
        agenda.revisit(800 << 8, Duration::ZERO);
        agenda.revisit(900 << 8, WAIT_MAX);
        let round = agenda.round(&topology, MetadataState::new());
        assert_eq!(round[PATROL..].iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["700", "800"]);
        assert_eq!(agenda.round(&topology, MetadataState::new()).len(), PATROL);
    }
}
