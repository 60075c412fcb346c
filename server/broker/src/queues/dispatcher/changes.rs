//! Batches the dispatcher's pending updates into changes to the replicated state. Once a change is committed,
//! applies it to the dispatcher.

use std::collections::BTreeMap;

use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_raft::queues::{
    Delay, Ending, Forget, OffsetMap, QueueChange, QueueSummary, RecordPhase, RecordRun, Seek, TaskResult,
    UnsettledRecord,
};

use super::{Decision, Dispatcher, LOCK_BLOCK, Now, Ticket, Update, next_delayed_ms};

/// Pending updates are batched into one log entry until its estimated size reaches this limit.
const CHANGE_BYTES_MAX: usize = 256 * 1024;

/// Limits on how many final record outcomes (endings) and task results the state keeps. When a limit is exceeded, the
/// oldest tenth is removed.
const ENDINGS_MAX: usize = 100_000;
const RESULTS_MAX: usize = 1_000_000;

impl Dispatcher {
    /// Returns a ticket that covers all decisions made so far. Pass it to `is_committed` to learn when they are
    /// durable.
    pub(crate) fn ticket(&self) -> Ticket {
        Ticket(self.done.0 + self.updates.len() as u64)
    }

    /// Checks whether all decisions up to a ticket are committed.
    pub(crate) fn is_committed(&self, ticket: Ticket) -> bool {
        ticket <= self.done
    }

    /// Returns the next change to commit, if there is one. Returns `None` while the previous change is in flight.
    pub(crate) fn next_change(&mut self, now: Now) -> Option<QueueChange> {
        if self.in_flight.is_some() || (self.updates.is_empty() && self.seek.is_none()) {
            return None;
        }
        let QueueSummary { version, frontier, .. } = self.committed;
        let mut change = QueueChange {
            queue: self.takeover.queue,
            version,
            frontier,
            seek: (version == 0).then_some(Seek { offset: frontier, last_lock: 0 }),
            // Reserves the next block of lock IDs when half of the current one is used.
            lock_blocks: ((self.last_lock + LOCK_BLOCK / 2) / LOCK_BLOCK)
                .saturating_sub(self.takeover.epoch.get().into()),
            dead_letter_writer: self.new_writer,
            ..QueueChange::default()
        };
        if let Some(offset) = self.seek.filter(|_| self.updates.is_empty()) {
            self.in_flight = Some((0, now.instant));
            return Some(QueueChange {
                frontier: offset,
                seek: Some(Seek { offset, last_lock: self.last_lock }),
                ..change
            });
        }
        let taken = self.collect_updates(&mut change);
        change.message_ids = self.message_ids.within(frontier..change.frontier);
        change.forget = self.take_forget(taken == self.updates.len());
        self.in_flight = Some((taken, now.instant));
        Some(change)
    }

    /// Commits where a queue without state starts, so that the next leader does not choose a later offset.
    pub(crate) fn commit_start(&mut self) {
        self.advance_frontier(self.committed.frontier, 0);
    }

    /// Checks whether the change in flight is a seek. After its commit, a new dispatcher must replace this one.
    pub(crate) fn is_seeking(&self) -> bool {
        matches!(self.in_flight, Some((0, _)))
    }

    /// Applies the in-flight change, now committed at log index `index`. `summary` is the state after that entry. Calls
    /// `decided` for each record whose decision is now durable.
    pub(crate) fn committed(
        &mut self,
        index: RaftIndex,
        summary: QueueSummary,
        now: Now,
        mut decided: impl FnMut(Offset),
    ) {
        let Some((taken, _)) = self.in_flight.take() else { return };
        self.next_delayed_ms = next_delayed_ms(&summary);
        self.new_writer.take_if(|writer| summary.dead_letter_writer == Some(*writer));
        self.committed = summary;
        self.done.0 += taken as u64;
        let mut keys = Vec::new();
        for _ in 0..taken {
            let Some(Update::Record { offset, decision: Some(decision), .. }) = self.updates.pop_front() else {
                continue;
            };
            decided(offset);
            self.discarded.remove(&offset);
            if let Decision::Keep(state, failure) = decision {
                let last_failure = failure.map(|_| index).or(state.last_failure);
                if let Some(record) = self.records.get_mut(&offset) {
                    record.state = UnsettledRecord { order: record.state.order, last_failure, ..state };
                }
                self.enter(offset, now);
            } else if let Some(mut record) = self.records.remove(&offset) {
                let order = record.state.order;
                self.sizes.set(offset, &mut record, false);
                if matches!(decision, Decision::Block) && self.policy.length_bytes_max.is_some() {
                    self.sizes.park(offset, record.value_bytes);
                }
                match decision {
                    Decision::Block => self.keys.parked(order, offset),
                    _ => self.keys.deactivate(order),
                }
                keys.extend(order.key().map(|_| order));
            }
        }
        keys.into_iter().for_each(|order| self.unblock(order, now));
        if self.updates.is_empty() {
            self.updates.shrink_to(1024);
        }
    }

