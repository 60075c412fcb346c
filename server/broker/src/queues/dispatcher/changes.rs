//! Batches the dispatcher's uncommitted updates into changes to the replicated state. One change is in flight at a
//! time, and updates commit in the order in which they were made.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_raft::queues::{
    Delay, Ending, Failure, FailureCause, Forget, OffsetMap, QueueChange, QueueSummary, RecordPhase, RecordRun, Seek,
    TaskResult, UnsettledRecord,
};
use tokio::time::Instant;

use super::message_ids::MessageIds;
use super::records::RecordTable;
use crate::removal::Removal;

/// Pending updates are batched into one log entry until its estimated size reaches this limit.
const CHANGE_BYTES_MAX: usize = 256 * 1024;

/// Limits on how many final record outcomes (endings) and task results the state keeps. When a limit is exceeded, the
/// oldest tenth is removed.
const ENDINGS_MAX: usize = 100_000;
const RESULTS_MAX: usize = 1_000_000;

/// How long a commit may take before deliveries stop. A leader that cannot commit may have been replaced.
const COMMIT_OVERDUE: Duration = Duration::from_millis(500);

/// The dispatcher commits its read position at the latest after this many offsets. That commit lists every unsettled
/// record in between, so this limit bounds its size.
const FRONTIER_LAG_MAX: u64 = 16_384;

/// The sequence number of a dispatcher's update. Updates commit in order: if a ticket is committed, so are all earlier
/// ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

/// What happens to a record.
#[derive(Debug)]
pub(super) enum Decision {
    /// The record is settled. The bytes are the result that the member reported, if any.
    End(Ending, Option<Bytes>),
    /// The record stays unsettled and gets a new state. If a failure caused the change, it is stored too.
    Keep(UnsettledRecord, Option<Box<Failure>>),
    /// The record is delayed until this wall clock time, in milliseconds.
    Delay(i64),
    /// The record waits until the earlier records with the same key are settled.
    Block,
}

/// An update to the queue's replicated state that has not been committed yet.
#[derive(Debug)]
enum Update {
    Record {
        offset: Offset,
        /// Whether the dispatcher had read the record from the log when it made the decision. Only then may this update
        /// advance the committed read position (the frontier) past the record.
        is_read: bool,
        /// What happens to the record. `None` means that only its current lock is committed.
        decision: Option<Decision>,
    },
    /// Advances the committed read position to `frontier`. `missed` counts the records that were lost to retention
    /// before the queue read them.
    Frontier { frontier: Offset, missed: u64 },
}

/// The change that is being committed.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    /// How many of the oldest updates it covers; 0 for a seek.
    updates: usize,
    since: Instant,
}

/// Everything that a dispatcher has decided and not committed yet.
#[derive(Debug)]
pub(super) struct PendingChanges {
    /// Oldest first.
    updates: VecDeque<Update>,
    /// The ticket of the last update that was committed.
    done: Ticket,
    in_flight: Option<InFlight>,
    /// The highest frontier that an `Update::Frontier` has requested.
    requested_frontier: Offset,
    /// The offset to seek to, if a seek was requested. It is proposed once all updates are committed.
    seek: Option<Offset>,
    /// The old outcomes and results that the next change removes from the replicated state.
    forget: Forget,
    /// The records that an operator has settled. The replicated state stores them as accepted, so only this tells them
    /// from a member's accepts.
    discarded: BTreeSet<Offset>,
}

impl PendingChanges {
    pub(super) fn new(frontier: Offset) -> Self {
        Self {
            updates: VecDeque::new(),
            done: Ticket::default(),
            in_flight: None,
            requested_frontier: frontier,
            seek: None,
            forget: Forget::default(),
            discarded: BTreeSet::new(),
        }
    }

    /// Returns the number of uncommitted updates.
    pub(super) fn len(&self) -> usize {
        self.updates.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.updates.is_empty()
    }

    /// Lists the uncommitted decisions, oldest first.
    pub(super) fn decisions(&self) -> impl Iterator<Item = (Offset, &Decision)> {
        self.updates.iter().filter_map(|update| match update {
            Update::Record { offset, decision, .. } => Some((*offset, decision.as_ref()?)),
            Update::Frontier { .. } => None,
        })
    }

    /// Returns a ticket that covers all updates made so far.
    pub(super) fn ticket(&self) -> Ticket {
        Ticket(self.done.0 + self.updates.len() as u64)
    }

    pub(super) fn is_committed(&self, ticket: Ticket) -> bool {
        ticket <= self.done
    }

    /// Checks whether this dispatcher has committed any update.
    pub(super) fn has_committed(&self) -> bool {
        self.done != Ticket::default()
    }

    /// Returns when the commit in flight interrupts deliveries.
    pub(super) fn commit_due(&self) -> Option<Instant> {
        self.in_flight.map(|change| change.since + COMMIT_OVERDUE)
    }

