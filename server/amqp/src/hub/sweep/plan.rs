//! Decides what the sweep removes, and when a queue has expired. Does no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::Queue;
use tokio::time::Instant;

use crate::hub::storage::Phase;
use crate::topology::Topology;
use crate::topology::arguments::Options;
use crate::topology::entry::{Declared, Kind};

/// A broker that is offline for this long loses its consumers and exclusive queues. After a crash, their
/// unacknowledged messages are back by then, so the next single active consumer gets them first. A broker that hangs
/// keeps them longer.
const OFFLINE: Duration = Duration::from_secs(10);

/// An unfinished creation waits this long for the next declaration.
const CREATION: Duration = Duration::from_secs(24 * 60 * 60);

/// After this time, the broker that was counting a queue for its deletion has given up or is lost.
const CLOSING: Duration = Duration::from_secs(60);

/// Returns the latest time since which the cluster has run for a duration; `None` unless a majority confirms the time.
pub(super) type RanSince<'a> = &'a dyn Fn(Duration) -> Option<i64>;

/// The time for which this broker has led `__amqp` without a gap, and so would have seen every use of a queue.
#[derive(Clone, Copy)]
pub(in crate::hub) struct Watched {
    since: Instant,
    until: Instant,
}

/// What this broker has seen of the cluster in its rounds.
pub(super) struct Observations {
    watched: Watched,
    is_leader: bool,
    last_up: BTreeMap<BrokerId, Instant>,
}

/// What one round sees.
pub(super) struct Round {
    pub(super) now: Instant,
    /// Whether this broker leads `__amqp`, and has caught up with it.
    pub(super) is_leader: bool,
    pub(super) are_queues_frozen: bool,
    /// Whether each broker is up.
    pub(super) brokers: BTreeMap<BrokerId, bool>,
}

/// What the leader does with an exchange, a stored queue or a mark `Closing`.
pub(super) enum Action {
    Keep,
    Remove,
    /// Removes a queue whose creation no declaration has completed.
    RemoveUnfinished,
    /// Removes an exchange with `auto-delete`, unless a new binding comes first.
    RemoveAbandoned,
    /// Ends a queue that another protocol has deleted.
    EndStale,
    /// Keeps a queue, and lets mirrors see whether it has bindings.
    ShowBindings(Arc<Queue>),
}

impl Observations {
    pub(super) const fn new(now: Instant) -> Self {
        Self { watched: Watched { since: now, until: now }, is_leader: false, last_up: BTreeMap::new() }
    }

    /// Adds a round. Returns the time that counts for the expiry of queues; `None` if this broker may end none now.
    pub(super) fn add(&mut self, round: Round) -> Option<Watched> {
        let Round { now, is_leader, are_queues_frozen, brokers } = round;
        // After a pause or an outage, this broker does not know who was away, and clients could use no queue.
        let has_watched = is_leader && now - self.watched.until < OFFLINE / 2;

        self.is_leader = is_leader;
        self.watched.until = now;
        // A frozen queue cannot be used, and cannot forward its messages before its end.
        if !has_watched || are_queues_frozen {
            self.watched.since = now;
        }

        let last_up = |id, is_up: bool| self.last_up.get(&id).copied().filter(|_| has_watched && !is_up).unwrap_or(now);
        self.last_up = brokers.into_iter().map(|(id, is_up)| (id, last_up(id, is_up))).collect();
        (is_leader && !are_queues_frozen).then_some(self.watched)
    }

    /// Starts the time of expiry again, because clients may have failed to record their uses as well.
    pub(super) const fn note_failure(&mut self, now: Instant) {
        self.watched.since = now;
    }

    /// Checks whether this broker may remove the entries of another. `is_up` decides for one that the metadata lacks.
    pub(super) fn is_lost(&self, id: BrokerId, is_up: impl FnOnce() -> bool) -> bool {
        self.is_leader && self.last_up.get(&id).map_or_else(|| !is_up(), |up| self.watched.until - *up >= OFFLINE)
    }
}

/// Decides about an entry. Only a queue has a `phase`.
pub(super) fn action(
    topology: &Topology,
    entry: &Declared,
    phase: Option<Phase>,
    now: Instant,
    ran_since: RanSince<'_>,
) -> Action {
    if entry.kind() == Kind::Closing {
        return if is_older(entry, CLOSING, now, ran_since) { Action::Remove } else { Action::Keep };
    }
    match phase {
        // The writer of an entry that has lost its name may have failed before it removed the entry.
        _ if topology.has_lost_name(entry.id) => Action::Remove,
        Some(Phase::Stale) => Action::EndStale,
        Some(Phase::Ready(native)) => Action::ShowBindings(native),
        Some(Phase::Creating) if is_older(entry, CREATION, now, ran_since) => Action::RemoveUnfinished,
        None if topology.is_abandoned(entry.id) => Action::RemoveAbandoned,
        _ => Action::Keep,
    }
}

/// Checks whether a stored queue was unused for its `x-expires`, while this broker has watched.
pub(super) fn has_expired(topology: &Topology, queue: &Declared, watched: Watched, ran_since: RanSince<'_>) -> bool {
    let Some(lifetime) = unused_lifetime(queue) else { return false };
    if topology.is_dormant(queue) {
        return true;
    }
    !topology.is_in_use(queue.id)
        && watched.until - watched.since > lifetime
        && watched.until - *queue.expires_since.lock() > lifetime
        && is_older(topology.last_use(queue), lifetime, watched.until, ran_since)
}