    /// Adds the oldest pending updates to `change`, up to its size limit. Returns how many it added.
    fn collect_updates(&self, change: &mut QueueChange) -> usize {
        let (mut unsettled, mut settled, mut untracked) = (BTreeMap::new(), Vec::new(), Vec::new());
        let (mut taken, mut bytes) = (0, 0);
        while let Some(update) = self.updates.get(taken).filter(|_| bytes < CHANGE_BYTES_MAX) {
            taken += 1;
            let (offset, is_read, decision) = match update {
                Update::Record { offset, is_read, decision } => (*offset, *is_read, decision),
                Update::Frontier { frontier, missed } => {
                    (change.frontier, change.missed) = (change.frontier.max(*frontier), *missed);
                    break;
                }
            };
            bytes += 16;
            if is_read {
                change.frontier = change.frontier.max(offset.next());
            }
            let current = || self.records.get(&offset).map_or_default(|record| record.state);
            match decision {
                None => {
                    if let state @ UnsettledRecord { phase: RecordPhase::Locked { .. }, .. } = current() {
                        unsettled.insert(offset, state);
                    }
                }
                Some(Decision::Keep(state, failure)) => {
                    unsettled.insert(offset, UnsettledRecord { order: current().order, ..*state });
                    change.failures.extend(failure.as_deref().cloned());
                    bytes += if failure.is_some() { 256 } else { 0 };
                }
                Some(Decision::End(ending, result)) => {
                    change.accepted += u64::from(*ending == Ending::Accepted);
                    change.results.extend(result.clone().map(|value| TaskResult { offset, value }));
                    bytes += result.as_ref().map_or(0, bytes::Bytes::len);
                    match ending {
                        Ending::Accepted if is_read => settled.push(offset),
                        _ => change.endings.insert(offset, ending.bits()),
                    }
                }
                Some(Decision::Delay(due_ms)) => {
                    change
                        .delayed
                        .insert(offset, Delay { due_ms: *due_ms, priority: current().order.priority() }.bits());
                }
                Some(Decision::Block) => change.blocked.insert(offset, current().order.bits()),
            }
            if !matches!(decision, None | Some(Decision::Keep(..))) {
                unsettled.remove(&offset);
                untracked.push(offset);
            }
        }
        untracked.sort_unstable();
        // A record below the frontier counts as settled unless the replicated state lists it. So the change must list
        // every unsettled record between the old frontier and the new one.
        for (offset, record) in self.records.range(self.committed.frontier..change.frontier) {
            // A record with an ending, or a parked one, stays so until its own update is committed.
            let is_listed = || self.committed.ending(*offset).is_some() || self.is_parked(*offset);
            if untracked.binary_search(offset).is_err() && !is_listed() {
                unsettled.entry(*offset).or_insert_with(|| record.state);
            }
        }
        settled.sort_unstable();
        change.settled = settled.into_iter().collect();
        change.unsettled = RecordRun::group(unsettled);
        change.failures.sort_by_key(|failure| failure.offset);
        taken
    }

    /// Returns which old outcomes, results and message IDs the next change removes from the replicated state.
    fn take_forget(&mut self, has_all_updates: bool) -> Option<Forget> {
        let excess = |map: &OffsetMap, max: usize| {
            let first_kept = map.len().checked_sub(max).and_then(|over| map.iter().nth(over + max / 10));
            first_kept.map_or(Offset::ZERO, |(offset, _)| offset)
        };
        let mut forget = std::mem::take(&mut self.forget);
        forget.endings_below = forget.endings_below.max(excess(&self.committed.endings, ENDINGS_MAX));
        forget.results_below = forget.results_below.max(excess(&self.committed.results, RESULTS_MAX));
        // Remove expired message IDs only if this change includes all pending decisions, because one of them may drop a
        // duplicate. If the ID were removed and that decision lost, the next leader would deliver the duplicate.
        if has_all_updates {
            forget.ids_below = self.message_ids.remove_forgotten();
        }
        (forget != Forget::default()).then_some(forget)
    }
}