    /// Checks whether a seek was requested. It replaces the state of all records, so they must not change meanwhile.
    pub(super) const fn has_seek(&self) -> bool {
        self.seek.is_some()
    }

    /// Checks whether the change in flight is a seek.
    pub(super) const fn is_seeking(&self) -> bool {
        matches!(self.in_flight, Some(InFlight { updates: 0, .. }))
    }

    /// Requests a seek. Returns `false` if a seek to another offset is pending.
    pub(super) fn request_seek(&mut self, offset: Offset) -> bool {
        *self.seek.get_or_insert(offset) == offset
    }

    /// Queues a decision that was made at the read position `position`.
    pub(super) fn push_decision(&mut self, offset: Offset, decision: Decision, position: Offset) {
        self.updates.push_back(Update::Record { offset, is_read: offset < position, decision: Some(decision) });
    }

    /// Queues the commit of whichever lock the record has when the change is built.
    pub(super) fn push_lock(&mut self, offset: Offset, position: Offset) {
        self.updates.push_back(Update::Record { offset, is_read: offset < position, decision: None });
    }

    /// Queues an update that advances the frontier. Below the frontier, a record counts as settled unless the
    /// replicated state lists it. `missed` counts the records that retention has deleted unread.
    pub(super) fn advance_frontier(&mut self, frontier: Offset, missed: u64) {
        self.requested_frontier = self.requested_frontier.max(frontier);
        self.updates.push_back(Update::Frontier { frontier, missed });
    }

    /// Advances the frontier to the read position, if it lags so far that a later change would be too large.
    pub(super) fn follow_position(&mut self, records: &RecordTable) {
        let frontier = self.requested_frontier.max(records.committed().frontier);
        if records.position().get() - frontier.get() >= FRONTIER_LAG_MAX {
            self.advance_frontier(records.position(), 0);
        }
    }

    /// Queues an update that changes no record, so that there is a commit.
    pub(super) fn force_commit(&mut self) {
        self.advance_frontier(Offset::ZERO, 0);
    }

    /// Notes that the record's next decision is an operator's, and not a member's accept.
    pub(super) fn note_discarded(&mut self, offset: Offset) {
        self.discarded.insert(offset);
    }

    /// Lets the next change remove the outcomes below `endings_below` and the results stored before `results_before`,
    /// if there are any. Returns whether that change removes anything.
    pub(super) fn forget_history(
        &mut self,
        committed: &QueueSummary,
        endings_below: Offset,
        results_before: RaftIndex,
    ) -> bool {
        if committed.endings.first().is_some_and(|first| first < endings_below) {
            self.forget.endings_below = endings_below;
        }
        if committed.results.value_min().is_some_and(|index| index < results_before.get()) {
            self.forget.results_before = results_before;
        }
        self.forget != Forget::default()
    }

    /// Queues an update that skips all unread records below `end`, of which `missed` had no state.
    pub(super) fn skip_to(&mut self, end: Offset, missed: u64) {
        self.forget.endings_below = self.forget.endings_below.max(end);
        self.advance_frontier(end, missed);
    }

    /// Checks whether there is something to commit, and no change is in flight.
    pub(super) fn can_propose(&self) -> bool {
        self.in_flight.is_none() && (!self.updates.is_empty() || self.seek.is_some())
    }

    /// Fills `change` with the oldest updates, or else with the seek, and notes that it is in flight. A seek
    /// invalidates the locks up to `last_lock`.
    pub(super) fn propose(
        &mut self,
        change: &mut QueueChange,
        records: &RecordTable,
        message_ids: &mut MessageIds,
        last_lock: u64,
        now: Instant,
    ) {
        if let Some(offset) = self.seek.filter(|_| self.updates.is_empty()) {
            change.frontier = offset;
            change.seek = Some(Seek { offset, last_lock });
            self.in_flight = Some(InFlight { updates: 0, since: now });
            return;
        }

        let taken = self.collect_updates(change, records);
        change.message_ids = message_ids.within(records.committed().frontier..change.frontier);
        change.forget = self.take_forget(records.committed(), message_ids, taken == self.updates.len());
        self.in_flight = Some(InFlight { updates: taken, since: now });
    }

    /// Notes that the change in flight is committed. Returns the number of its updates, each of which the caller must
    /// take with [`PendingChanges::pop_committed`].
    pub(super) fn finish_commit(&mut self) -> Option<usize> {
        let taken = self.in_flight.take()?.updates;
        self.done.0 += taken as u64;
        Some(taken)
    }

    /// Removes the oldest update. Returns its decision, if it has one.
    pub(super) fn pop_committed(&mut self) -> Option<(Offset, Decision)> {
        let Update::Record { offset, decision: Some(decision), .. } = self.updates.pop_front()? else { return None };
        self.discarded.remove(&offset);
        Some((offset, decision))
    }