/// Returns how long a queue lasts at least; `None` if it ends only after a new mark or policy.
pub(super) fn time_to_end(topology: &Topology, queue: &Declared, watched: Watched, now: Instant) -> Option<Duration> {
    if queue.has_ended() || topology.is_dormant(queue) || topology.mark(queue.id, Kind::Attached).is_some() {
        return Some(Duration::ZERO);
    }
    let lifetime = unused_lifetime(queue)?;
    let unused_since = topology.last_use(queue).read_at.max(watched.since).max(*queue.expires_since.lock());
    Some(lifetime.saturating_sub(now - unused_since))
}

/// Checks whether a queue is meant to outlive its messages, and to pass them on as dead letters.
pub(super) fn is_delay_queue(options: &Options) -> bool {
    options.next_exchange.is_some() && options.ttl_ms.is_some_and(|ms| Some(ms) <= options.expires_ms)
}

/// Returns `x-expires` and a quarter, because a use in the first quarter is not recorded.
fn unused_lifetime(queue: &Declared) -> Option<Duration> {
    let ms = queue.options().expires_ms?.unsigned_abs();
    Some(Duration::from_millis(ms + ms / 4))
}

/// Checks the age by this broker's own watch and by the cluster's time, so that neither alone deletes anything.
fn is_older(entry: &Declared, age: Duration, at: Instant, ran_since: RanSince<'_>) -> bool {
    at.saturating_duration_since(entry.read_at) > age && ran_since(age).is_some_and(|since| entry.time_ms < since)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{table, topology_of};
    use crate::topology::entry::Entry;
    use crate::wire::table::Value;

    const OTHER: BrokerId = BrokerId::new(2);
    const QUEUE: u64 = 0x100;
    const SECOND: Duration = Duration::from_secs(1);
    const CONFIRMED: RanSince<'_> = &|_| Some(i64::MAX);
    const UNCONFIRMED: RanSince<'_> = &|_| None;

    /// Returns a round of the leader, in which the other broker is down.
    fn round(now: Instant) -> Round {
        Round { now, is_leader: true, are_queues_frozen: false, brokers: [(OTHER, false)].into() }
    }

    #[test]
    fn a_broker_is_lost_only_after_the_leader_has_watched_its_absence_without_a_gap() {
        let start = Instant::now();
        let mut observations = Observations::new(start);
        let mut is_lost_at = |second| {
            observations.add(round(start + SECOND * second));
            observations.is_lost(OTHER, || false)
        };

        assert_eq!([0, 4, 8, 10].map(&mut is_lost_at), [false, false, false, true]);
        assert_eq!([15, 19, 23, 25].map(&mut is_lost_at), [false, false, false, true]);

        observations.add(Round { is_leader: false, ..round(start + SECOND * 26) });
        assert!(!observations.is_lost(BrokerId::new(9), || false));
    }

    #[test]
    fn the_time_of_frozen_queues_does_not_count() {
        let start = Instant::now();
        let mut observations = Observations::new(start);

        assert!(observations.add(Round { are_queues_frozen: true, ..round(start + SECOND * 2) }).is_none());
        let watched = observations.add(round(start + SECOND * 3)).unwrap();
        assert_eq!(watched.until - watched.since, SECOND);
    }

    #[test]
    fn a_queue_expires_when_it_was_unused_for_a_watched_and_confirmed_time() {
        let arguments = table(&[("x-expires", Value(b'b', &[100]))]).bytes().to_vec();
        let declaration = (QUEUE, Some(Entry { arguments, ..Kind::Queue.named("/", "q") }));
        let unused = topology_of([declaration.clone()]);
        let consumed = topology_of([declaration, (0x200, Some(Entry { target: QUEUE, ..Kind::Consumer.entry() }))]);
        let queue = unused.get(QUEUE).unwrap();
        let since = Instant::now();
        let watched = |ms| Watched { since, until: since + Duration::from_millis(ms) };

        assert!(has_expired(&unused, queue, watched(126), CONFIRMED));
        assert!(!has_expired(&unused, queue, watched(125), CONFIRMED));
        assert!(!has_expired(&unused, queue, watched(126), UNCONFIRMED));
        assert!(!has_expired(&consumed, queue, watched(126), CONFIRMED));
        assert_eq!(time_to_end(&unused, queue, watched(25), watched(25).until), Some(Duration::from_millis(100)));
    }

    #[test]
    fn an_unfinished_queue_is_removed_after_a_day_and_the_second_of_a_name_at_once() {
        let topology = topology_of([QUEUE, 0x200].map(|id| (id, Some(Kind::Queue.named("/", "q")))));
        let now = Instant::now();
        let tomorrow = now + CREATION + SECOND;
        let decide =
            |id, phase, at, ran_since| action(&topology, topology.get(id).unwrap(), Some(phase), at, ran_since);

        assert!(matches!(decide(QUEUE, Phase::Creating, now, CONFIRMED), Action::Keep));
        assert!(matches!(decide(QUEUE, Phase::Creating, tomorrow, UNCONFIRMED), Action::Keep));
        assert!(matches!(decide(QUEUE, Phase::Unknown, tomorrow, CONFIRMED), Action::Keep));
        assert!(matches!(decide(QUEUE, Phase::Creating, tomorrow, CONFIRMED), Action::RemoveUnfinished));
        assert!(matches!(decide(QUEUE, Phase::Stale, now, CONFIRMED), Action::EndStale));
        assert!(matches!(decide(0x200, Phase::Creating, now, CONFIRMED), Action::Remove));
    }
}
