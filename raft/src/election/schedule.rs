//! Decides when each replica without a leader acts.
//!
//! A broker that loses many leaders at once cannot elect them all at once: requests would time out behind each other,
//! and their repetitions would add to the load. So attempts wait in one queue, and failed ones back off.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_log::LogIdentity;
use tidelog_state::metadata::METADATA_LOG;
use tokio::time::Instant;

use super::situation::{Need, Situation};

/// The maximum number of attempts in progress. Enough to share messages and syncs, and few enough that a broker with a
/// tenth of a processor finishes them before they time out.
const ATTEMPTS_MAX: usize = 64;

/// The back-off after the first failed attempt of the candidate with rank 0. Later ranks wait a multiple of it, so that
/// candidates that have split the vote move apart.
const BACK_OFF: Duration = Duration::from_millis(300);

/// How often the back-off doubles.
const DOUBLINGS_MAX: u32 = 3;

/// The replicas without a leader.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    unled: BTreeMap<LogIdentity, Unled>,
    /// The entries of `unled` that wait for their attempt.
    queue: BTreeSet<(Turn, LogIdentity)>,
    /// The groups with an attempt in progress.
    attempting: BTreeSet<LogIdentity>,
    /// The number of turns that were given out.
    turns: i64,
}

/// When an attempt is due, and its place among those that are due at the same time.
type Turn = (Instant, i64);

#[derive(Debug)]
struct Unled {
    situation: Situation,
    /// The place in the queue; `None` from the start of an attempt until the next one is planned.
    turn: Option<Turn>,
    /// The attempts since the replica lost its leader, or since a broker went down or came up.
    attempts: u32,
}

impl Schedule {
    /// Records the situation of a replica, or `None` if it needs nothing. The wait restarts if the situation is new.
    pub(super) fn plan(&mut self, group: LogIdentity, situation: Option<Situation>, now: Instant) {
        if self.unled.get(&group).is_some_and(|unled| unled.turn.is_some() && Some(unled.situation) == situation) {
            return;
        }
        let before = self.unled.remove(&group);
        if let Some(turn) = before.as_ref().and_then(|before| before.turn) {
            self.queue.remove(&(turn, group));
        }
        let Some(situation) = situation else { return };
        // A leader that has just appeared is contacted without the back-off of the elections before it.
        let is_new_leader =
            |before: &Unled| matches!(situation.need, Need::Contact(_)) && before.situation != situation;
        let attempts = before.filter(|before| !is_new_leader(before)).map_or(0, |before| before.attempts);
        let turn = (!self.attempting.contains(&group)).then(|| self.turn(situation, attempts, now));
        self.queue.extend(turn.map(|turn| (turn, group)));
        self.unled.insert(group, Unled { situation, turn, attempts });
    }

    fn turn(&mut self, situation: Situation, attempts: u32, now: Instant) -> Turn {
        let factor = attempts.checked_sub(1).map_or(0, |doublings| 1 << doublings.min(DOUBLINGS_MAX));
        self.turns += 1;
        // Second candidates work through the groups backwards. Otherwise a broker that has finished its own share would
        // always start on the very groups that the first candidates are electing.
        let place = if situation.rank.is_multiple_of(2) { self.turns } else { -self.turns };
        (now + situation.wait + BACK_OFF * factor * (situation.rank + 1), place)
    }

    /// Starts an attempt that is due, if there is room for one. The metadata group never waits behind partitions.
    pub(super) fn start_next(&mut self, now: Instant) -> Option<(LogIdentity, Need)> {
        let (turn, group) = self.candidates().find(|((due, _), _)| *due <= now)?;
        self.queue.remove(&(turn, group));
        self.attempting.insert(group);
        let unled = self.unled.get_mut(&group)?;
        unled.turn = None;
        unled.attempts = unled.attempts.saturating_add(1);
        Some((group, unled.situation.need))
    }

    /// Returns when [`Schedule::start_next`] has an attempt, unless one ends before.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.candidates().map(|((due, _), _)| due).min()
    }

    fn candidates(&self) -> impl Iterator<Item = (Turn, LogIdentity)> {
        let metadata = self.unled.get(&METADATA_LOG).and_then(|unled| Some((unled.turn?, METADATA_LOG)));
        metadata.into_iter().chain(self.queue.first().copied().filter(|_| self.attempting.len() < ATTEMPTS_MAX))
    }

    /// Records that an attempt has ended. The caller must then plan the group again.
    pub(super) fn end(&mut self, group: LogIdentity) {
        self.attempting.remove(&group);
    }

    /// Forgets all failed attempts, because their cause may be gone. The caller must then plan every group again.
    pub(super) fn reset_back_off(&mut self) {
        for (group, unled) in self.unled.iter_mut().filter(|(_, unled)| unled.attempts > 0) {
            unled.attempts = 0;
            if let Some(turn) = unled.turn.take() {
                self.queue.remove(&(turn, *group));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tidelog_proto::ids::{BrokerId, PartitionId, TopicId};

    use super::*;
    use crate::consensus::type_config::Vote;
    use tidelog_state::ReplicaId;

    fn group(partition: u32) -> LogIdentity {
        LogIdentity { topic_id: TopicId::new([1; 16]), partition: PartitionId::new(partition) }
    }

    fn election(rank: u32) -> Option<Situation> {
        let need = Need::Election(Vote::new(1, ReplicaId::new(BrokerId::new(1), 1)));
        Some(Situation { need, wait: Duration::ZERO, rank })
    }

    fn start_all(schedule: &mut Schedule, now: Instant) -> Vec<LogIdentity> {
        std::iter::from_fn(|| schedule.start_next(now)).map(|(group, _)| group).collect()
    }

    /// Regression: all replicas without a leader asked for votes at once, and kept each other from being answered.
    #[test]
    fn elections_are_bounded_and_the_metadata_group_does_not_wait_for_them() {
        let (mut schedule, now) = (Schedule::default(), Instant::now());
        (0..3000).for_each(|partition| schedule.plan(group(partition), election(0), now));
        assert_eq!(start_all(&mut schedule, now).len(), ATTEMPTS_MAX);
        assert_eq!(schedule.next_due(), None);

        schedule.plan(group(64), None, now);
        schedule.end(group(0));
        schedule.plan(group(0), election(0), now);
        assert_eq!(start_all(&mut schedule, now), [group(65)], "a failed attempt goes to the end of the queue");
        schedule.plan(METADATA_LOG, election(0), now);
        assert_eq!(start_all(&mut schedule, now), [METADATA_LOG]);
    }

    #[test]
    fn failed_attempts_back_off_until_a_broker_goes_down_or_comes_up() {
        let (mut schedule, mut now, mut waits_ms) = (Schedule::default(), Instant::now(), Vec::new());
        for _ in 0..6 {
            schedule.plan(group(0), election(1), now);
            let due = schedule.next_due().expect("it is planned");
            waits_ms.push((due - now).as_millis());
            now = due;
            assert_eq!(start_all(&mut schedule, now), [group(0)]);
            schedule.end(group(0));
        }
        assert_eq!(waits_ms, [0, 600, 1200, 2400, 4800, 4800]);
        schedule.plan(group(0), election(1), now);
        schedule.reset_back_off();
        schedule.plan(group(0), election(1), now);
        assert_eq!(schedule.next_due(), Some(now));
    }
}
