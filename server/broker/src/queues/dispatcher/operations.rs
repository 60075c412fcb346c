//! Record changes caused by operators, dead-lettering and retention, rather than by members.

use tidelog_proto::api::v1::RecordAction;
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_raft::RunningTime;
use tidelog_raft::queues::{DeadLetterWriter, Ending, FailureCause, Forget, RecordPhase, UnsettledRecord};

use super::{Decision, Dispatcher};
use crate::queues::record::Terms;

/// Eviction pauses while this many updates and dead letters, taken together, are waiting to be written.
pub(super) const EVICTING_MAX: usize = 1024;

/// How many records operators may add beyond `unsettled_max`, so that they can still repair a full queue.
const OPERATOR_ROOM: usize = 2_000;

/// The result of an action on a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Changed {
    /// The change will be durable once the current [`Dispatcher::ticket`] is committed.
    Yes,
    No,
    /// The record has a pending decision, waits for the end of a transaction, or its dead letter is being written.
    /// Repeat the action afterwards.
    Later,
    /// The log no longer has the record.
    Missing,
    /// The queue is at its size limit, and cannot keep state for another record.
    Full,
}

/// A record to copy to the dead-letter topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeadRecord {
    pub(crate) number: u64,
    pub(crate) offset: Offset,
    pub(crate) attempts: u32,
    pub(crate) cause: FailureCause,
    pub(crate) last_failure: Option<RaftIndex>,
}

/// What one periodic retention check asks the dispatcher to remove.
#[derive(Clone, Copy, Debug, Default)]
pub struct CleanUp {
    /// Unsettled records below this offset become dead letters.
    pub(crate) evict_below: Offset,
    /// Whether the queue counts as abandoned. If so, unread records below `evict_below` are skipped and counted as
    /// missed, instead of being dead-lettered.
    pub(crate) is_abandoned: bool,
    /// A task result has expired if its log entry lies before this index.
    pub(crate) results_before: RaftIndex,
    pub(crate) high_watermark: Offset,
    /// Whether the queue's delivery state has reached its size limit.
    pub(crate) is_full: bool,
}

impl Dispatcher {
    /// Applies an operator's action to a record below the last stable offset. `terms` is `None` if the log no longer
    /// has the record. `may_grow` is false if the queue's state has reached its size limit.
    pub(crate) fn change(
        &mut self,
        offset: Offset,
        action: RecordAction,
        terms: Option<&Terms>,
        may_grow: bool,
    ) -> Changed {
        let known = self.records.get(&offset);
        if self.seek.is_some()
            || known.is_some_and(|known| known.is_pending || matches!(known.state.phase, RecordPhase::Dead { .. }))
        {
            return Changed::Later;
        }
        let has_room = may_grow && self.has_operator_room();
        let phase = known.map(|known| known.state.phase);
        if matches!(action, RecordAction::Reset | RecordAction::Redrive) {
            return self.reset(offset, action == RecordAction::Redrive, terms, has_room);
        }
        if self.is_in_transaction(offset) {
            return Changed::Later;
        }
        if phase.is_none() {
            let is_new = offset >= self.position && self.committed.ending(offset).is_none();
            let is_unsettled = self.is_parked(offset) || (is_new && terms.is_some_and(|terms| !terms.is_excluded));
            if !is_unsettled {
                return Changed::No;
            }
            if !has_room && (is_new || action == RecordAction::DeadLetter) {
                return Changed::Full;
            }
            if !self.unpark(offset) {
                self.unread_counts.remove(offset, terms.map_or(0, |terms| terms.value_bytes));
                self.track(offset, UnsettledRecord::default());
            }
        }
        match (action, phase) {
            (RecordAction::DeadLetter, Some(RecordPhase::Blocking)) => return Changed::No,
            (_, Some(RecordPhase::Blocking)) => self.end_dead(offset),
            (RecordAction::Cancel, Some(RecordPhase::Locked { since_ms, is_detached, .. })) => {
                let phase = RecordPhase::Locked { since_ms, is_cancelled: true, is_detached };
                self.records.entry(offset).and_modify(|record| record.state.phase = phase);
                self.notify(offset, true);
                self.commit_lock(offset);
            }
            (RecordAction::Cancel, _) => self.end(offset, Ending::Cancelled),
            (RecordAction::DeadLetter, _) => {
                self.notify(offset, false);
                self.dead_letter(offset, FailureCause::Rejected, Some("dead-lettered by an operator".into()));
            }
            _ => {
                self.notify(offset, false);
                self.discarded.insert(offset);
                self.end(offset, Ending::Accepted);
            }
        }
        Changed::Yes
    }

