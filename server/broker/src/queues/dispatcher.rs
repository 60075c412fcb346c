//! Decides which records of a partition a queue delivers, and what has to be committed. Does no I/O: the caller passes
//! the time, and the random seed for the jitter of retry delays.
//!
//! Only the partition's leader has a dispatcher, which it builds from the replicated state. A *decision* changes the
//! state of one record, and takes effect once it is committed. While a record has an uncommitted decision, further
//! requests for that record must wait and be retried. If a commit fails, the dispatcher is discarded instead of rolled
//! back.
//!
//! [`Dispatcher`] only coordinates: it asks the owners of the state, and applies their answers in the right order.
//!
//! - `records`: the unsettled records, and which one is next. `status` reports on them
//! - `changes`: the decisions that wait for their commit
//! - `locks`, `holder`: lock IDs, and the members that hold locks
//! - `admission`: how many records are read or woken. `message_ids` finds the duplicates among them
//! - `expiry`, `lost_time`, `length`, `retention`: when a record must leave undelivered. `obstacle` names the reasons
//! - `settlement`, `retries`, `operators`: what a member's outcome or an operator's action means
//! - `dead_letters`, `transactions`: records that wait for a write elsewhere

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::api::v1::{self, RecordAction};
use tidelog_proto::ids::{LeaderEpoch, Offset, ProducerId, RaftIndex};
use tidelog_raft::metadata::QueuePolicy;
use tidelog_raft::queues::{
    DeadLetterWriter, Ending, Failure, FailureCause, MessageId, QueueChange, QueueNumber, QueueState, QueueSummary,
    RecordOrder, RecordPhase, Seek, UnsettledRecord,
};
use tidelog_raft::transactions::Outcome as TransactionOutcome;
use tidelog_raft::{ConfirmedTime, RunningTime};
use tokio::time::Instant;

use crate::queues::record::{QueuedRecord, Terms, millis};
use crate::removal::Removal;

mod admission;
mod changes;
mod dead_letters;
mod expiry;
mod holder;
mod length;
mod locks;
mod lost_time;
mod message_ids;
mod now;
mod obstacle;
mod operators;
mod records;
mod retention;
mod retries;
mod settlement;
mod status;
#[cfg(test)]
mod tests;
mod transactions;

use admission::Admission;
pub(crate) use changes::Ticket;
use changes::{Decision, PendingChanges};
use dead_letters::DeadLetters;
use expiry::{CONFIRMATION_INTERVAL, DISPUTE_INTERVAL, Expiry, TimeJump};
pub(crate) use holder::Holder;
use length::LengthLimit;
pub(crate) use locks::Notice;
use locks::{Locks, UncommittedLock};
pub(crate) use lost_time::LostTime;
use message_ids::MessageIds;
pub(crate) use now::Now;
use obstacle::{Candidate, Obstacle};
pub(crate) use operators::Changed;
pub(crate) use records::DeadRecord;
use records::{LockTimer, RecordTable, Timeout};
pub(crate) use retention::CleanUp;
use retention::Retention;
use retries::{Backoff, FailedAttempt};
pub(crate) use settlement::{Outcome, Settled};
use status::Status;
use transactions::{EndedTransaction, TransactionalAccepts};

/// Upper bounds on the state of one tracked record, one message ID and the size of one blocked record.
const RECORD_ENCODED_BYTES: usize = 64;
const RECORD_MEMORY_BYTES: usize = 384;
const MESSAGE_ID_ENCODED_BYTES: usize = 40;
const MESSAGE_ID_MEMORY_BYTES: usize = 128;
const PARKED_SIZE_MEMORY_BYTES: usize = 64;

/// What a new dispatcher must know besides the replicated state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Takeover {
    pub(crate) queue: QueueNumber,
    pub(crate) epoch: LeaderEpoch,
    /// The last lock ID that the previous dispatcher on this broker issued, or 0.
    pub(crate) last_lock: u64,
    /// An earlier dispatcher may have delivered records below this offset.
    pub(crate) delivered_end: Offset,
    pub(crate) jitter_seed: u64,
}

/// Decides which records of one partition are delivered to the members of one queue, and tracks each delivery.
#[derive(Debug)]
pub(crate) struct Dispatcher {
    queue: QueueNumber,
    policy: Arc<QueuePolicy>,
    records: RecordTable,
    changes: PendingChanges,
    locks: Locks,
    admission: Admission,
    message_ids: MessageIds,
    expiry: Expiry,
    length: LengthLimit,
    retention: Retention,
    backoff: Backoff,
    dead_letters: DeadLetters,
    transactions: TransactionalAccepts,
}

impl Dispatcher {
    /// Creates a dispatcher that resumes from the queue's committed state.
    pub(crate) fn new(takeover: Takeover, state: &QueueState, policy: Arc<QueuePolicy>, now: Now) -> Self {
        let summary = &state.summary;
        let mut dispatcher = Self {
            queue: takeover.queue,
            policy,
            records: RecordTable::new(summary.clone()),
            changes: PendingChanges::new(summary.frontier),
            locks: Locks::new(&takeover, state, now),
            admission: Admission::new(summary),
            message_ids: state.message_ids.iter().copied().collect(),
            expiry: Expiry::default(),
            length: LengthLimit::default(),
            retention: Retention::default(),
            backoff: Backoff::new(takeover.jitter_seed),
            dead_letters: DeadLetters::new(summary),
            transactions: TransactionalAccepts::default(),
        };

        for (offset, record) in &state.unsettled {
            dispatcher.track(*offset, *record);
            dispatcher.enter(*offset, now);
            if let RecordPhase::InTransaction { producer_id, .. } = record.phase {
                dispatcher.transactions.add(producer_id, *offset);
            }
        }

        for (offset, order) in summary.blocked.iter() {
            dispatcher.records.restore_blocked(offset, RecordOrder::from_bits(order));
            dispatcher.unblock(RecordOrder::from_bits(order), now);
        }

        dispatcher.records.size_blocked(&dispatcher.policy);
        dispatcher
    }

    /// Updates the queue's configs and its topic's retention time. Only later decisions use the new values.
    pub(crate) fn configure(&mut self, policy: Arc<QueuePolicy>, retention: Option<Duration>) {
        if policy != self.policy {
            // Discard the cached records, because their expiry and other `Terms` were computed from the old configs.
            self.records.cache_mut().clear();
        }
        if policy.length_bytes_max.is_some() != self.policy.length_bytes_max.is_some() {
            self.records.size_blocked(&policy);
        }
        self.length.configure(&self.policy, &policy);

        self.policy = policy;
        self.retention.set_time(retention);
    }

    pub(crate) fn queue(&self) -> QueueNumber {
        self.queue
    }

    /// Returns the records, for questions about them.
    pub(crate) const fn records(&self) -> &RecordTable {
        &self.records
    }

