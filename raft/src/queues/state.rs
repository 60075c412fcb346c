//! The replicated delivery state, and the application of changes.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use tidelog_proto::ids::{Offset, RaftIndex};

use super::{
    DeadLetterWriter, Ending, Forget, MessageId, OffsetMap, QueueChange, QueueNumber, RecordPhase, Seek,
    UnsettledRecord,
};

/// The queues of one partition, as of its last applied entry. Clones share unchanged queues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionQueues {
    pub(super) queues: BTreeMap<QueueNumber, Arc<QueueState>>,
}

/// The delivery state of one queue in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueState {
    /// The unsettled records that are neither in `summary.delayed` nor in `summary.blocked`.
    pub unsettled: BTreeMap<Offset, UnsettledRecord>,
    /// The recent message IDs below the frontier, ordered by offset.
    pub message_ids: VecDeque<MessageId>,
    /// Locks up to this one are invalid because of a seek.
    pub fenced_locks: u64,
    /// How many blocks of 2^32 lock IDs a new leader skips, because earlier leaders have used more than their own.
    pub lock_blocks: u64,
    /// The rest of the state.
    pub summary: QueueSummary,
}

/// The part of a queue's state that is cheap to clone. The leader takes a copy after each change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueSummary {
    /// The number of applied changes.
    pub version: u64,
    /// Records that the state does not list are settled below this offset, and new from it on.
    pub frontier: Offset,
    /// Records that wait for their time, each with a [`Delay`](super::Delay).
    pub delayed: OffsetMap,
    /// Records that wait for their key, each with its [`RecordOrder`](super::RecordOrder).
    pub blocked: OffsetMap,
    /// Settled records, each with its [`Ending`].
    pub endings: OffsetMap,
    /// The offset from which on `endings` is complete: other settled records were accepted or filtered out.
    pub known_from: Offset,
    /// Accepted records with a result, each with the index of the log entry that contains it.
    pub results: OffsetMap,
    /// `None` before the first dead letter.
    pub dead_letter_writer: Option<DeadLetterWriter>,
    /// The settled records since the queue was created.
    pub totals: Totals,
}

/// The number of records by their [`Ending`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are the variants of `Ending`")]
pub struct Totals {
    pub accepted: u64,
    /// Includes records that are still being copied, so it is also the next dead-letter number.
    pub dead: u64,
    pub cancelled: u64,
    pub expired: u64,
    pub duplicates: u64,
    pub missed: u64,
    pub compacted: u64,
}

impl PartitionQueues {
    /// Returns the state of a queue; `None` if no change of it was committed.
    #[must_use]
    pub fn get(&self, queue: QueueNumber) -> Option<&Arc<QueueState>> {
        self.queues.get(&queue)
    }

    /// Lists the queues with state, ordered by number.
    pub fn iter(&self) -> impl Iterator<Item = (QueueNumber, &Arc<QueueState>)> {
        self.queues.iter().map(|(number, state)| (*number, state))
    }

    /// Checks whether there is no state.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Applies the change of the log entry at `index`. Returns `false` if it was decided on another version.
    pub fn apply(&mut self, change: &QueueChange, index: RaftIndex) -> bool {
        if change.is_deleted {
            self.queues.remove(&change.queue);
            return true;
        }
        let is_current = self.get(change.queue).map_or(0, |state| state.summary.version) == change.version;
        if is_current {
            Arc::make_mut(self.queues.entry(change.queue).or_default()).apply(change, index);
        }
        is_current
    }
}

impl QueueState {
    /// Creates the state of a queue that starts at this offset.
    #[must_use]
    pub fn new(start: Offset) -> Self {
        let summary = QueueSummary { frontier: start, known_from: start, ..QueueSummary::default() };
        Self { summary, ..Self::default() }
    }