    pub(super) fn has_operator_room(&self) -> bool {
        self.in_progress() < self.policy.unsettled_max + OPERATOR_ROOM
    }

    fn reset(&mut self, offset: Offset, only_dead: bool, terms: Option<&Terms>, has_room: bool) -> Changed {
        let phase = self.records.get(&offset).map(|record| record.state.phase);
        let applies = match (phase, self.committed.ending(offset)) {
            (Some(RecordPhase::Locked { .. } | RecordPhase::InTransaction { .. }), _) => false,
            (Some(RecordPhase::Blocking), _) | (None, Some(Ending::Dead { .. })) => true,
            (Some(_), _) | (None, Some(_)) => !only_dead,
            (None, None) if self.is_parked(offset) => !only_dead && self.committed.delayed.get(offset).is_some(),
            (None, None) if offset >= self.position => false,
            (None, None) if only_dead => offset < self.committed.known_from.max(self.log_start),
            (None, None) => terms.is_none_or(|terms| !terms.is_excluded),
        };
        let order = match terms {
            _ if !applies => return Changed::No,
            Some(terms) if offset >= self.evict_below.max(self.log_start) => terms.order.reset(),
            _ => return Changed::Missing,
        };
        match phase {
            None if !has_room => return Changed::Full,
            None => _ = self.track(offset, UnsettledRecord { order, ..UnsettledRecord::default() }),
            Some(_) => self.learn_order(offset, order),
        }
        let Some(record) = self.records.get_mut(&offset) else { return Changed::No };
        record.state.order = record.state.order.reset();
        // The reset record must wait for its turn if other records with its key are unsettled. This holds even for a
        // blocking dead letter: an operator may have dead-lettered it while another record with the key was in
        // progress.
        if matches!(phase, None | Some(RecordPhase::Blocking)) && self.keys.is_shared(record.state.order) {
            self.decide(offset, Decision::Block);
        } else {
            self.restart(offset);
        }
        Changed::Yes
    }

    /// Makes a record available again after an operator's reset, and clears its failed attempts.
    pub(super) fn restart(&mut self, offset: Offset) {
        // Assign a fresh lock ID that no member holds, so that late outcomes of earlier deliveries are rejected.
        self.last_lock += 1;
        self.clear_losses(offset);
        let state = UnsettledRecord { lock_id: self.last_lock, ..UnsettledRecord::default() };
        self.decide(offset, Decision::Keep(state, None));
    }

    /// Requests a seek, which runs once all earlier decisions are committed. Returns `false` if a seek to another
    /// offset is pending, or a record waits for the outcome of a transaction.
    pub(crate) fn seek(&mut self, offset: Offset) -> bool {
        !self.has_transactions() && *self.seek.get_or_insert(offset) == offset
    }

    /// Queues a revocation for every record that a member holds.
    pub(crate) fn revoke_all(&mut self) {
        self.records.keys().copied().collect::<Vec<_>>().into_iter().for_each(|offset| self.notify(offset, false));
    }

    /// Lists the records that must still be copied to the dead-letter topic, ordered by dead-letter number.
    pub(crate) fn dead(&self) -> impl Iterator<Item = DeadRecord> {
        self.dead.values().filter_map(|offset| {
            let UnsettledRecord { phase, attempts, last_failure, .. } = self.records.get(offset)?.state;
            let RecordPhase::Dead { number, cause } = phase else { return None };
            Some(DeadRecord { number, offset: *offset, attempts, cause, last_failure })
        })
    }

    /// Settles the dead records with a number below `end`: they are in the dead-letter topic, or there is none.
    pub(crate) fn settle_dead_letters(&mut self, end: u64) {
        for offset in self.dead.range(..end).map(|(_, offset)| *offset).collect::<Vec<_>>() {
            let has_key = self.records.get(&offset).is_some_and(|record| record.state.order.key().is_some());
            let may_have_key = self.policy.orders_by_key && offset >= self.position;
            if (has_key || may_have_key) && self.policy.blocks_on_dead_letter {
                self.move_to(offset, RecordPhase::Blocking);
            } else {
                self.end_dead(offset);
            }
        }
    }

    /// Settles the dead records that retention has deleted as missed. Call this when they cannot be copied.
    pub(crate) fn miss_deleted_dead(&mut self) {
        for offset in self.dead.values().copied().filter(|offset| *offset < self.log_start).collect::<Vec<_>>() {
            self.end(offset, Ending::Missed);
        }
    }

    pub(super) fn end_dead(&mut self, offset: Offset) {
        let last_failure = self.records.get(&offset).and_then(|record| record.state.last_failure);
        self.end(offset, Ending::Dead { last_failure: last_failure.unwrap_or_default() });
    }