    /// Frees the memory of a burst, once nothing is pending.
    pub(super) fn shrink(&mut self) {
        if self.updates.is_empty() {
            self.updates.shrink_to(1024);
        }
    }

    /// Calls `count` for the records that the change in flight removes without a member's accept.
    pub(super) fn count_removals(
        &self,
        records: &RecordTable,
        has_dead_letter_topic: bool,
        mut count: impl FnMut(Removal, u64),
    ) {
        let Some(change) = self.in_flight else { return };
        if let Some(target) = self.seek.filter(|_| self.is_seeking()) {
            let listed = records.tracked().range(..target).count() + records.parked_below(target).count();
            return count(Removal::JobDiscarded, listed as u64 + records.unread(target));
        }

        for update in self.updates.iter().take(change.updates) {
            match update {
                Update::Frontier { missed, .. } => count(Removal::JobMissed, *missed),
                Update::Record { offset, decision: Some(decision), .. } => {
                    if let Some(removal) = self.removal(*offset, decision, has_dead_letter_topic) {
                        count(removal, 1);
                    }
                }
                Update::Record { decision: None, .. } => {}
            }
        }
    }

    /// Names the reason if a decision takes a record out of the queue without a member's accept.
    fn removal(&self, offset: Offset, decision: &Decision, has_dead_letter_topic: bool) -> Option<Removal> {
        match decision {
            Decision::End(ending, _) => match ending {
                Ending::Accepted => self.discarded.contains(&offset).then_some(Removal::JobDiscarded),
                Ending::Dead { .. } => (!has_dead_letter_topic).then_some(Removal::DeadLetterDropped),
                Ending::Cancelled => Some(Removal::JobCancelled),
                Ending::Expired => Some(Removal::JobExpired),
                Ending::Duplicate { .. } => Some(Removal::JobDuplicate),
                Ending::Missed => Some(Removal::JobMissed),
                Ending::Compacted => Some(Removal::JobCompacted),
            },
            Decision::Keep(UnsettledRecord { phase: RecordPhase::Dead { cause, .. }, .. }, _) => Some(match cause {
                FailureCause::Expired => Removal::JobExpired,
                FailureCause::Overflow => Removal::JobOverflow,
                FailureCause::Rejected => Removal::JobRejected,
                FailureCause::Retention => Removal::JobEvicted,
                FailureCause::InvalidHeader | FailureCause::Undecodable => Removal::JobInvalid,
                FailureCause::Retry | FailureCause::Timeout | FailureCause::MemberLost | FailureCause::Aborted => {
                    Removal::JobFailed
                }
            }),
            Decision::Keep(..) | Decision::Delay(_) | Decision::Block => None,
        }
    }

    /// Adds the oldest pending updates to `change`, up to its size limit. Returns how many it added.
    fn collect_updates(&self, change: &mut QueueChange, records: &RecordTable) -> usize {
        let mut lists = RecordLists::default();
        let mut taken = 0;
        let mut bytes = 0;

        while let Some(update) = self.updates.get(taken).filter(|_| bytes < CHANGE_BYTES_MAX) {
            taken += 1;
            match update {
                Update::Record { offset, is_read, decision } => {
                    bytes += lists.add(change, records, *offset, *is_read, decision.as_ref());
                }
                Update::Frontier { frontier, missed } => {
                    change.frontier = change.frontier.max(*frontier);
                    change.missed = *missed;
                    break;
                }
            }
        }

        lists.finish(change, records);
        taken
    }

    /// Returns which old outcomes, results and message IDs the next change removes from the replicated state.
    fn take_forget(
        &mut self,
        committed: &QueueSummary,
        message_ids: &mut MessageIds,
        has_all_updates: bool,
    ) -> Option<Forget> {
        let excess = |map: &OffsetMap, max: usize| {
            let first_kept = map.len().checked_sub(max).and_then(|over| map.iter().nth(over + max / 10));
            first_kept.map_or(Offset::ZERO, |(offset, _)| offset)
        };

        let mut forget = std::mem::take(&mut self.forget);
        forget.endings_below = forget.endings_below.max(excess(&committed.endings, ENDINGS_MAX));
        forget.results_below = forget.results_below.max(excess(&committed.results, RESULTS_MAX));

        // Remove expired message IDs only if this change includes all pending decisions, because one of them may drop a
        // duplicate. If the ID were removed and that decision lost, the next leader would deliver the duplicate.
        if has_all_updates {
            forget.ids_below = message_ids.remove_forgotten();
        }

        (forget != Forget::default()).then_some(forget)
    }
}