    /// Returns a view for reports on records.
    pub(crate) const fn status(&self) -> Status<'_> {
        Status::new(&self.records, self.retention.log_start())
    }

    /// Counts the records below `end` by state, and reports the limits. Iterates over all tracked records.
    pub(crate) fn describe(&self, end: Offset) -> v1::QueuePartition {
        let counts = self.status().counts(end, self.admission.next_delayed_ms());
        v1::QueuePartition {
            state_bytes: (self.bytes().0 - self.records.committed().chunk_bytes()) as u64,
            is_full: self.admission.is_full(&self.records, &self.policy, counts.unread > 0),
            length: self.policy.length_bytes_max.map(|_| self.length.describe(&self.records)),
            ..counts
        }
    }

    /// Returns upper bounds on the size of the queue's state, as (encoded bytes, bytes in memory). The encoded size
    /// includes the records that are not committed yet.
    pub(crate) fn bytes(&self) -> (usize, usize) {
        let maps = self.records.committed().bytes();
        let records = self.records.tracked().len();
        let ids = self.message_ids.len();
        let encoded = maps + records * RECORD_ENCODED_BYTES + ids * MESSAGE_ID_ENCODED_BYTES;

        let for_ids = (ids + self.length.id_count()) * MESSAGE_ID_MEMORY_BYTES;
        let for_sizes = self.records.sizes().parked().len() * PARKED_SIZE_MEMORY_BYTES;
        let memory = maps + records * RECORD_MEMORY_BYTES + for_ids + for_sizes + self.records.cache().bytes();

        (encoded, memory)
    }

    /// Returns when the dispatcher must next run, if no event occurs before then.
    pub(crate) fn next_due(&self, now: Now) -> Option<Instant> {
        let timer = self.records.next_timer();
        let lock = self.locks.oldest_uncommitted().map(|lock| lock.commit_due());
        let delayed = self.admission.next_delayed_ms().filter(|ms| *ms > now.ms).map(|ms| now.wake_at(ms));
        let commit = self.changes.commit_due().filter(|due| *due > now.instant);
        let expiry = self.expiry.next_due(&self.records, &self.policy, now);

        [timer, lock, self.locks.paused_until(), delayed, commit, expiry].into_iter().flatten().min()
    }

    // Reading the log

    /// Returns how many new records the dispatcher wants to read from the log. Returns 0 if enough records are
    /// available, or if a limit is reached.
    pub(crate) fn wanted(&self, has_members: bool) -> usize {
        self.admission.wanted(&self.records, &self.changes, &self.policy, has_members)
    }

    /// Adds the records that were read from [`RecordTable::position`] up to `next_offset`. Gaps in the offsets, such as
    /// those of compaction and aborted transactions, count as settled. Returns the number of records that are not meant
    /// for this queue.
    pub(crate) fn admit(&mut self, read: Vec<QueuedRecord>, next_offset: Offset, now: Now) -> u64 {
        let from = self.records.position();
        self.records.advance_position(next_offset);
        self.expiry.note_read(now.instant);
        self.length.note_read(&read, &self.policy);

        // The read shows whether these dead letters have a key to block.
        let tracked = self.records.tracked().range(from..self.records.position());
        let blocking = tracked.filter(|(_, record)| record.state.phase == RecordPhase::Blocking && !record.is_pending);
        let blocking: Vec<Offset> = blocking.map(|(offset, _)| *offset).collect();

        let mut skipped = 0;
        for record in read.into_iter().filter(|record| record.content.offset >= from.get()) {
            if record.terms.is_excluded {
                skipped += 1;
            } else {
                self.admit_one(record, now);
            }
        }

        self.length.advance(self.records.position());
        for offset in blocking {
            self.enter(offset, now);
        }
        self.changes.follow_position(&self.records);
        skipped
    }

    fn admit_one(&mut self, record: QueuedRecord, now: Now) {
        let offset = Offset::new(record.content.offset);
        let order = record.terms.order;
        let id = record.terms.message_id.map(|(hash, append_ms)| MessageId { offset, append_ms, hash });
        let original = id.and_then(|id| self.message_ids.add(id, millis(self.policy.dedup_window)));
        self.length.remove_unread(offset, record.terms.value_bytes);

        // Most records lie behind all tracked ones, and need no search.
        let may_be_tracked = self.records.tracked().last_key_value().is_some_and(|(last, _)| offset <= *last);
        if may_be_tracked && self.records.is_tracked(offset) {
            return self.records.learn_order(offset, order);
        }
        if self.records.is_parked_or_ended(offset) {
            return;
        }

        let is_blocked = self.records.keys().is_busy(order);
        let state = UnsettledRecord { order, ..UnsettledRecord::default() };
        self.records.track_read(offset, state, &record.terms, self.expiry.arrived());

        if let Some(original) = original {
            self.end(offset, Ending::Duplicate { distance: offset.get().saturating_sub(original.get()) });
        } else if is_blocked {
            self.decide(offset, Decision::Block);
        } else if let Some(obstacle) = self.obstacle(&Candidate { offset, state: &state, terms: &record.terms }, now) {
            self.hold_back(offset, obstacle, now);
        } else {
            self.enter(offset, now);
            self.records.cache_mut().offer(record);
        }
    }

    /// Caches the content of records that were reloaded from the log. An entry is `None` if the log no longer has the
    /// record.
    pub(crate) fn load(&mut self, records: Vec<(Offset, Option<QueuedRecord>)>) {
        if self.records.cache().is_full() {
            self.records.cache_mut().clear();
        }

        for (offset, record) in records {
            let known = self.records.get(offset);
            if known.is_some_and(|known| known.state.phase == RecordPhase::Available && !known.is_pending) {
                match record {
                    Some(record) => {
                        self.records.learn_priority_step(offset, record.terms.priority_step);
                        self.records.cache_mut().offer(record);
                    }
                    None if self.retention.has_deleted(offset) => self.end(offset, Ending::Missed),
                    None => self.end(offset, Ending::Compacted),
                }
            }
        }
    }

    /// Frees the cached content of all records except the next one, whose expiry the dispatcher watches.
    pub(crate) fn unload(&mut self) {
        self.records.unload();
    }

    /// Notes whether the dispatcher is ready to read, and whether the log has records that it has not read.
    pub(crate) fn note_reading(&mut self, is_ready: bool, has_unread: bool) {
        self.expiry.note_reading(is_ready, has_unread);
    }

    /// Makes delayed records available once they are due. `may_grow` is false if the queue's state has reached its size
    /// limit.
    pub(crate) fn wake(&mut self, now: Now, may_grow: bool) {
        let Some(due) = self.admission.due(&self.records, &self.changes, &self.policy, may_grow, now) else { return };

        for offset in due {
            if self.records.unpark(offset) {
                self.move_to(offset, RecordPhase::Available);
            }
        }
        self.admission.note_woken(self.changes.ticket());
    }

    /// Forgets the oldest message IDs if the IDs outnumber the unsettled records. Call this when the state's size limit
    /// prevents further reads. Otherwise the IDs alone would stall the queue until they expire.
    pub(crate) fn make_room(&mut self) {
        let committed = self.records.committed();
        let unsettled = self.records.tracked().len() + committed.delayed.len() + committed.blocked.len();
        if unsettled < self.message_ids.len() && self.records.available().len() == 0 && self.changes.is_empty() {
            self.message_ids.forget_oldest();
            self.changes.advance_frontier(self.records.position(), 0);
        }
    }

    /// Returns the record that the queue has read with this message ID, if it was appended at or after `since_ms`.
    pub(crate) fn first_with_id(&self, hash: u128, since_ms: i64) -> Option<Offset> {
        self.message_ids.find(hash).filter(|id| id.append_ms >= since_ms).map(|id| id.offset)
    }

    /// Drops a record as a duplicate before the queue reads it. Does nothing unless the record is untouched.
    pub(crate) fn drop_duplicate(&mut self, offset: Offset, original: Offset) {
        if self.records.is_untouched(offset) && original < offset && !self.changes.has_seek() {
            self.track(offset, UnsettledRecord::default());
            self.end(offset, Ending::Duplicate { distance: offset.get() - original.get() });
        }
    }

    // Delivery

    /// Returns the number of available records if [`Dispatcher::acquire`] would succeed, and otherwise 0.
    pub(crate) fn deliverable(&mut self, now: Now) -> usize {
        if self.next_deliverable(now).is_some() && !self.is_paused(now) { self.records.available().len() } else { 0 }
    }

    /// Locks the next record for a member. Returns the record and its new state.
    pub(crate) fn acquire(&mut self, holder: &Arc<Holder>, now: Now) -> Option<(Box<QueuedRecord>, UnsettledRecord)> {
        let offset = self.next_deliverable(now).filter(|_| !self.is_paused(now))?;
        let issue = |earlier_id| self.locks.issue(offset, earlier_id, now.instant);
        self.records.acquire(offset, holder, &self.policy, now, issue)
    }

    /// Checks whether a share consumer must get the next record alone. Such a consumer fails its whole poll, so one bad
    /// record would otherwise use up the attempts of its neighbours.
    pub(crate) fn next_needs_own_poll(&mut self, now: Now) -> bool {
        let Some(offset) = self.next_deliverable(now) else { return false };
        let shared_max = retries::shared_attempts_max(&self.policy);
        self.records.is_isolated(offset)
            || self.records.get(offset).is_some_and(|record| record.state.attempts >= shared_max)
    }

    /// Checks whether deliveries pause for a moment, for a change of leader or for a commit.
    pub(crate) fn is_interrupted(&self, now: Now) -> bool {
        let is_overdue = self.changes.commit_due().is_some_and(|due| due <= now.instant);
        self.locks.paused_until().is_some() || self.changes.has_seek() || is_overdue
    }

    fn is_paused(&self, now: Now) -> bool {
        self.policy.is_paused || self.is_interrupted(now)
    }

    /// Returns the next record to deliver, if its content is in memory. On the way, removes records that turn out to be
    /// undeliverable, such as expired or delayed ones.
    fn next_deliverable(&mut self, now: Now) -> Option<Offset> {
        loop {
            let offset = self.records.available().next()?;
            let state = &self.records.get(offset)?.state;
            let terms = &self.records.cache().get(offset)?.terms;
            match self.obstacle(&Candidate { offset, state, terms }, now) {
                Some(obstacle) => self.hold_back(offset, obstacle, now),
                None => return Some(offset),
            }
        }
    }

    /// Returns why a record cannot be delivered now.
    fn obstacle(&self, record: &Candidate<'_>, now: Now) -> Option<Obstacle> {
        if let Some(obstacle) = record.defect(&self.policy) {
            return Some(obstacle);
        }
        // An operator has asked for this delivery, whatever the record's times say.
        if record.state.order.is_reset() {
            return None;
        }

        if let Some(obstacle) = self.expiry.obstacle(record, &self.records, &self.policy, now) {
            return Some(obstacle);
        }
        if self.retention.demands(record.offset) {
            return Some(Obstacle::Dead(FailureCause::Retention, None));
        }

        let due_ms = record.terms.deliver_ms.filter(|due_ms| *due_ms > now.ms)?;
        // A step back of the time must not make delays too long.
        let delay_ms = due_ms - now.ms.max(self.expiry.last_append_ms());
        if self.retention.ends_before(delay_ms, &self.policy) {
            if now.confirmed.is_none() {
                return Some(Obstacle::Unconfirmed);
            }
            let reason = "the delay is longer than retention_ms plus retention_hold_ms, or than 10 years";
            return Some(Obstacle::Dead(FailureCause::Retention, Some(reason.into())));
        }

        let expires_ms = self.expiry.expires_ms(record, &self.records, &self.policy, now);
        Some(Obstacle::NotDue(due_ms.min(expires_ms.unwrap_or(due_ms))))
    }

    /// Decides what becomes of a record that cannot be delivered now.
    fn hold_back(&mut self, offset: Offset, obstacle: Obstacle, now: Now) {
        // The compact map of delayed records stores no key, lock ID or failures. So a record can be parked there only
        // if it has none of these.
        let can_park = |state: &UnsettledRecord| state.order.key().is_none() && state.lock_id == 0;
        match obstacle {
            Obstacle::Dead(cause, reason) => self.dead_letter(offset, cause, reason),
            Obstacle::Expired(time) => self.expire(offset, time),
            Obstacle::Unconfirmed => self.records.set_aside(offset, now.instant + CONFIRMATION_INTERVAL),
            Obstacle::Disputed => self.records.set_aside(offset, now.instant + DISPUTE_INTERVAL),
            Obstacle::NotDue(due_ms) if self.records.get(offset).is_some_and(|record| can_park(&record.state)) => {
                self.decide(offset, Decision::Delay(due_ms));
            }
            Obstacle::NotDue(due_ms) => self.move_to(offset, RecordPhase::Waiting { due_ms }),
        }
    }

    /// Drops or dead-letters an expired record. The `ConfirmedTime` proves that a majority agrees with the clock.
    fn expire(&mut self, offset: Offset, _: ConfirmedTime) {
        if self.policy.drops_expired {
            self.end(offset, Ending::Expired);
        } else {
            self.dead_letter(offset, FailureCause::Expired, None);
        }
    }

    // Locks

    /// Extends a lock, or adopts one that an earlier leader has issued. Returns `false` if the lock is not valid.
    pub(crate) fn renew(&mut self, offset: Offset, lock_id: u64, holder: &Arc<Holder>, now: Now) -> bool {
        self.adopt(offset, lock_id, holder, now);
        let Some(record) = self.records.renew(offset, lock_id, holder, &self.policy, now) else { return false };

        if let RecordPhase::Locked { is_cancelled: true, .. } = record.state.phase {
            // Notify the member of the cancellation again, as the first notice may have been lost when a stream broke.
            self.locks.notify(offset, record, true);
        }
        true
    }

    /// Notes what a member says about a record when it renews the lock.
    pub(crate) fn note_progress(&mut self, offset: Offset, renew: &v1::Renew) {
        if !renew.is_waiting {
            self.note_start(offset);
        }
        if renew.is_forwarded
            && let Some(lease) = self.records.lease_mut(offset)
        {
            lease.free_bytes();
        }
    }

    /// Notes that the member that holds a record has started to process it.
    pub(crate) fn note_start(&mut self, offset: Offset) {
        if let Some(lease) = self.records.lease_mut(offset) {
            lease.is_started = true;
        }
    }

    /// Does the work that is due at `now`: commits the locks that members have held for a while, ends expired locks,
    /// and makes waiting records available once they are due.
    pub(crate) fn run_timers(&mut self, now: Now) {
        self.locks.resume_if_due(now.instant);
        self.commit_locks(|lock| lock.commit_due() <= now.instant);

        while let Some((offset, timeout)) = self.records.pop_timeout(now.instant) {
            match timeout {
                Timeout::SetAside if now.confirmed.is_none() => {
                    self.records.set_aside(offset, now.instant + CONFIRMATION_INTERVAL);
                }
                Timeout::SetAside | Timeout::Wait => self.enter(offset, now),
                Timeout::Lock => {
                    self.notify(offset, false);
                    self.end_unreported(offset, FailureCause::Timeout, true, now);
                }
                // A failover must not count as a failed attempt.
                Timeout::UnclaimedLock => self.release(offset),
            }
        }
    }

    /// Prepares a leadership transfer: pauses deliveries until `until` and commits all locks, so that the next leader
    /// does not redeliver records that members hold.
    pub(crate) fn hand_over(&mut self, until: Instant) {
        self.locks.pause(until);
        self.commit_locks(|_| true);
    }

    /// Returns the last lock ID that was issued, so that the next dispatcher on this broker does not reuse it.
    pub(crate) fn last_lock(&self) -> u64 {
        self.locks.last_id()
    }

    /// Queues a revocation for every record that a member holds.
    pub(crate) fn revoke_all(&mut self) {
        for (offset, record) in self.records.tracked() {
            self.locks.notify(*offset, record, false);
        }
    }

    /// Takes the pending notices for members. Each says that a lock was revoked or that a record was cancelled.
    pub(crate) fn take_notices(&mut self) -> Vec<Notice> {
        self.locks.take_notices()
    }

    /// Restores a lock that a member claims to hold, provided that an earlier leader may have issued `lock_id` without
    /// committing it.
    fn adopt(&mut self, offset: Offset, lock_id: u64, holder: &Holder, now: Now) {
        if !self.locks.may_be_inherited(offset, lock_id) {
            return;
        }

        let is_cancelled = match self.records.get(offset) {
            Some(record) if record.is_pending || record.state.lock_id >= lock_id => return,
            Some(record) => match record.state.phase {
                RecordPhase::Dead { .. } | RecordPhase::Blocking | RecordPhase::InTransaction { .. } => return,
                RecordPhase::Locked { is_cancelled, .. } => is_cancelled,
                RecordPhase::Available | RecordPhase::Waiting { .. } => false,
            },
            None => {
                let is_new = offset >= self.records.position() && !self.records.is_parked_or_ended(offset);
                if !is_new || self.records.in_progress() >= 2 * self.policy.unsettled_max {
                    return;
                }
                self.track(offset, UnsettledRecord::default());
                false
            }
        };

        self.notify(offset, false);
        let phase = RecordPhase::Locked { since_ms: now.ms, is_cancelled, is_detached: holder.is_detached };
        self.records.adopt(offset, lock_id, phase);
        self.enter(offset, now);
        self.commit_lock(offset);
    }

    /// Schedules the uncommitted locks to be committed, oldest first, until one is not due.
    fn commit_locks(&mut self, is_due: impl Fn(&UncommittedLock) -> bool) {
        while let Some(lock) = self.locks.oldest_uncommitted() {
            match self.records.start_lock_timer(&lock, &self.policy, &is_due) {
                LockTimer::Started => self.commit_lock(lock.offset),
                LockTimer::NotDue => return,
                LockTimer::LockEnded => {}
            }
            self.locks.remove_oldest_uncommitted();
        }
    }

    /// Schedules a record's lock to be committed.
    fn commit_lock(&mut self, offset: Offset) {
        self.changes.push_lock(offset, self.records.position());
    }

    /// Queues a notice for the member that holds a record, if there is one.
    fn notify(&mut self, offset: Offset, is_cancellation: bool) {
        if let Some(record) = self.records.get(offset) {
            self.locks.notify(offset, record, is_cancellation);
        }
    }

    // The end of a delivery

    /// Applies the outcome that a member reports for a record.
    pub(crate) fn settle(
        &mut self,
        offset: Offset,
        lock_id: u64,
        holder: &Holder,
        outcome: Outcome,
        now: Now,
    ) -> Settled {
        self.adopt(offset, lock_id, holder, now);
        let Some(record) = self.records.get(offset) else {
            let is_repeated =
                settlement::has_ended_as(&self.records, offset, &outcome) && self.locks.may_be_latest(lock_id);
            return if is_repeated { Settled::Already } else { Settled::Refused };
        };

        let held_ms = match settlement::check(record, lock_id, holder, &outcome, now) {
            Settled::Pending { held_ms } => held_ms,
            answer => return answer,
        };

        let has_survived = held_ms.is_some() && outcome != Outcome::Unseen && record.has_losses();
        let attempt =
            |cause, reason, delay| FailedAttempt { cause, member: Some(Arc::clone(&holder.member_id)), reason, delay };
        match outcome {
            Outcome::Accept { result } => {
                let result = result.filter(|_| !self.policy.result_retention.is_zero());
                self.decide(offset, Decision::End(Ending::Accepted, result));
            }
            Outcome::Release if retries::has_free_releases(&record.state) => self.release(offset),
            Outcome::Release => {
                self.fail(offset, attempt(FailureCause::Retry, Some("released too often".into()), None), now);
            }
            Outcome::Unseen => {
                if self.unless_cancelled(offset).is_some() {
                    self.move_to(offset, RecordPhase::Available);
                }
            }
            Outcome::Snooze { delay } => {
                self.release_to(offset, RecordPhase::Waiting { due_ms: now.due_after(delay) });
            }
            Outcome::Retry { delay, reason } => self.fail(offset, attempt(FailureCause::Retry, reason, delay), now),
            Outcome::Reject { reason } if held_ms.is_none() => self.dead_letter(offset, FailureCause::Rejected, reason),
            Outcome::Reject { reason } => self.fail(offset, attempt(FailureCause::Rejected, reason, None), now),
        }

        if has_survived {
            self.records.clear_losses(offset);
        }
        Settled::Pending { held_ms }
    }

    /// Releases the records of a member, except those in `kept`.
    pub(crate) fn release_all(&mut self, holder: &Holder, kept: &BTreeSet<Offset>) {
        for offset in self.records.held_by(holder) {
            if !kept.contains(&offset) {
                self.release(offset);
            }
        }
    }

    /// Ends the deliveries of a member that did not reconnect in time. `holds_one` says that the member holds a single
    /// record in all partitions that this broker leads.
    pub(crate) fn fail_all(&mut self, holder: &Holder, holds_one: bool, now: Now) {
        // A member that reports starts may run further records from other brokers.
        let holds_one = holds_one && !holder.reports_starts;
        // Judge all records first: ending the delivery of one isolated record changes which one is current.
        let held = self.records.held_by(holder).into_iter();
        let judged: Vec<_> = held.map(|offset| (offset, holds_one || self.records.is_isolated(offset))).collect();

        for (offset, is_to_blame) in judged {
            self.end_unreported(offset, FailureCause::MemberLost, is_to_blame, now);
        }
    }

    /// Ends a delivery whose member has reported no outcome. Counts a failed attempt only if the member has started the
    /// record, and the record `is_to_blame`: the failure belongs to it rather than to any of several.
    fn end_unreported(&mut self, offset: Offset, cause: FailureCause, is_to_blame: bool, now: Now) {
        let Some(record) = self.records.get(offset) else { return };
        let Some(lease) = &record.lease else { return };

        if (lease.is_started && is_to_blame) || !retries::has_free_releases(&record.state) {
            let member = Some(Arc::clone(&lease.holder.member_id));
            let is_used_up = cause == FailureCause::Timeout && lease.renewable_until <= now.instant;
            let reason = is_used_up.then(|| "the job ran longer than lock_max_ms".into());
            self.fail(offset, FailedAttempt { cause, member, reason, delay: None }, now);
        } else {
            self.records.count_loss(offset, retries::losses_max(&self.policy));
            self.release(offset);
        }
    }

    fn release(&mut self, offset: Offset) {
        self.release_to(offset, RecordPhase::Available);
    }

    /// Ends a delivery without counting a failed attempt.
    fn release_to(&mut self, offset: Offset, phase: RecordPhase) {
        let Some(state) = self.unless_cancelled(offset) else { return };
        self.decide(offset, Decision::Keep(retries::released(state, phase), None));
    }

    /// Counts a failed attempt. The record is delivered again after a delay, or is dead if it has no attempts left.
    fn fail(&mut self, offset: Offset, attempt: FailedAttempt, now: Now) {
        let Some(state) = self.unless_cancelled(offset) else { return };
        let FailedAttempt { cause, member, reason, delay } = attempt;

        let attempts = state.attempts.saturating_add(1);
        let phase = if cause == FailureCause::Rejected || retries::is_exhausted(attempts, &self.policy) {
            self.dead_letters.next_phase(cause)
        } else {
            let delay = delay.unwrap_or_else(|| self.backoff.delay(state.attempts, &self.policy));
            RecordPhase::Waiting { due_ms: now.due_after(delay) }
        };

        let failure = Failure { offset, attempts, cause, member, reason, previous: state.last_failure };
        self.decide(offset, Decision::Keep(UnsettledRecord { phase, attempts, ..state }, Some(Box::new(failure))));
    }

    /// Called when a delivery ends without success. If the record was cancelled meanwhile, settles it as cancelled and
    /// returns `None`. Otherwise returns its state.
    fn unless_cancelled(&mut self, offset: Offset) -> Option<UnsettledRecord> {
        let state = self.records.get(offset)?.state;
        if let RecordPhase::Locked { is_cancelled: true, .. } | RecordPhase::InTransaction { is_cancelled: true, .. } =
            state.phase
        {
            self.end(offset, Ending::Cancelled);
            return None;
        }
        Some(state)
    }

    // Transactions

    /// Accepts a record in the transaction that a producer has open in this partition.
    ///
    /// Unlike [`Dispatcher::settle`], this needs a valid lock, and refuses a settled record: its output may exist
    /// already.
    pub(crate) fn accept_in(
        &mut self,
        producer_id: ProducerId,
        offset: Offset,
        lock_id: u64,
        holder: &Holder,
        now: Now,
    ) -> Settled {
        self.adopt(offset, lock_id, holder, now);
        let Some(record) = self.records.get(offset) else { return Settled::Refused };
        if record.is_pending {
            return Settled::Later;
        }
        if !record.has_lock(lock_id, holder) {
            return Settled::Refused;
        }

        match record.state.phase {
            RecordPhase::InTransaction { producer_id: other, .. } if other == producer_id => Settled::Already,
            // A pending seek is about to revoke the lock.
            RecordPhase::Locked { since_ms, is_cancelled, .. } if !self.changes.has_seek() => {
                self.records.clear_losses(offset);
                self.transactions.add(producer_id, offset);
                self.move_to(offset, RecordPhase::InTransaction { producer_id, is_cancelled });
                Settled::Pending { held_ms: Some(now.ms_since(since_ms)) }
            }
            _ => Settled::Refused,
        }
    }

    /// Applies the outcomes of transactions: a commit accepts the records, and an abort counts as a failed attempt.
    /// `outcome_of` returns `None` for a producer whose transaction is open.
    ///
    /// Skips the records whose accept is not committed yet, so call this again after each commit.
    pub(crate) fn end_transactions(&mut self, outcome_of: impl Fn(ProducerId) -> Option<TransactionOutcome>, now: Now) {
        for EndedTransaction { producer_id, outcome, offsets } in self.transactions.take_ended(outcome_of) {
            for offset in offsets {
                if self.records.get(offset).is_some_and(|record| record.is_pending) {
                    self.transactions.add(producer_id, offset);
                } else if outcome == TransactionOutcome::Commit {
                    self.end(offset, Ending::Accepted);
                } else {
                    let attempt =
                        FailedAttempt { cause: FailureCause::Aborted, member: None, reason: None, delay: None };
                    self.fail(offset, attempt, now);
                }
            }
        }
    }

    /// Checks whether a record still waits for the outcome of this producer's transaction.
    pub(crate) fn awaits(&self, producer_id: ProducerId) -> bool {
        self.transactions.contains(producer_id)
    }

    /// Checks whether any record waits for the outcome of a transaction.
    pub(crate) fn has_transactions(&self) -> bool {
        !self.transactions.is_empty()
    }

    /// Makes the commit of the current [`Dispatcher::ticket`] prove that this dispatcher knows the replicated state,
    /// whose version is `stored_version`, and that no change of an earlier dispatcher can still be applied.
    ///
    /// Any commit proves both, because a change applies to one version only.
    pub(crate) fn fence(&mut self, stored_version: u64) {
        let is_proven = self.changes.has_committed() && self.records.committed().version == stored_version;
        if !is_proven && self.changes.is_empty() {
            self.changes.force_commit();
        }
    }

    // Dead letters

    /// Settles the dead records with a number below `end`: they are in the dead-letter topic, or there is none.
    pub(crate) fn settle_dead_letters(&mut self, end: u64) {
        let written: Vec<Offset> = self.records.dead_offsets().range(..end).map(|(_, offset)| *offset).collect();

        for offset in written {
            let has_key = self.records.get(offset).is_some_and(|record| record.state.order.key().is_some());
            let may_have_key = self.policy.orders_by_key && offset >= self.records.position();
            if (has_key || may_have_key) && self.policy.blocks_on_dead_letter {
                self.move_to(offset, RecordPhase::Blocking);
            } else {
                self.end_dead(offset);
            }
        }
    }

    /// Settles the dead records that retention has deleted as missed. Call this when they cannot be copied.
    pub(crate) fn miss_deleted_dead(&mut self) {
        let dead = self.records.dead_offsets().values().copied();
        let deleted: Vec<Offset> = dead.filter(|offset| self.retention.has_deleted(*offset)).collect();

        for offset in deleted {
            self.end(offset, Ending::Missed);
        }
    }

    /// Returns the committed producer ID and target partition for dead letters. Returns `None` if there are none yet,
    /// or while a replacement is being committed.
    pub(crate) fn writer(&self) -> Option<DeadLetterWriter> {
        self.dead_letters.writer(self.records.committed())
    }

    /// Checks whether [`Dispatcher::set_writer`] must be called before dead letters can be written.
    pub(crate) fn lacks_writer(&self) -> bool {
        self.writer().or(self.dead_letters.new_writer()).is_none()
    }

    /// Chooses another producer ID and target partition for dead letters, and has that choice committed.
    pub(crate) fn set_writer(&mut self, writer: DeadLetterWriter) {
        self.dead_letters.replace_writer(writer);
        self.changes.force_commit();
    }

    // Operators and backups

    /// Applies an operator's action to a record below the last stable offset. `terms` is `None` if the log no longer
    /// has the record. `may_grow` is false if the queue's state has reached its size limit.
    pub(crate) fn change(
        &mut self,
        offset: Offset,
        action: RecordAction,
        terms: Option<&Terms>,
        may_grow: bool,
    ) -> Changed {
        let known = self.records.get(offset);
        if self.changes.has_seek()
            || known.is_some_and(|known| known.is_pending || matches!(known.state.phase, RecordPhase::Dead { .. }))
        {
            return Changed::Later;
        }

        let has_room = may_grow && admission::has_operator_room(&self.records, &self.policy);
        let phase = known.map(|known| known.state.phase);
        if matches!(action, RecordAction::Reset | RecordAction::Redrive) {
            return self.reset(offset, action == RecordAction::Redrive, terms, has_room);
        }
        if self.records.is_in_transaction(offset) {
            return Changed::Later;
        }

        if phase.is_none() {
            if let Err(answer) = operators::check_untracked(&self.records, offset, action, terms, has_room) {
                return answer;
            }
            if !self.records.unpark(offset) {
                self.length.remove_unread(offset, terms.map_or(0, |terms| terms.value_bytes));
                self.track(offset, UnsettledRecord::default());
            }
        }

        match (action, phase) {
            (RecordAction::DeadLetter, Some(RecordPhase::Blocking)) => return Changed::No,
            (_, Some(RecordPhase::Blocking)) => self.end_dead(offset),
            (RecordAction::Cancel, Some(RecordPhase::Locked { .. })) => {
                self.records.cancel_lock(offset);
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
                self.changes.note_discarded(offset);
                self.end(offset, Ending::Accepted);
            }
        }
        Changed::Yes
    }

    /// Makes a record deliverable again with fresh attempts; only a dead one if `only_dead`.
    fn reset(&mut self, offset: Offset, only_dead: bool, terms: Option<&Terms>, has_room: bool) -> Changed {
        let order = match operators::check_reset(&self.records, &self.retention, offset, only_dead, terms) {
            Ok(order) => order,
            Err(answer) => return answer,
        };

        let phase = self.records.get(offset).map(|record| record.state.phase);
        match phase {
            None if !has_room => return Changed::Full,
            None => self.track(offset, UnsettledRecord { order, ..UnsettledRecord::default() }),
            Some(_) => self.records.learn_order(offset, order),
        }
        let Some(order) = self.records.mark_reset(offset) else { return Changed::No };

        // The reset record must wait for its turn if other records with its key are unsettled. This holds even for a
        // blocking dead letter: an operator may have dead-lettered it while another record with the key was in
        // progress.
        if matches!(phase, None | Some(RecordPhase::Blocking)) && self.records.keys().is_shared(order) {
            self.decide(offset, Decision::Block);
        } else {
            self.restart(offset);
        }
        Changed::Yes
    }

    /// Makes a record available again after an operator's reset, and clears its failed attempts.
    fn restart(&mut self, offset: Offset) {
        // Assign a fresh lock ID that no member holds, so that late outcomes of earlier deliveries are rejected.
        let state = UnsettledRecord { lock_id: self.locks.next_id(), ..UnsettledRecord::default() };
        self.records.clear_losses(offset);
        self.decide(offset, Decision::Keep(state, None));
    }

    /// Requests a seek, which runs once all earlier decisions are committed. Returns `false` if a seek to another
    /// offset is pending, or a record waits for the outcome of a transaction.
    pub(crate) fn seek(&mut self, offset: Offset) -> bool {
        !self.has_transactions() && self.changes.request_seek(offset)
    }

    /// Gives a record its exported state, unless it already has one. Call this by ascending offset, which is the order
    /// of a key's records.
    pub(crate) fn import(
        &mut self,
        saved: &v1::SavedRecord,
        terms: Option<&Terms>,
        may_grow: bool,
        now: Now,
    ) -> Changed {
        let offset = Offset::new(saved.offset);
        if self.changes.has_seek() {
            return Changed::Full;
        }
        if saved.is_settled {
            return self.change(offset, RecordAction::Settle, terms, may_grow);
        }

        if self.records.has_state(offset) || offset >= self.records.committed().known_from {
            return Changed::No;
        }
        let Some(terms) = terms.filter(|_| !self.retention.has_deleted(offset)) else { return Changed::Missing };
        if !may_grow || !admission::has_operator_room(&self.records, &self.policy) {
            return Changed::Full;
        }

        let order = if saved.is_reset { terms.order.reset() } else { terms.order };
        let mut state = UnsettledRecord { order, attempts: saved.attempts, ..UnsettledRecord::default() };
        if saved.attempts > 0 || saved.due_ms.is_some() {
            // As after a reset, no member holds this lock ID. It keeps the record from being parked without its state.
            state.lock_id = self.locks.next_id();
        }

        let is_blocked = self.records.keys().is_busy(order);
        self.track(offset, state);
        if is_blocked {
            self.decide(offset, Decision::Block);
        } else if let Some(obstacle) = self.obstacle(&Candidate { offset, state: &state, terms }, now)
            && !matches!(obstacle, Obstacle::Unconfirmed)
        {
            self.hold_back(offset, obstacle, now);
        } else {
            self.move_to(offset, saved.due_ms.map_or(RecordPhase::Available, |due_ms| RecordPhase::Waiting { due_ms }));
        }
        Changed::Yes
    }

    // The length limit

    /// Returns the log end offset from which the partition refuses records, if the queue makes it do so. Unread records
    /// count as waiting.
    pub(crate) fn full_at(&self) -> Option<Offset> {
        self.length.full_at(&self.records, &self.policy)
    }

    /// Checks whether the queue exceeds a limit, and must only report that.
    pub(crate) fn is_overfull(&self) -> bool {
        let only_reports = !self.policy.drops_overflow && !self.policy.refuses_overflow;
        only_reports && self.length.excess(&self.records, &self.changes, &self.policy).is_some()
    }

    /// Dead-letters the oldest waiting records while there are too many, a limited number per call. Spares records
    /// that are not due yet, and all records while it is the cluster that keeps them from the members.
    pub(crate) fn drop_overflow(&mut self, now: Now) {
        let is_enforced = self.length.drops_oldest(&self.policy) && !self.changes.has_seek();
        if !is_enforced || self.expiry.excuses_backlog(&self.records, now.instant) {
            return;
        }
        let Some(excess) = self.length.excess(&self.records, &self.changes, &self.policy) else {
            return self.expiry.end_catch_up();
        };
        // A counted record may have expired or been settled since, which shows when it is read.
        if self.length.has_unread() && self.admission.can_read(&self.records, &self.changes, &self.policy) {
            return;
        }

        for offset in excess.oldest(&self.records, retention::eviction_room(&self.records, &self.changes)) {
            // The oldest record goes first, so wait for the commit of its decision.
            if self.records.get(offset).is_some_and(|record| record.is_pending) {
                return;
            }
            self.records.unpark(offset);
            self.dead_letter(offset, FailureCause::Overflow, None);
        }
    }

    /// Returns the offset from which the queue must count records that it has no room to track.
    pub(crate) fn uncounted(&self) -> Option<Offset> {
        self.length.uncounted(&self.records, &self.policy)
    }

    /// Counts the records that were read from `from` up to `next_offset`, except duplicates and those not due.
    pub(crate) fn count(&mut self, from: Offset, read: &[QueuedRecord], next_offset: Offset, now: Now) {
        self.length.count(from..next_offset, read, &self.records, &self.message_ids, &self.policy, now);
    }

    /// Returns tracked or blocked records whose sizes the queue needs.
    pub(crate) fn unmeasured(&self) -> Vec<Offset> {
        if self.policy.length_bytes_max.is_some() { self.records.sizes().unknown().collect() } else { Vec::new() }
    }

    /// Notes the sizes of records. An entry is `None` if the log no longer has the record.
    pub(crate) fn measure(&mut self, records: Vec<(Offset, Option<QueuedRecord>)>) {
        for (offset, found) in records {
            self.records.learn_size(offset, found.map_or(0, |found| found.terms.value_bytes));
        }
    }

    // Retention

    /// Forgets old history. Also commits the read position past skipped records, so that retention can delete them.
    pub(crate) fn clean_up(&mut self, demands: CleanUp, now: Option<&RunningTime>) {
        self.retention.set_evict_below(demands.evict_below);
        if demands.is_abandoned {
            self.miss_below(demands.evict_below);
        }

        // Expire message IDs by the clock only if the queue has read the whole log, or needs the space. Otherwise an
        // old ID may still be needed to detect a duplicate among the unread records.
        let may_forget = self.records.position() >= demands.high_watermark || demands.is_full;
        if let Some(time) = now.filter(|_| may_forget) {
            self.message_ids.forget_before(time.before(self.policy.dedup_window));
        }

        let committed = self.records.committed();
        let endings_below = if demands.is_full { committed.frontier } else { self.retention.log_start() };
        let forgets_history = self.changes.forget_history(committed, endings_below, demands.results_before);

        let next_tracked = self.records.tracked().range(committed.frontier..).next();
        let frontier = next_tracked.map_or(self.records.position(), |(offset, _)| self.records.position().min(*offset));
        let forgets = forgets_history || self.message_ids.has_forgotten();
        if forgets || frontier > committed.frontier {
            self.changes.advance_frontier(frontier, 0);
        }
    }

    /// Evicts old unsettled records, a limited number per call. Records below `log_start` are already deleted, and are
    /// settled as missed. Other records below `evict_below` are dead-lettered. Records that a member or a
    /// transaction holds are left alone.
    pub(crate) fn evict(&mut self, log_start: Offset) {
        self.retention.set_log_start(log_start);
        self.miss_below(log_start);

        for offset in self.retention.evictable(&self.records, &self.changes) {
            self.records.unpark(offset);
            match self.records.get(offset).map(|record| record.state.phase) {
                Some(RecordPhase::Blocking) => self.end_dead(offset),
                _ if offset < log_start => self.end(offset, Ending::Missed),
                _ => self.dead_letter(offset, FailureCause::Retention, None),
            }
        }
    }

    /// Skips the unread records below an offset, and counts them as missed.
    fn miss_below(&mut self, end: Offset) {
        if self.records.position() < end {
            let missed = self.records.unread(end);
            self.records.advance_position(end);
            self.length.skip_to(end);
            self.changes.skip_to(end, missed);
        }
    }

    // Time, and the reasons for which records wait

    /// Notes the time, and follows a jump.
    pub(crate) fn note_time(&mut self, now: Now) {
        match self.expiry.note_time(now) {
            // The cached records were read by a clock that was ahead.
            Some(TimeJump::Back) => self.records.cache_mut().start_lifetimes_by(now.ms),
            Some(TimeJump::Forward) => self.records.advance_timers(now),
            None => {}
        }
    }

    /// Notes the time that the cluster has lost, and the append time of the partition's last entry.
    pub(crate) fn note_cluster_time(&mut self, cluster: Option<RunningTime>, last_append_ms: i64) {
        self.expiry.note_cluster_time(cluster, last_append_ms);
    }

    /// Frees large content while the queue has no members, and has it reloaded for the first. Call it before
    /// deliveries.
    pub(crate) fn note_members(&mut self, has_members: bool) {
        self.expiry.note_members(has_members);
        self.records.cache_mut().note_members(has_members);
    }

    /// Notes whether a member has room for a record. Call it before and after deliveries.
    pub(crate) fn note_demand(&mut self, is_wanted: bool, now: Now) {
        let is_wanted = is_wanted && !self.policy.is_paused;
        // A member without room may only be waiting for the commit of its settlements.
        let is_attended = is_wanted || self.expiry.has_members() && !self.policy.is_paused;
        let is_interrupted = self.locks.paused_until().is_some() || is_attended && self.is_interrupted(now);

        self.expiry.note_demand(is_wanted, is_interrupted, &self.policy, now.instant);
    }

    /// Notes whether the queue has a topic for dead letters. Without one, it drops expired records.
    pub(crate) fn note_dead_letter_topic(&mut self, has_dead_letter_topic: bool) {
        self.expiry.note_dead_letter_topic(has_dead_letter_topic);
    }

    /// Adds a period in which this broker did not run, or the partition had no majority or could not be read.
    pub(crate) fn note_outage(&mut self, period: Range<Instant>) {
        self.expiry.note_outage(period);
    }

    /// Gives the members of the previous leader time to reach this one.
    pub(crate) fn await_members(&mut self, now: Now) {
        self.expiry.await_members(now.instant);
    }

    /// Returns the lost time for the next dispatcher.
    pub(crate) fn lost_time(&self) -> LostTime {
        self.expiry.lost_time().clone()
    }

    /// Continues with the time that the partition has lost before this dispatcher.
    pub(crate) fn inherit_lost_time(&mut self, lost: LostTime) {
        self.expiry.inherit_lost_time(lost);
    }

    // Commits

    /// Returns a ticket that covers all decisions made so far. Pass it to `is_committed` to learn when they are
    /// durable.
    pub(crate) fn ticket(&self) -> Ticket {
        self.changes.ticket()
    }

    /// Checks whether all decisions up to a ticket are committed.
    pub(crate) fn is_committed(&self, ticket: Ticket) -> bool {
        self.changes.is_committed(ticket)
    }

    /// Returns the next change to commit, if there is one. Returns `None` while the previous change is in flight.
    pub(crate) fn next_change(&mut self, now: Now) -> Option<QueueChange> {
        if !self.changes.can_propose() {
            return None;
        }

        let QueueSummary { version, frontier, .. } = *self.records.committed();
        let mut change = QueueChange {
            queue: self.queue,
            version,
            frontier,
            seek: (version == 0).then_some(Seek { offset: frontier, last_lock: 0 }),
            lock_blocks: self.locks.reserved_blocks(),
            dead_letter_writer: self.dead_letters.new_writer(),
            ..QueueChange::default()
        };
        self.changes.propose(&mut change, &self.records, &mut self.message_ids, self.locks.last_id(), now.instant);
        Some(change)
    }

    /// Commits where a queue without state starts, so that the next leader does not choose a later offset.
    pub(crate) fn commit_start(&mut self) {
        self.changes.advance_frontier(self.records.committed().frontier, 0);
    }

    /// Checks whether the change in flight is a seek. After its commit, a new dispatcher must replace this one.
    pub(crate) fn is_seeking(&self) -> bool {
        self.changes.is_seeking()
    }

    /// Calls `count` for the records that the change in flight removes. Call it once that is committed, and before
    /// [`Dispatcher::committed`].
    pub(crate) fn count_removals(&self, has_dead_letter_topic: bool, count: impl FnMut(Removal, u64)) {
        self.changes.count_removals(&self.records, has_dead_letter_topic, count);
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
        let Some(updates) = self.changes.finish_commit() else { return };
        self.admission.note_commit(&summary);
        self.dead_letters.note_commit(&summary);
        self.records.set_committed(summary);

        let mut freed_keys = Vec::new();
        for _ in 0..updates {
            let Some((offset, decision)) = self.changes.pop_committed() else { continue };
            decided(offset);
            if let Decision::Keep(state, failure) = decision {
                let last_failure = failure.map(|_| index).or(state.last_failure);
                self.records.set_state(offset, UnsettledRecord { last_failure, ..state });
                self.enter(offset, now);
            } else if let Some(order) = self.records.untrack(offset, &decision, &self.policy) {
                freed_keys.extend(order.key().map(|_| order));
            }
        }

        for order in freed_keys {
            self.unblock(order, now);
        }
        self.changes.shrink();
    }

    // Changes of a single record

    /// Starts to track a record. The caller must then call [`Dispatcher::enter`] or [`Dispatcher::decide`].
    fn track(&mut self, offset: Offset, state: UnsettledRecord) {
        self.records.track(offset, state, self.expiry.arrived());
    }

    /// Lets a record take part in deliveries, timers or dead-lettering, depending on its phase.
    fn enter(&mut self, offset: Offset, now: Now) {
        if !self.records.enter(offset, &self.policy, now) {
            self.end_dead(offset);
        }
    }

    /// Unblocks the oldest record waiting for a key, unless another record with that key is still in progress. This
    /// needs no commit, because a new leader would choose the same record.
    fn unblock(&mut self, order: RecordOrder, now: Now) {
        let Some(offset) = self.records.unpark_next_of_key(order) else { return };

        // An operator's reset must invalidate the record's earlier locks by assigning a new lock ID. A blocked record
        // stores no lock ID, so `restart` assigns it now.
        if self.records.get(offset).is_some_and(|record| record.state.order.is_reset()) {
            self.restart(offset);
        } else {
            self.enter(offset, now);
        }
    }

    /// Queues a change to a record's state for the next commit. The record must be tracked, and must have no other
    /// uncommitted decision.
    fn decide(&mut self, offset: Offset, decision: Decision) {
        if self.records.begin_decision(offset, &decision) {
            self.changes.push_decision(offset, decision, self.records.position());
        }
    }

    /// Decides that a record moves to another phase.
    fn move_to(&mut self, offset: Offset, phase: RecordPhase) {
        let Some(record) = self.records.get(offset) else { return };
        self.decide(offset, Decision::Keep(UnsettledRecord { phase, ..record.state }, None));
    }

    /// Decides that a record is settled.
    fn end(&mut self, offset: Offset, ending: Ending) {
        self.decide(offset, Decision::End(ending, None));
    }

    /// Decides that a dead record is settled.
    fn end_dead(&mut self, offset: Offset) {
        let last_failure = self.records.get(offset).and_then(|record| record.state.last_failure);
        self.end(offset, Ending::Dead { last_failure: last_failure.unwrap_or_default() });
    }

    /// Marks a record for the dead-letter topic, without counting a failed delivery attempt.
    fn dead_letter(&mut self, offset: Offset, cause: FailureCause, reason: Option<Arc<str>>) {
        let Some(state) = self.records.get(offset).map(|record| record.state) else { return };

        let failure =
            Failure { offset, attempts: state.attempts, cause, member: None, reason, previous: state.last_failure };
        let phase = self.dead_letters.next_phase(cause);
        self.decide(offset, Decision::Keep(UnsettledRecord { phase, ..state }, Some(Box::new(failure))));
    }
}
