//! Methods for a replay, which reads many ranges one after the other through the same slots of a consumer.

use std::task::{Context, Poll};

use tidelog_proto::ids::PartitionId;

use super::fetch::partition::{Assignment, Phase, Slot};
use crate::{ConsumeError, ConsumedBatch, Consumer};

impl Consumer {
    /// Keeps the stream to a broker open between two ranges.
    pub(crate) fn keep_idle_streams(&self) {
        self.fetching.state.lock().fetcher.keeps_idle_streams = true;
    }

    /// Gives a slot to another partition or range.
    pub(crate) fn reassign(&self, slot: Slot, assignment: Assignment) {
        self.fetching.state.lock().fetcher.reassign(slot, assignment);
        self.fetching.wake.notify_one();
    }

    /// Polls like [`Consumer::next_batch`]. While it is pending, the end of any range also wakes the task.
    pub(crate) fn poll_next_batch(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<ConsumedBatch, ConsumeError>>> {
        self.poll_rest(context)
    }

    /// Returns the partition of the first of these slots whose batches have all been returned.
    pub(crate) fn first_complete(&self, slots: impl Iterator<Item = Slot>) -> Option<PartitionId> {
        let state = self.fetching.state.lock();
        let mut assignments = slots.map(|slot| state.fetcher.assignment(slot));
        assignments.find(|it| it.phase == Phase::Finished && it.ready.is_empty()).map(|it| it.partition)
    }
}