/// The parts of a change that can be encoded only when all its updates are known.
#[derive(Default)]
struct RecordLists {
    unsettled: BTreeMap<Offset, UnsettledRecord>,
    /// The accepted records that the frontier covers, and that need no entry of their own.
    settled: Vec<Offset>,
    /// The records that the change settles or parks.
    untracked: Vec<Offset>,
}

impl RecordLists {
    /// Adds the update of one record to the change. Returns an estimate of its encoded size.
    fn add(
        &mut self,
        change: &mut QueueChange,
        records: &RecordTable,
        offset: Offset,
        is_read: bool,
        decision: Option<&Decision>,
    ) -> usize {
        let mut bytes = 16;
        if is_read {
            change.frontier = change.frontier.max(offset.next());
        }

        let current = || records.get(offset).map_or_default(|record| record.state);
        match decision {
            None => {
                if let state @ UnsettledRecord { phase: RecordPhase::Locked { .. }, .. } = current() {
                    self.unsettled.insert(offset, state);
                }
            }
            Some(Decision::Keep(state, failure)) => {
                self.unsettled.insert(offset, UnsettledRecord { order: current().order, ..*state });
                change.failures.extend(failure.as_deref().cloned());
                bytes += if failure.is_some() { 256 } else { 0 };
            }
            Some(Decision::End(ending, result)) => {
                change.accepted += u64::from(*ending == Ending::Accepted);
                change.results.extend(result.clone().map(|value| TaskResult { offset, value }));
                bytes += result.as_ref().map_or(0, Bytes::len);
                match ending {
                    Ending::Accepted if is_read => self.settled.push(offset),
                    _ => change.endings.insert(offset, ending.bits()),
                }
            }
            Some(Decision::Delay(due_ms)) => {
                let delay = Delay { due_ms: *due_ms, priority: current().order.priority() };
                change.delayed.insert(offset, delay.bits());
            }
            Some(Decision::Block) => change.blocked.insert(offset, current().order.bits()),
        }

        if !matches!(decision, None | Some(Decision::Keep(..))) {
            self.unsettled.remove(&offset);
            self.untracked.push(offset);
        }
        bytes
    }

    fn finish(mut self, change: &mut QueueChange, records: &RecordTable) {
        // A record below the frontier counts as settled unless the replicated state lists it. So the change must list
        // every unsettled record between the old frontier and the new one.
        self.untracked.sort_unstable();
        for (offset, record) in records.tracked().range(records.committed().frontier..change.frontier) {
            // A record with an ending, or a parked one, stays so until its own update is committed.
            if self.untracked.binary_search(offset).is_err() && !records.is_parked_or_ended(*offset) {
                self.unsettled.entry(*offset).or_insert_with(|| record.state);
            }
        }

        self.settled.sort_unstable();
        change.settled = self.settled.into_iter().collect();
        change.unsettled = RecordRun::group(self.unsettled);
        change.failures.sort_by_key(|failure| failure.offset);
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::queues::dispatcher::tests::leader::{at, table};

    fn propose(changes: &mut PendingChanges, records: &RecordTable) -> QueueChange {
        let mut change = QueueChange::default();
        assert!(changes.can_propose());
        changes.propose(&mut change, records, &mut MessageIds::default(), 9, Instant::now());
        change
    }

    #[test]
    fn a_commit_covers_only_the_updates_that_were_made_before_its_proposal() {
        let records = table(&[1, 1]);
        let mut changes = PendingChanges::new(at(0));
        changes.push_decision(at(0), Decision::End(Ending::Accepted, None), records.position());
        let first = changes.ticket();

        assert_eq!(propose(&mut changes, &records).frontier, at(1));
        changes.push_decision(at(1), Decision::End(Ending::Accepted, None), records.position());
        let second = changes.ticket();
        assert!(!changes.can_propose() && !changes.is_committed(first));

        assert_eq!(changes.finish_commit(), Some(1));
        assert!(changes.is_committed(first) && !changes.is_committed(second));
    }

    #[test]
    fn a_decision_on_an_unread_record_does_not_move_the_frontier() {
        let records = table(&[]);
        let mut changes = PendingChanges::new(at(0));
        changes.push_decision(at(5), Decision::End(Ending::Accepted, None), records.position());

        let change = propose(&mut changes, &records);
        assert_eq!((change.frontier, change.endings.get(at(5))), (at(0), Some(Ending::Accepted.bits())));
    }

    #[test]
    fn a_seek_waits_for_earlier_updates() {
        let records = table(&[]);
        let mut changes = PendingChanges::new(at(0));
        changes.force_commit();
        assert!(changes.request_seek(at(3)) && !changes.request_seek(at(4)));

        assert_eq!(propose(&mut changes, &records).seek, None);
        changes.finish_commit();
        changes.pop_committed();

        assert_eq!(propose(&mut changes, &records).seek, Some(Seek { offset: at(3), last_lock: 9 }));
        assert!(changes.is_seeking());
    }
}
