//! Decides what happens to each record that the queue reads from the log. Applies the filter, deduplication, ordering
//! by key, delays and expiry.

use std::sync::Arc;

use tidelog_proto::ids::Offset;
use tidelog_proto::queue::PRIORITY_MAX;
use tidelog_raft::ConfirmedTime;
use tidelog_raft::queues::{Delay, Ending, FailureCause, MessageId, RecordPhase, UnsettledRecord};

use super::expiry::{CONFIRMATION_INTERVAL, DISPUTE_INTERVAL};
use super::{Decision, Dispatcher, Now, Update};
use crate::queues::record::{QueuedRecord, Terms, delay_max, millis};

/// A queue keeps reading the log until this many records are available for delivery. It does so without members too, so
/// that its counts by state are exact up to this backlog.
const READ_AHEAD: usize = 1024;

/// Maximum number of records per read.
const READ_RECORDS: usize = 4096;

/// How many delayed records may become available although the queue's state is at its size limit.
const WOKEN_WHEN_FULL: usize = 64;

/// The dispatcher stops reading the log while this many updates are uncommitted, which bounds its memory.
const UPDATES_MAX: usize = 4096;

/// The dispatcher commits its read position at the latest after this many offsets. That commit lists every unsettled
/// record in between, so this limit bounds its size.
const FRONTIER_LAG_MAX: u64 = 16_384;

/// Maximum number of records whose content is reloaded from the log in one read.
const RELOAD_MAX: usize = 256;

/// Why a record cannot be delivered now.
pub(super) enum Obstacle {
    Dead(FailureCause, Option<Arc<str>>),
    Expired(ConfirmedTime),
    /// The record seems to be too late or too far ahead, but no majority confirms the time.
    Unconfirmed,
    /// The record's deadline lies in time that was just lost, so a wrong clock may have passed it.
    Disputed,
    NotDue(i64),
}

impl Dispatcher {
    /// Returns how many new records the dispatcher wants to read from the log. Returns 0 if enough records are
    /// available, or if a limit is reached.
    pub(crate) fn wanted(&self, has_members: bool) -> usize {
        let is_short = self.available.len() < READ_AHEAD && !self.cache.is_full();
        let reads_ahead = self.policy.has_priority || self.policy.limits_length() || is_short;
        // Overdue records are older than unread ones, and go first. A queue with a maximum length must read to count.
        let yields = self.has_overdue && (!self.policy.limits_length() || self.available.len() < READ_AHEAD);
        let is_busy = self.updates.len() >= UPDATES_MAX || yields || self.seek.is_some();
        if is_busy || self.policy.is_restoring || !(reads_ahead || self.available.len() == 0) {
            return 0;
        }
        // The queue may have to pass many delayed, blocked or filtered records before it finds a deliverable one. Use
        // large reads then, even without members.
        let is_scanning = !self.updates.is_empty() || self.policy.filter.is_some();
        let batch = if has_members || is_scanning { READ_RECORDS } else { READ_AHEAD };
        // If enough records are available, wait until there is room for many more. Even a read of one record decodes a
        // whole batch.
        let room_min = if self.available.len() < READ_AHEAD { 0 } else { READ_AHEAD / 4 };
        // Unread entries in `records` do not count against the limit. Otherwise they could prevent their own read from
        // the log.
        let read = self.in_progress().saturating_sub(self.records.range(self.position..).count());
        let room = self.policy.unsettled_max.saturating_sub(read);
        if room < room_min { 0 } else { batch.min(room) }
    }

    /// Returns how many more records the dispatcher can hold before it reaches `unsettled_max`.
    pub(super) fn room(&self) -> usize {
        self.policy.unsettled_max.saturating_sub(self.in_progress())
    }

    /// Returns how many records count towards `unsettled_max`.
    pub(super) fn in_progress(&self) -> usize {
        self.records.len() - self.scheduled
    }

    /// Adds the records that were read from [`Dispatcher::position`] up to `next_offset`. Gaps in the offsets, such as
    /// those of compaction and aborted transactions, count as settled. Returns the number of records that are not meant
    /// for this queue.
    pub(crate) fn admit(&mut self, records: Vec<QueuedRecord>, next_offset: Offset, now: Now) -> u64 {
        let (from, mut skipped) = (self.position, 0);
        self.position = from.max(next_offset);
        if self.expiry.is_following {
            self.expiry.arrived = Some(now.instant);
        }
        if self.policy.limits_length() {
            self.mirrored.note(&records);
        }
        let blocking = self
            .records
            .range(from..self.position)
            .filter(|(_, record)| record.state.phase == RecordPhase::Blocking && !record.is_pending);
        let blocking: Vec<Offset> = blocking.map(|(offset, _)| *offset).collect();
        for record in records.into_iter().filter(|record| record.content.offset >= from.get()) {
            if record.terms.is_excluded {
                skipped += 1;
            } else {
                self.admit_one(record, now);
            }
        }
        self.unread_counts.advance(self.position);
        blocking.into_iter().for_each(|offset| self.enter(offset, now));
        if self.position.get() - self.requested_frontier.max(self.committed.frontier).get() >= FRONTIER_LAG_MAX {
            self.advance_frontier(self.position, 0);
        }
        skipped
    }

