//! Commits the decisions of the dispatchers, and writes their dead letters.

use std::sync::Arc;

use tidelog_proto::ids::{PartitionId, RaftIndex, TopicId};
use tidelog_raft::ProduceError;
use tidelog_raft::queues::{Ending, QueueChange};
use tokio::time::sleep;

use super::dead_letters::{self, Copied};
use super::{Done, QueueTask, RETRY};
use crate::queues::dispatcher::{DeadRecord, Now};
use crate::queues::owner;
use crate::queues::partition::now;

/// The maximum number of dead letters in flight for a partition.
const COPIES_MAX: usize = 64;

impl QueueTask {
    /// Proposes a partition's pending decisions to Raft, unless an earlier proposal is still in flight.
    pub(super) fn commit(&mut self, number: PartitionId, now: Now) {
        let Some(led) = self.led.get_mut(&number) else { return };
        let Some(change) = led.dispatcher.next_change(now).map(Box::new) else { return };
        let (group, epoch) = (Arc::clone(&led.group), led.epoch);
        self.start(number, async move {
            let outcome = group.change_queue(&change, epoch).await;
            Some(Done::Committed(change, outcome))
        });
    }

    /// Applies the outcome of a proposal.
    pub(super) fn committed(
        &mut self,
        number: PartitionId,
        change: &QueueChange,
        outcome: Result<RaftIndex, ProduceError>,
    ) {
        let has_dead_letter_topic = self.dead_letter_topic().is_some();
        let Some(led) = self.led.get_mut(&number) else { return };
        let summary = led.group.look_at_queues(|queues| queues.get(change.queue).map(|state| state.summary.clone()));
        // The state's version must be exactly one higher than before the change. Any other version means that the
        // change failed, or that a newer leader has changed the state since.
        let summary = summary.filter(|summary| summary.version == change.version + 1);
        let (Ok(index), Some(summary)) = (&outcome, summary) else {
            tracing::debug!(queue = %self.queue.name, partition = %number, ?outcome, "queue change failed");
            self.give_up(number);
            return self.resume_later(number);
        };
        led.dispatcher
            .count_removals(has_dead_letter_topic, |removal, count| self.node.plane.metrics.removed(removal, count));
        if led.dispatcher.is_seeking() {
            led.dispatcher.revoke_all();
            for caller in led.waiters.seeks.drain(..) {
                caller.send(()).ok();
            }
            self.give_up(number);
            self.update(number);
            return;
        }
        let now = now(self.node.clock());
        led.dispatcher.committed(*index, summary, now, |offset| led.waiters.decided(offset));
        led.end_transactions(now);
        self.resume_waiters(number, now);
        self.count(number, change);
    }

    fn count(&mut self, number: PartitionId, change: &QueueChange) {
        let endings = change.endings.iter().filter_map(|(_, bits)| Ending::from_bits(bits));
        let endings = endings.filter(|ending| *ending != Ending::Accepted).map(|ending| (ending, 1));
        let mut missed = 0;
        for (ending, count) in endings.chain([(Ending::Accepted, change.accepted), (Ending::Missed, change.missed)]) {
            *self.counters.settled.entry(ending.as_str()).or_default() += count;
            missed += if ending == Ending::Missed { count } else { 0 };
        }
        change
            .failures
            .iter()
            .for_each(|failure| *self.counters.failures.entry(failure.cause.as_str()).or_default() += 1);
        if missed > 0 {
            self.counters.last_missed = Some(tokio::time::Instant::now());
            tracing::warn!(queue = %self.queue.name, partition = %number, missed, "records deleted before the queue settled them");
        }
    }

    /// Returns the topic for dead letters, if the queue has one and it still exists.
    pub(super) fn dead_letter_topic(&self) -> Option<TopicId> {
        self.queue.dead_letter_topic.filter(|id| self.metadata.borrow().topic(*id).is_some())
    }

    /// Starts to copy the next dead records to the dead-letter topic.
    pub(super) fn copy_dead(&mut self, number: PartitionId) {
        let Some(led) = self.led.get_mut(&number).filter(|led| !led.activity.is_copying) else { return };
        let dead: Vec<DeadRecord> = led.dispatcher.records().dead().take(COPIES_MAX).collect();
        if dead.is_empty() {
            return;
        }
        let Some(topic_id) = self.queue.dead_letter_topic.filter(|id| self.metadata.borrow().topic(*id).is_some())
        else {
            // The queue has no dead-letter topic, or an operator has deleted it.
            return Copied::Below(u64::MAX).apply(led);
        };
        let writer = led.dispatcher.writer();
        if writer.is_none() && !led.dispatcher.lacks_writer() {
            return;
        }
        led.activity.is_copying = true;
        let (node, reader) = (Arc::clone(&self.node), led.reader.clone());
        self.start(number, async move {
            if !owner::may_write(&node, &reader.queue) {
                sleep(RETRY).await;
                return Some(Done::Copied(Copied::Withheld));
            }
            let copied = dead_letters::copy(&node, &reader, dead, topic_id, writer).await;
            if let Copied::Failed(error) = &copied {
                tracing::warn!(queue = %reader.queue, partition = %number, error, "dead letter not written, will retry");
                sleep(RETRY).await;
            }
            Some(Done::Copied(copied))
        });
    }
}
