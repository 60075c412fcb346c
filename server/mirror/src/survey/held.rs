//! Holds back a new state of a queue until the records that it depends on are copied.
//!
//! A position may pass a job only once that job's dead letter is copied, and a schedule may pass a tick only once its
//! task is. So a new state of a queue is held back until its topics have reached the ends that the source had after it.
//!
//! A redrive puts a job back into its queue, and then settles its dead letter. So a queue of dead letters is read
//! before its queue, and its state is held back until that queue's state of the same round is stored.
//!
//! AMQP forwards a dead letter to any queue, and then settles it. So that state also waits for the topics of all
//! queues.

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
    /// The ends of the queue's topics at the source, read after the state. The copy must reach them first.
    pub(super) ends: Ends,
    round: u64,
}

#[derive(Default)]
pub(super) struct HeldStates {
    /// The oldest state of each queue that is held back.
    readings: BTreeMap<GroupId, Reading>,
    /// Counts the rounds.
    round: u64,
    /// For each queue of the source, the last round whose state is stored; 0 if none is.
    stored_rounds: BTreeMap<String, u64>,
    /// The last round for which the copy has reached the ends of all queues.
    reached_round: u64,
    /// The oldest round after `reached_round`, with the ends that all queues had in it.
    awaited: Option<(u64, Ends)>,
}

impl HeldStates {
    /// Begins a round in which the source has the queues `names`.
    pub(super) fn begin_round<'a>(&mut self, state: &MetadataState, names: impl Iterator<Item = &'a String>) {
        self.readings.retain(|name, _| state.mirrors().resting_queue(name).is_some());
        self.round += 1;
        let stored_round = |name: &String| (name.clone(), self.stored_rounds.get(name).copied().unwrap_or(0));
        self.stored_rounds = names.map(stored_round).collect();
    }

    pub(super) const fn round(&self) -> u64 {
        self.round
    }

    /// Checks whether the copy has the records that all queues had at the source in a round.
    pub(super) const fn has_reached_all(&self, round: u64) -> bool {
        self.reached_round >= round
    }

    pub(super) fn reading(&self, queue: SourceQueue, ends: Ends) -> Reading {
        Reading { queue, ends, round: self.round }
    }

    /// Notes the ends that the topics of all queues have at the source, after this round has read the queues.
    pub(super) fn note_ends_of_all(&mut self, ends: Ends, copied: &Ends) {
        if let Some((round, mut awaited)) = self.awaited.take() {
            // The source has deleted the others.
            awaited.retain(|log, _| ends.contains_key(log));
            if has_reached(copied, &awaited) {
                self.reached_round = round;
            } else {
                self.awaited = Some((round, awaited));
            }
        }
        if has_reached(copied, &ends) {
            self.reached_round = self.round;
            self.awaited = None;
        } else {
            self.awaited.get_or_insert((self.round, ends));
        }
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

    /// Returns the state of a queue to store: the newest one whose records are copied. Also returns the round that has
    /// read it, unless the stored state must stay. Changed configs and moves backwards never wait, because they skip no
    /// job.
    pub(super) fn choose(
        &mut self,
        state: &MetadataState,
        mut new: Reading,
        copied: &Ends,
    ) -> (SourceQueue, Option<u64>) {
        let name = new.queue.name.clone();
        let last_round = name.as_str().strip_suffix(DLQ_SUFFIX).and_then(|main| self.stored_rounds.get(main));
        let last_round = last_round.map_or(self.round, |round| self.reached_round.min(*round));
        let is_reached = |reading: &Reading| reading.round <= last_round && has_reached(copied, &reading.ends);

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

fn has_reached(copied: &Ends, ends: &Ends) -> bool {
    ends.iter().all(|(log, end)| copied.get(log).unwrap_or(&Offset::ZERO) >= end)
}

#[cfg(test)]
mod tests {
    use tidelog_broker::mirrors::SourceOwner;
    use tidelog_proto::ids::{PartitionId, TopicId};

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

    /// Begins a round in which the source has `q` and `q.dlq`.
    fn begin_round(held: &mut HeldStates) {
        held.begin_round(&MetadataState::default(), ["q".to_owned(), "q.dlq".to_owned()].iter());
    }

    fn start_of_letters(held: &mut HeldStates) -> Offset {
        let reading = held.reading(queue("q.dlq"), Ends::new());
        held.choose(&MetadataState::default(), reading, &Ends::new()).0.starts[0]
    }

    /// Regression test: a redriven job was settled both in its queue and as a dead letter, so a failover lost it.
    #[test]
    fn a_dead_letter_is_settled_only_after_the_state_of_its_queue_is_stored() {
        let mut held = HeldStates::default();
        begin_round(&mut held);
        held.note_unchanged(&queue("q").name);

        begin_round(&mut held);
        held.note_ends_of_all(Ends::new(), &Ends::new());
        assert_eq!(start_of_letters(&mut held), Offset::ZERO);
        held.note_stored(&queue("q").name, Some(2));
        assert_eq!(start_of_letters(&mut held), Offset::new(1));
    }

    /// Regression test: a letter counted as forwarded although the copy of its new queue lacked it.
    #[test]
    fn a_dead_letter_is_settled_only_after_all_queues_are_copied() {
        let log = LogIdentity { topic_id: TopicId::new([1; 16]), partition: PartitionId::new(0) };
        let ends = |end| Ends::from([(log, Offset::new(end))]);
        let mut held = HeldStates::default();
        // The copy stays behind the source, but passes its earlier end.
        for (source_end, copied_end, reached_round) in [(5, 4, 0), (7, 4, 0), (9, 5, 1), (11, 9, 3)] {
            begin_round(&mut held);
            held.note_unchanged(&queue("q").name);
            held.note_ends_of_all(ends(source_end), &ends(copied_end));
            assert_eq!((held.reached_round, start_of_letters(&mut held)), (reached_round, Offset::ZERO));
        }
        held.note_ends_of_all(ends(11), &ends(11));
        assert_eq!(start_of_letters(&mut held), Offset::new(1));
    }
}
