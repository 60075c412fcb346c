//! The replicated delivery state of queues, and how a change is applied to it.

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
    /// The message IDs of recently read records, ordered by offset. The queue uses them to detect duplicates.
    pub message_ids: VecDeque<MessageId>,
    /// A seek has invalidated all record locks with an ID up to and including this one.
    pub fenced_locks: u64,
    /// Keeps lock IDs unique across leaders. Lock IDs come in blocks of 2^32, and a new leader starts at block
    /// `leader epoch + lock_blocks`. A leader that needs more than one block raises this number.
    pub lock_blocks: u64,
    /// The part of the state that is cheap to clone.
    pub summary: QueueSummary,
}

/// The part of a queue's state that is cheap to clone. The leader takes a copy after each change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueSummary {
    /// The number of applied changes.
    pub version: u64,
    /// The offset at which new records begin. A record without an entry in the state counts as settled if it is below
    /// this offset, and as not yet delivered otherwise.
    pub frontier: Offset,
    /// Records that are not due for delivery yet, each with its [`Delay`](super::Delay).
    pub delayed: OffsetMap,
    /// Records that wait for another record with the same key to be settled, each with its
    /// [`RecordOrder`](super::RecordOrder).
    pub blocked: OffsetMap,
    /// Settled records, each with an [`Ending`] that says how it was settled.
    pub endings: OffsetMap,
    /// From this offset on, `endings` lists every settled record except those accepted or filtered out.
    pub known_from: Offset,
    /// For each record that was accepted with a result: the index of the log entry that stores the result.
    pub results: OffsetMap,
    /// The producer that writes to the dead-letter topic; `None` before the first dead letter.
    pub dead_letter_writer: Option<DeadLetterWriter>,
    /// Counts of the records settled since the queue was created.
    pub totals: Totals,
}

/// Counts of settled records, one for each kind of [`Ending`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are the variants of `Ending`")]
pub struct Totals {
    pub accepted: u64,
    /// The number of dead letters, including those still being copied to the dead-letter topic. It is also the sequence
    /// number of the next dead letter.
    pub dead: u64,
    pub cancelled: u64,
    pub expired: u64,
    pub duplicates: u64,
    pub missed: u64,
    pub compacted: u64,
}

impl PartitionQueues {
    /// Returns the state of a queue; `None` if no change to that queue has been committed in this partition.
    #[must_use]
    pub fn get(&self, queue: QueueNumber) -> Option<&Arc<QueueState>> {
        self.queues.get(&queue)
    }

    /// Lists the queues that have state in this partition, ordered by queue number.
    pub fn iter(&self) -> impl Iterator<Item = (QueueNumber, &Arc<QueueState>)> {
        self.queues.iter().map(|(number, state)| (*number, state))
    }

    /// Checks whether no queue has state in this partition.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Applies the change from the log entry at `index`. If the change was made for a different version of the queue's
    /// state, ignores it and returns `false`.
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

    /// Returns the state with which a restored partition continues, if its log ends at `end`. Deliveries, transactions
    /// and dead letters in flight are lost with the partition, so their records are available again.
    #[must_use]
    pub fn for_restore(mut self, end: Offset) -> Self {
        for state in self.queues.values_mut().map(Arc::make_mut) {
            state.remove(end..Offset::MAX);
            state.message_ids.retain(|id| id.offset < end);
            state.summary.frontier = state.summary.frontier.min(end);
            state.summary.known_from = state.summary.known_from.min(end);
            for record in state.unsettled.values_mut() {
                if !matches!(record.phase, RecordPhase::Waiting { .. } | RecordPhase::Blocking) {
                    record.phase = RecordPhase::Available;
                }
            }
        }
        self
    }

    /// Returns the queues under the numbers that `renumber` gives them, without those for which it has none.
    #[must_use]
    pub fn renumbered(self, renumber: impl Fn(QueueNumber) -> Option<QueueNumber>) -> Self {
        let queues = self.queues.into_iter().filter_map(|(number, state)| Some((renumber(number)?, state)));
        Self { queues: queues.collect() }
    }

    /// Makes each queue choose a new producer for its dead letters. After a forced recovery, it repeats the numbers of
    /// lost dead letters, which their topic would take for duplicates.
    pub fn forget_dead_letter_writers(&mut self) {
        for state in self.queues.values_mut() {
            Arc::make_mut(state).summary.dead_letter_writer = None;
        }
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
        // Keep the records that are being copied to the dead-letter topic. They already have sequence numbers there,
        // and dropping them would leave a gap.
        self.unsettled.retain(|_, record| matches!(record.phase, RecordPhase::Dead { .. }));
        self.message_ids.retain(|id| id.offset < offset);
        self.fenced_locks = self.fenced_locks.max(last_lock);
        let summary = &mut self.summary;
        summary.frontier = offset;
        summary.known_from = offset;
        (summary.delayed, summary.blocked) = Default::default();
        summary.endings.remove(offset..Offset::MAX);
        summary.results.remove(offset..Offset::MAX);
    }

    /// Removes everything that the state stores about the records in `range`, except their message IDs.
    fn remove(&mut self, range: Range<Offset>) {
        // Visit the map's entries rather than each offset, because the range may be far larger than the map.
        self.unsettled.extract_if(range.clone(), |_, _| true).for_each(drop);
        let QueueSummary { delayed, blocked, endings, results, .. } = &mut self.summary;
        [delayed, blocked, endings, results].into_iter().for_each(|map| map.remove(range.clone()));
    }

    fn forget(&mut self, forget: Forget) {
        let summary = &mut self.summary;
        // Keep the `endings` at or above the frontier. Without them, their records would count as new and be delivered
        // again.
        let endings_below = forget.endings_below.min(summary.frontier);
        summary.endings.remove(Offset::ZERO..endings_below);
        summary.known_from = summary.known_from.max(endings_below);
        summary.results.remove(Offset::ZERO..forget.results_below);
        summary.results.remove_values_below(forget.results_before.get());
        while self.message_ids.pop_front_if(|id| id.offset < forget.ids_below).is_some() {}
    }
}

impl QueueSummary {
    /// Returns an upper bound, in bytes, on both the summary's encoded size and its memory use.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.delayed.bytes() + self.blocked.bytes() + self.endings.bytes() + self.results.bytes() + size_of::<Self>()
    }

    /// Returns the part of [`QueueSummary::bytes`] that depends on the memory layout, and so differs between replicas.
    #[must_use]
    pub fn chunk_bytes(&self) -> usize {
        [&self.delayed, &self.blocked, &self.endings, &self.results].into_iter().map(OffsetMap::chunk_bytes).sum()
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