    fn apply(&mut self, change: &QueueChange, index: RaftIndex) {
        change.seek.into_iter().for_each(|seek| self.seek(seek));
        change.settled.iter().for_each(|run| self.remove(run.start..run.end()));
        for run in &change.unsettled {
            self.remove(run.start..run.start + run.count);
            self.unsettled.extend(run.records());
            if let RecordPhase::Dead { number, .. } = run.first.phase {
                self.summary.totals.dead = self.summary.totals.dead.max(number.saturating_add(1));
            }
        }
        for (offset, _) in change.delayed.iter().chain(change.blocked.iter()).chain(change.endings.iter()) {
            self.remove(offset..offset.next());
        }
        for failure in &change.failures {
            self.unsettled.entry(failure.offset).and_modify(|record| record.last_failure = Some(index));
        }
        self.message_ids.extend(&change.message_ids);
        self.lock_blocks = self.lock_blocks.max(change.lock_blocks);
        self.summary.add(change, index);
        change.forget.into_iter().for_each(|forget| self.forget(forget));
    }

    fn seek(&mut self, Seek { offset, last_lock }: Seek) {
        // Dead letters must be written without gaps in their numbers.
        self.unsettled.retain(|_, record| matches!(record.phase, RecordPhase::Dead { .. }));
        self.message_ids.retain(|id| id.offset < offset);
        self.fenced_locks = self.fenced_locks.max(last_lock);
        let summary = &mut self.summary;
        (summary.frontier, summary.known_from) = (offset, offset);
        (summary.delayed, summary.blocked) = Default::default();
        summary.endings.remove(offset..Offset::MAX);
        summary.results.remove(offset..Offset::MAX);
    }

    /// Removes all state of some records.
    fn remove(&mut self, range: Range<Offset>) {
        // A range may cover far more offsets than there are unsettled records.
        while let Some(offset) = self.unsettled.range(range.clone()).next().map(|(offset, _)| *offset) {
            self.unsettled.remove(&offset);
        }
        let QueueSummary { delayed, blocked, endings, results, .. } = &mut self.summary;
        [delayed, blocked, endings, results].into_iter().for_each(|map| map.remove(range.clone()));
    }

    fn forget(&mut self, forget: Forget) {
        let summary = &mut self.summary;
        // Above the frontier, only its ending marks a record as settled.
        let endings_below = forget.endings_below.min(summary.frontier);
        summary.endings.remove(Offset::ZERO..endings_below);
        summary.known_from = summary.known_from.max(endings_below);
        summary.results.remove(Offset::ZERO..forget.results_below);
        summary.results.remove_values_below(forget.results_before.get());
        while self.message_ids.pop_front_if(|id| id.offset < forget.ids_below).is_some() {}
    }
}

impl QueueSummary {
    /// Returns an upper bound of the size, both encoded and in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.delayed.bytes() + self.blocked.bytes() + self.endings.bytes() + self.results.bytes() + size_of::<Self>()
    }

    /// Returns how a record was settled, if the state lists it.
    #[must_use]
    pub fn ending(&self, offset: Offset) -> Option<Ending> {
        self.endings.get(offset).and_then(Ending::from_bits)
    }

    fn add(&mut self, change: &QueueChange, index: RaftIndex) {
        self.version = self.version.wrapping_add(1);
        self.frontier = self.frontier.max(change.frontier);
        self.dead_letter_writer = change.dead_letter_writer.or(self.dead_letter_writer);
        change.delayed.iter().for_each(|(offset, delay)| self.delayed.insert(offset, delay));
        change.blocked.iter().for_each(|(offset, order)| self.blocked.insert(offset, order));
        change.results.iter().for_each(|result| self.results.insert(result.offset, index.get()));
        let totals = &mut self.totals;
        totals.accepted = totals.accepted.saturating_add(change.accepted);
        totals.missed = totals.missed.saturating_add(change.missed);
        for (offset, ending) in change.endings.iter() {
            self.endings.insert(offset, ending);
            let total = match Ending::from_bits(ending) {
                Some(Ending::Cancelled) => &mut totals.cancelled,
                Some(Ending::Expired) => &mut totals.expired,
                Some(Ending::Duplicate { .. }) => &mut totals.duplicates,
                Some(Ending::Missed) => &mut totals.missed,
                Some(Ending::Compacted) => &mut totals.compacted,
                Some(Ending::Accepted | Ending::Dead { .. }) | None => continue,
            };
            *total = total.saturating_add(1);
        }
    }
}