    /// Returns the committed producer ID and target partition for dead letters. Returns `None` if there are none yet,
    /// or while a replacement is being committed.
    pub(crate) fn writer(&self) -> Option<DeadLetterWriter> {
        self.committed.dead_letter_writer.filter(|_| self.new_writer.is_none())
    }

    /// Checks whether [`Dispatcher::set_writer`] must be called before dead letters can be written.
    pub(crate) fn lacks_writer(&self) -> bool {
        self.writer().or(self.new_writer).is_none()
    }

    pub(crate) fn set_writer(&mut self, writer: DeadLetterWriter) {
        self.new_writer = Some(writer);
        self.advance_frontier(Offset::ZERO, 0);
    }

    /// Forgets the oldest message IDs if the IDs outnumber the unsettled records. Call this when the state's size limit
    /// prevents further reads. Otherwise the IDs alone would stall the queue until they expire.
    pub(crate) fn make_room(&mut self) {
        let unsettled = self.records.len() + self.committed.delayed.len() + self.committed.blocked.len();
        if unsettled < self.message_ids.len() && self.available.len() == 0 && self.updates.is_empty() {
            self.message_ids.forget_oldest();
            self.advance_frontier(self.position, 0);
        }
    }

    /// Forgets old history. Also commits the read position past skipped records, so that retention can delete them.
    pub(crate) fn clean_up(&mut self, demands: CleanUp, now: Option<&RunningTime>) {
        self.evict_below = demands.evict_below;
        if demands.is_abandoned {
            self.miss_below(demands.evict_below);
        }
        // Expire message IDs by the clock only if the queue has read the whole log, or needs the space. Otherwise an
        // old ID may still be needed to detect a duplicate among the unread records.
        let may_forget = self.position >= demands.high_watermark || demands.is_full;
        if let Some(time) = now.filter(|_| may_forget) {
            self.message_ids.forget_before(time.before(self.policy.dedup_window));
        }
        let (endings, results) = (&self.committed.endings, &self.committed.results);
        let endings_below = if demands.is_full { self.committed.frontier } else { self.log_start };
        if endings.first().is_some_and(|first| first < endings_below) {
            self.forget.endings_below = endings_below;
        }
        if results.value_min().is_some_and(|index| index < demands.results_before.get()) {
            self.forget.results_before = demands.results_before;
        }
        let next_tracked = self.records.range(self.committed.frontier..).next();
        let frontier = next_tracked.map_or(self.position, |(offset, _)| self.position.min(*offset));
        let forgets = self.forget != Forget::default() || self.message_ids.has_forgotten();
        if forgets || frontier > self.committed.frontier {
            self.advance_frontier(frontier, 0);
        }
    }

    /// Evicts old unsettled records, a limited number per call. Records below `log_start` are already deleted, and are
    /// settled as missed. Other records below `evict_below` are dead-lettered. Records that a member or a
    /// transaction holds are left alone.
    pub(crate) fn evict(&mut self, log_start: Offset) {
        self.log_start = log_start;
        self.miss_below(log_start);
        let (end, room) =
            (log_start.max(self.evict_below), EVICTING_MAX.saturating_sub(self.updates.len() + self.dead.len()));
        if end == Offset::ZERO || self.seek.is_some() {
            return;
        }
        let tracked = self.records.range(..end).filter(|(_, record)| {
            let phase = record.state.phase;
            !record.is_pending
                && matches!(phase, RecordPhase::Available | RecordPhase::Waiting { .. } | RecordPhase::Blocking)
        });
        let parked = [&self.committed.delayed, &self.committed.blocked]
            .into_iter()
            .flat_map(|parked| parked.iter().map(|(offset, _)| offset).take_while(|offset| *offset < end));
        let parked = parked.filter(|offset| !self.records.contains_key(offset));
        for offset in tracked.map(|(offset, _)| *offset).chain(parked).take(room).collect::<Vec<_>>() {
            self.unpark(offset);
            match self.records.get(&offset).map(|record| record.state.phase) {
                Some(RecordPhase::Blocking) => self.end_dead(offset),
                _ if offset < log_start => self.end(offset, Ending::Missed),
                _ => self.dead_letter(offset, FailureCause::Retention, None),
            }
        }
    }

    /// Skips the unread records below an offset, and counts them as missed.
    fn miss_below(&mut self, end: Offset) {
        if self.position < end {
            let missed = self.unread(end);
            self.position = end;
            self.unread_counts.forget(|offsets| offsets.start < end);
            self.forget.endings_below = self.forget.endings_below.max(end);
            self.advance_frontier(end, missed);
        }
    }
}
