//! Holds back the states of queues that the copy does not support yet.
//!
//! A position may pass a job only once that job's dead letter is copied, and a schedule may pass a tick only once its
//! task is. So a new state of a queue is held back until its topics have reached the ends that the source had after it.
//!
//! A redrive puts a job back into its queue, and then settles its dead letter. So a queue of dead letters is read before
//! its queue, and its state is held back until that queue's state of the same round is stored.

use std::collections::BTreeMap;

use tidelog_broker::mirrors::SourceQueue;
use tidelog_log::LogIdentity;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::Offset;
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_raft::metadata::MetadataState;

pub(super) type Ends = BTreeMap<LogIdentity, Offset>;

/// The state of a queue, as one round has read it.
pub(super) struct Reading {
    pub(super) queue: SourceQueue,
    /// The ends that the source had afterwards.
    pub(super) ends: Ends,
    round: u64,
}

#[derive(Default)]
pub(super) struct Held {
    /// The oldest state of each queue that is held back.
    readings: BTreeMap<GroupId, Reading>,
    /// Counts the rounds.
    round: u64,
    /// For each queue of the source, the last round whose state is stored; 0 if none is.
    stored_rounds: BTreeMap<String, u64>,
}

impl Held {
    /// Begins a round in which the source has the queues `names`.
    pub(super) fn begin_round<'a>(&mut self, state: &MetadataState, names: impl Iterator<Item = &'a String>) {
        self.readings.retain(|name, _| state.mirrors().resting_queue(name).is_some());
        self.round += 1;
        let stored_round = |name: &String| (name.clone(), self.stored_rounds.get(name).copied().unwrap_or(0));
        self.stored_rounds = names.map(stored_round).collect();
    }

    pub(super) fn reading(&self, queue: SourceQueue, ends: Ends) -> Reading {
        Reading { queue, ends, round: self.round }
    }

    /// Notes that this round has read the state that is stored already.
    pub(super) fn note_unchanged(&mut self, name: &GroupId) {
        self.readings.remove(name);
        self.note_stored(name, Some(self.round));
    }

    /// Notes that the result of [`Self::choose`] is stored.
    pub(super) fn note_stored(&mut self, name: &GroupId, round: Option<u64>) {
        self.stored_rounds.extend(round.map(|round| (name.to_string(), round)));
    }

    /// Returns the newest state of a queue that the copy supports, and its round, if that is a later one than before.
    /// Configs, and moves backwards, never wait.
    pub(super) fn choose(
        &mut self,
        state: &MetadataState,
        mut new: Reading,
        copied: &Ends,
    ) -> (SourceQueue, Option<u64>) {
        let name = new.queue.name.clone();
        let of_jobs = name.as_str().strip_suffix(DLQ_SUFFIX).and_then(|main| self.stored_rounds.get(main)).copied();
        let is_reached = |reading: &Reading| {
            of_jobs.is_none_or(|round| reading.round <= round)
                && reading.ends.iter().all(|(log, end)| copied.get(log).unwrap_or(&Offset::ZERO) >= end)
        };
        let held = self.readings.remove(&name);
        let resting = state.mirrors().resting_queue(&name);
        if resting.is_none() {
            // The first copy of a topic may take days. Waiting for it would repeat all the settled jobs in it.
            new.ends.retain(|log, _| state.topic(log.topic_id).is_some_and(|topic| topic.name != new.queue.topic));
        }
        if is_reached(&new) {
            return (new.queue, Some(new.round));
        }
        let mut queue = new.queue.clone();
        let (reached, waiting) = if held.as_ref().is_some_and(is_reached) { (held, None) } else { (None, held) };
        self.readings.insert(name, waiting.unwrap_or(new));
        let Some(resting) = resting else {
            queue.starts.fill(Offset::ZERO);
            queue.delivery = None;
            return (queue, None);
        };
        let round = reached.as_ref().map(|earlier| earlier.round);
        let reached = reached.map(|earlier| earlier.queue);

        let starts = reached.as_ref().map_or(&resting.starts, |earlier| &earlier.starts);
        queue.starts = queue.starts.iter().zip(starts).map(|(new, safe)| *new.min(safe)).collect();
        queue.delivery = reached.as_ref().and_then(|earlier| earlier.delivery.clone());
        for schedule in &mut queue.schedules {
            let name = &schedule.schedule.name;
            let earlier = reached.iter().flat_map(|it| &it.schedules).find(|it| it.schedule.name == *name);
            let safe_ms = earlier.map(|it| it.after_ms).or(resting.schedules.get(name).map(|it| it.cursor.after_ms));
            schedule.after_ms = schedule.after_ms.min(safe_ms.unwrap_or(i64::MAX));
        }
        (queue, round)
    }
}

#[cfg(test)]
mod tests {
    use tidelog_broker::mirrors::SourceOwner;

    use super::*;

    /// A queue that has settled its first record.
    fn queue(name: &str) -> SourceQueue {
        SourceQueue {
            name: name.parse().unwrap(),
            topic: name.parse().unwrap(),
            dead_letter_topic: None,
            configs: Vec::new(),
            starts: vec![Offset::new(1)],
            schedules: Vec::new(),
            has_members: false,
            owner: SourceOwner::Unknown,
            delivery: None,
        }
    }

    /// Regression test: a redriven job was settled both in its queue and as a dead letter, so a failover lost it.
    #[test]
    fn a_dead_letter_is_settled_only_after_the_state_of_its_queue_is_stored() {
        let state = MetadataState::default();
        let names = ["q".to_owned(), "q.dlq".to_owned()];
        let start_of_letters = |held: &mut Held| {
            let reading = held.reading(queue("q.dlq"), Ends::new());
            held.choose(&state, reading, &Ends::new()).0.starts[0]
        };
        let mut held = Held::default();
        held.begin_round(&state, names.iter());
        held.note_unchanged(&queue("q").name);

        held.begin_round(&state, names.iter());
        assert_eq!(start_of_letters(&mut held), Offset::ZERO);
        held.note_stored(&queue("q").name, Some(2));
        assert_eq!(start_of_letters(&mut held), Offset::new(1));
    }
}