    fn admit_one(&mut self, record: QueuedRecord, now: Now) {
        let (offset, order) = (Offset::new(record.content.offset), record.terms.order);
        let id = record.terms.message_id.map(|(hash, append_ms)| MessageId { offset, append_ms, hash });
        let first = id.and_then(|id| self.message_ids.add(id, millis(self.policy.dedup_window)));
        self.unread_counts.remove(offset, record.terms.value_bytes);
        // Most records lie behind all tracked ones, and need no search.
        if self.records.last_key_value().is_some_and(|(last, _)| offset <= *last) && self.records.contains_key(&offset)
        {
            return self.learn_order(offset, order);
        }
        if self.committed.ending(offset).is_some() || self.is_parked(offset) {
            return;
        }
        let (is_blocked, state) = (self.keys.is_busy(order), UnsettledRecord { order, ..UnsettledRecord::default() });
        let tracked = self.track(offset, state);
        tracked.value_bytes = Some(record.terms.value_bytes);
        tracked.priority_step = record.terms.priority_step;
        if let Some(first) = first {
            self.end(offset, Ending::Duplicate { distance: offset.get().saturating_sub(first.get()) });
        } else if is_blocked {
            self.decide(offset, Decision::Block);
        } else if let Some(obstacle) = self.obstacle(offset, &state, &record.terms, now) {
            self.hold_back(offset, obstacle, now);
        } else {
            self.enter(offset, now);
            self.cache.offer(record);
        }
    }

    /// Queues an update that advances the frontier. Below the frontier, a record counts as settled unless the
    /// replicated state lists it.
    pub(super) fn advance_frontier(&mut self, frontier: Offset, missed: u64) {
        self.requested_frontier = self.requested_frontier.max(frontier);
        self.updates.push_back(Update::Frontier { frontier, missed });
    }

    /// Returns the offsets of records whose content must be reloaded from the log: the next record to deliver, and some
    /// that follow it. Empty if the content of the next record is in memory.
    pub(crate) fn unloaded(&self) -> Vec<Offset> {
        let is_missing = |offset: &Offset| self.cache.get(*offset).is_none();
        if self.available.next().filter(is_missing).is_none() {
            return Vec::new();
        }
        let mut offsets: Vec<Offset> = self.available.upcoming().take(RELOAD_MAX).filter(is_missing).collect();
        // Sort all but the first offset. The next record to deliver must be read first, because the read may stop
        // early.
        offsets[1..].sort_unstable();
        offsets
    }

    /// Frees the cached content of all records except the next one, whose expiry the dispatcher watches.
    pub(crate) fn unload(&mut self) {
        self.cache.keep_only(self.available.next());
    }

    /// Frees large content while the queue has no members, and has it reloaded for the first. Call it before deliveries.
    pub(crate) fn note_members(&mut self, has_members: bool) {
        self.expiry.has_members = has_members;
        if !has_members {
            self.cache.strip_content();
        } else if self.cache.is_stripped {
            self.cache.clear();
        }
    }

    /// Caches the content of records that were reloaded from the log. An entry is `None` if the log no longer has the
    /// record.
    pub(crate) fn load(&mut self, records: Vec<(Offset, Option<QueuedRecord>)>) {
        if self.cache.is_full() {
            self.cache.clear();
        }
        for (offset, record) in records {
            let known = self.records.get(&offset);
            if known.is_some_and(|known| known.state.phase == RecordPhase::Available && !known.is_pending) {
                match record {
                    Some(record) => {
                        self.learn_step(offset, record.terms.priority_step);
                        self.cache.offer(record);
                    }
                    None if offset < self.log_start => self.end(offset, Ending::Missed),
                    None => self.end(offset, Ending::Compacted),
                }
            }
        }
    }

    /// Moves an available record to its place within its priority.
    fn learn_step(&mut self, offset: Offset, step: u8) {
        let Some(record) = self.records.get_mut(&offset).filter(|record| record.priority_step != step) else { return };
        let is_listed = self.available.remove(offset, record);
        record.priority_step = step;
        if is_listed {
            self.available.insert(offset, record);
        }
    }

    /// Returns the next record to deliver, if its content is in memory. On the way, removes records that turn out to be
    /// undeliverable, such as expired or delayed ones.
    pub(super) fn next_deliverable(&mut self, now: Now) -> Option<Offset> {
        loop {
            let offset = self.available.next()?;
            match self.obstacle(offset, &self.records.get(&offset)?.state, &self.cache.get(offset)?.terms, now) {
                Some(obstacle) => self.hold_back(offset, obstacle, now),
                None => return Some(offset),
            }
        }
    }

    /// Makes delayed records available once they are due. `may_grow` is false if the queue's state has reached its size
    /// limit.
    pub(crate) fn wake(&mut self, now: Now, may_grow: bool) {
        self.may_grow = may_grow;
        if self.done < self.woken || self.seek.is_some() {
            return;
        }
        self.has_overdue = self.next_delayed_ms.is_some_and(|due_ms| due_ms <= now.ms);
        // Wake a few records even if the queue's state is at its size limit, because only deliveries can shrink the
        // state.
        let room =
            if may_grow { self.room() } else { WOKEN_WHEN_FULL.saturating_sub(self.in_progress()).min(self.room()) };
        let is_short = self.policy.has_priority || self.available.len() < READ_AHEAD;
        if !self.has_overdue || !is_short || room == 0 {
            return;
        }
        let count = room.min(READ_AHEAD);
        let due = self.committed.delayed.smallest(Delay { due_ms: now.ms, priority: PRIORITY_MAX }.bits(), count);
        self.has_overdue = due.len() == count;
        for offset in due {
            if self.unpark(offset) {
                self.move_to(offset, RecordPhase::Available);
            }
        }
        self.woken = self.ticket();
    }

    pub(super) fn obstacle(
        &self,
        offset: Offset,
        state: &UnsettledRecord,
        terms: &Terms,
        now: Now,
    ) -> Option<Obstacle> {
        let is_reset = state.order.is_reset();
        match &terms.defect {
            Some((FailureCause::InvalidHeader, _)) if is_reset => {}
            Some((cause, reason)) => return Some(Obstacle::Dead(*cause, Some(Arc::clone(reason)))),
            None => {}
        }
        // `attempts_max` may have been lowered since the record last failed, so check it again.
        if self.policy.attempts_max.is_some_and(|attempts_max| state.attempts >= attempts_max) {
            return Some(Obstacle::Dead(FailureCause::Retry, None));
        }
        if is_reset {
            return None;
        }
        if let Some(obstacle) = self.check_expiry(offset, state, terms, now) {
            return Some(obstacle);
        }
        if offset < self.evict_below {
            return Some(Obstacle::Dead(FailureCause::Retention, None));
        }
        let due_ms = terms.deliver_ms.filter(|due_ms| *due_ms > now.ms)?;
        // A step back of the time must not make delays too long.
        if due_ms - now.ms.max(self.expiry.last_append_ms) > millis(delay_max(self.retention, &self.policy)) {
            if now.confirmed.is_none() {
                return Some(Obstacle::Unconfirmed);
            }
            let reason = "the delay is longer than retention_ms plus retention_hold_ms, or than 10 years";
            return Some(Obstacle::Dead(FailureCause::Retention, Some(reason.into())));
        }
        Some(Obstacle::NotDue(due_ms.min(self.expires_ms(offset, state, terms, now).unwrap_or(due_ms))))
    }

    pub(super) fn hold_back(&mut self, offset: Offset, obstacle: Obstacle, now: Now) {
        // The compact map of delayed records stores no key, lock ID or failures. So a record can be parked there only
        // if it has none of these.
        let can_park = |state: &UnsettledRecord| state.order.key().is_none() && state.lock_id == 0;
        match obstacle {
            Obstacle::Dead(cause, reason) => self.dead_letter(offset, cause, reason),
            Obstacle::Expired(time) => self.expire(offset, time),
            Obstacle::Unconfirmed => self.set_aside(offset, now.instant + CONFIRMATION_INTERVAL),
            Obstacle::Disputed => self.set_aside(offset, now.instant + DISPUTE_INTERVAL),
            Obstacle::NotDue(due_ms) if self.records.get(&offset).is_some_and(|record| can_park(&record.state)) => {
                self.decide(offset, Decision::Delay(due_ms));
            }
            Obstacle::NotDue(due_ms) => self.move_to(offset, RecordPhase::Waiting { due_ms }),
        }
    }
}
