//! The unsettled records of a partition, with the indexes that say which to deliver, wake or dead-letter next.
//!
//! The table *tracks* available, acquired and dead records, and those waiting for a retry: it keeps a full entry for
//! each in memory. Delayed records, and those blocked behind an earlier record with the same key, can number millions.
//! These are *parked*: only the compact maps of the replicated state list them.
//!
//! A tracked record is in the index of its phase, except while it has an uncommitted decision. The table only keeps
//! entries and indexes consistent. What happens to a record is decided elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_raft::metadata::QueuePolicy;
use tidelog_raft::queues::{Delay, FailureCause, QueueSummary, RecordOrder, RecordPhase, UnsettledRecord};
use tokio::time::Instant;

use super::changes::Decision;
use super::holder::{Holder, Lease};
use super::locks::{ADOPTION_PAUSE, UncommittedLock};
use super::now::Now;
use crate::queues::record::{QueuedRecord, Terms};

mod available;
mod cache;
mod isolated;
mod keys;
mod sizes;

use available::AvailableRecords;
use cache::RecordCache;
use isolated::IsolatedRecords;
use keys::Keys;
use sizes::Sizes;

/// Maximum number of records whose content is reloaded from the log in one read.
const RELOAD_MAX: usize = 256;

/// Everything that a dispatcher knows about single records.
#[derive(Debug)]
pub(crate) struct RecordTable {
    /// The queue's replicated state as of the last commit. If a record is also tracked, that entry is more recent.
    committed: QueueSummary,
    /// The next offset to read from the log.
    position: Offset,
    tracked: BTreeMap<Offset, Tracked>,
    available: AvailableRecords,
    isolated: IsolatedRecords,
    keys: Keys,
    /// The deadlines of records, earliest first: when a committed lock expires, or when a waiting record becomes
    /// available.
    timers: BTreeSet<(Instant, Offset)>,
    /// The records that must still be copied to the dead-letter topic, keyed by dead-letter sequence number.
    dead: BTreeMap<u64, Offset>,
    cache: RecordCache,
    /// How many tracked records only wait for their delivery time, and are not parked because they hold a key. They do
    /// not count towards `unsettled_max`; the size limit of the state bounds them.
    scheduled: usize,
    /// How many tracked and parked records count towards `length_max`. Reflects uncommitted decisions.
    length: usize,
    sizes: Sizes,
}

/// The dispatcher's in-memory entry for an unsettled record. Most delayed and blocked records have none, to save
/// memory. Only the table changes an entry, because its indexes depend on the fields.
#[derive(Debug)]
pub(super) struct Tracked {
    /// The record's current state. An uncommitted decision is not reflected here yet.
    pub(super) state: UnsettledRecord,
    /// Whether the record has an uncommitted decision.
    pub(super) is_pending: bool,
    /// How many deliveries have ended without an outcome, and without counting as a failed attempt.
    losses: u8,
    /// Whether `losses` has reached the number at which the record may be crashing its members.
    is_isolated: bool,
    /// Whether the record only waits for its delivery time, and so counts in `RecordTable::scheduled`.
    is_scheduled: bool,
    /// Whether the record counts in `RecordTable::length`.
    is_waiting: bool,
    /// The size of the value, once this dispatcher has read the record.
    value_bytes: Option<u32>,
    /// Whether that size counts towards `length_bytes_max`.
    counts_bytes: bool,
    /// The order within the priority. It is not replicated, and is 0 until the record is read. So an unread record
    /// comes first, is read, and then moves to its place.
    priority_step: u8,
    /// The sort key for delivery, lowest first. For a delayed record it is the due time. All other records have the
    /// maximum value, so a delayed record goes first once it is due.
    rank: i64,
    /// The record was not readable before this time, if the leader knows one.
    pub(super) arrived: Option<Instant>,
    /// The record's deadline in `RecordTable::timers`; `None` if it is not listed there.
    timer: Option<Instant>,
    /// The member that holds the record. `None` if the record is not locked, or if an earlier leader issued the lock
    /// and no member has claimed it yet.
    pub(super) lease: Option<Lease>,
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

/// What a record's timer has waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timeout {
    /// The record was set aside, and must be checked again.
    SetAside,
    /// The record's delay or backoff is over.
    Wait,
    /// The member has not renewed the lock.
    Lock,
    /// The lock comes from an earlier leader, and no member has claimed it.
    UnclaimedLock,
}

/// The result of [`RecordTable::start_lock_timer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockTimer {
    Started,
    NotDue,
    LockEnded,
}

impl RecordTable {
    /// Creates a table that knows only the parked records. The caller adds the others with [`RecordTable::track`].
    pub(super) fn new(committed: QueueSummary) -> Self {
        Self {
            position: committed.frontier,
            length: committed.delayed.len() + committed.blocked.len(),
            committed,
            tracked: BTreeMap::new(),
            available: AvailableRecords::default(),
            isolated: IsolatedRecords::default(),
            keys: Keys::default(),
            timers: BTreeSet::new(),
            dead: BTreeMap::new(),
            cache: RecordCache::default(),
            scheduled: 0,
            sizes: Sizes::default(),
        }
    }

    // Lookups

    pub(super) const fn committed(&self) -> &QueueSummary {
        &self.committed
    }

    /// Returns the next offset to read from the log.
    pub(crate) const fn position(&self) -> Offset {
        self.position
    }

    pub(super) fn get(&self, offset: Offset) -> Option<&Tracked> {
        self.tracked.get(&offset)
    }

    pub(super) const fn tracked(&self) -> &BTreeMap<Offset, Tracked> {
        &self.tracked
    }

    pub(super) const fn available(&self) -> &AvailableRecords {
        &self.available
    }

    pub(super) const fn keys(&self) -> &Keys {
        &self.keys
    }

    pub(super) const fn sizes(&self) -> &Sizes {
        &self.sizes
    }

    pub(super) const fn cache(&self) -> &RecordCache {
        &self.cache
    }

    pub(super) const fn scheduled(&self) -> usize {
        self.scheduled
    }

    pub(super) const fn length(&self) -> usize {
        self.length
    }

    /// Returns how many records count towards `unsettled_max`.
    pub(super) fn in_progress(&self) -> usize {
        self.tracked.len() - self.scheduled
    }

    pub(super) fn next_timer(&self) -> Option<Instant> {
        self.timers.first().map(|(due, _)| *due)
    }

    pub(super) fn is_tracked(&self, offset: Offset) -> bool {
        self.tracked.contains_key(&offset)
    }

    pub(super) fn is_parked(&self, offset: Offset) -> bool {
        self.committed.delayed.get(offset).or_else(|| self.committed.blocked.get(offset)).is_some()
    }

    /// Checks whether the replicated state lists a record as parked, or has its final outcome.
    pub(super) fn is_parked_or_ended(&self, offset: Offset) -> bool {
        self.committed.ending(offset).is_some() || self.is_parked(offset)
    }

    /// Checks whether the queue keeps any state for a record.
    pub(super) fn has_state(&self, offset: Offset) -> bool {
        self.is_tracked(offset) || self.is_parked_or_ended(offset)
    }

    /// Checks whether a record is still unread, and no member or operator has referred to it.
    pub(crate) fn is_untouched(&self, offset: Offset) -> bool {
        offset >= self.position && !self.has_state(offset)
    }

    /// Checks whether a record is delivered in isolation, because it may be crashing its members.
    pub(crate) fn is_isolated(&self, offset: Offset) -> bool {
        self.isolated.contains(offset)
    }

    /// Checks whether a record's accept in a transaction is committed, and the outcome is not.
    pub(crate) fn is_in_transaction(&self, offset: Offset) -> bool {
        self.get(offset).is_some_and(|record| matches!(record.state.phase, RecordPhase::InTransaction { .. }))
    }

    /// Lists the records that a member holds.
    pub(crate) fn held_by(&self, holder: &Holder) -> Vec<Offset> {
        let held = self.tracked.iter().filter(|(_, record)| record.member_id() == Some(&holder.member_id));
        held.map(|(offset, _)| *offset).collect()
    }

    /// Lists the records that must still be copied to the dead-letter topic, ordered by dead-letter number.
    pub(crate) fn dead(&self) -> impl Iterator<Item = DeadRecord> {
        self.dead.values().filter_map(|offset| {
            let UnsettledRecord { phase, attempts, last_failure, .. } = self.get(*offset)?.state;
            let RecordPhase::Dead { number, cause } = phase else { return None };
            Some(DeadRecord { number, offset: *offset, attempts, cause, last_failure })
        })
    }

    /// Returns the offsets of the same records, by dead-letter number.
    pub(super) const fn dead_offsets(&self) -> &BTreeMap<u64, Offset> {
        &self.dead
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

    /// Counts the offsets between the read position and `end`, except those that already have delivery state.
    pub(super) fn unread(&self, end: Offset) -> u64 {
        let listed = [&self.committed.endings, &self.committed.blocked]
            .into_iter()
            .flat_map(|map| map.iter_from(self.position).take_while(|(offset, _)| *offset < end));
        let listed = listed.filter(|(offset, _)| !self.is_tracked(*offset)).count();
        let tracked = self.tracked.range(self.position..end.max(self.position)).count();

        end.get().saturating_sub(self.position.get()).saturating_sub((listed + tracked) as u64)
    }

    /// Lists the parked records below `end` that are not tracked: first the delayed ones, then the blocked ones.
    pub(super) fn parked_below(&self, end: Offset) -> impl Iterator<Item = Offset> {
        [&self.committed.delayed, &self.committed.blocked]
            .into_iter()
            .flat_map(move |parked| parked.iter().map(|(offset, _)| offset).take_while(move |offset| *offset < end))
            .filter(|offset| !self.is_tracked(*offset))
    }

    // Adding records, and what a read tells about them

    /// Moves the read position forwards to `offset`, unless it is further already.
    pub(super) fn advance_position(&mut self, offset: Offset) {
        self.position = self.position.max(offset);
    }

    /// Starts to track a record that became readable at `arrived` or later. The caller must then call
    /// [`RecordTable::enter`] or [`RecordTable::begin_decision`].
    pub(super) fn track(&mut self, offset: Offset, state: UnsettledRecord, arrived: Option<Instant>) {
        self.insert(offset, state, arrived);
    }

    /// Like [`RecordTable::track`], for a record that was just read from the log.
    pub(super) fn track_read(
        &mut self,
        offset: Offset,
        state: UnsettledRecord,
        terms: &Terms,
        arrived: Option<Instant>,
    ) {
        let record = self.insert(offset, state, arrived);
        record.value_bytes = Some(terms.value_bytes);
        record.priority_step = terms.priority_step;
    }

    fn insert(&mut self, offset: Offset, state: UnsettledRecord, arrived: Option<Instant>) -> &mut Tracked {
        self.keys.activate(state.order);

        // A parked record is part of the length already.
        let is_new = !self.is_parked(offset);
        self.length += usize::from(is_new);
        let arrived = arrived.filter(|_| is_new);
        let value_bytes = self.sizes.unpark(offset);

        self.tracked.entry(offset).insert_entry(Tracked { arrived, value_bytes, ..Tracked::new(state) }).into_mut()
    }

    /// Starts to track a parked record. Returns `false` if there is no such record, or if it is tracked already.
    pub(super) fn unpark(&mut self, offset: Offset) -> bool {
        if self.is_tracked(offset) {
            return false;
        }

        if let Some(delay) = self.committed.delayed.get(offset).map(Delay::from_bits) {
            let state = UnsettledRecord { order: RecordOrder::new(None, delay.priority), ..UnsettledRecord::default() };
            self.tracked.insert(offset, Tracked { rank: delay.due_ms, ..Tracked::new(state) });
        } else if let Some(order) = self.committed.blocked.get(offset).map(RecordOrder::from_bits) {
            self.track(offset, UnsettledRecord { order, ..UnsettledRecord::default() }, None);
            self.keys.unblock(order);
        } else {
            return false;
        }
        true
    }

    /// Counts a record for its key that the replicated state lists as blocked.
    pub(super) fn restore_blocked(&mut self, offset: Offset, order: RecordOrder) {
        self.keys.block(order, offset);
    }

    /// Starts to track the oldest record that waits for a key, unless another record with that key is in progress.
    pub(super) fn unpark_next_of_key(&mut self, order: RecordOrder) -> Option<Offset> {
        let offset = self.keys.next_blocked(order, &self.committed.blocked)?;
        self.unpark(offset).then_some(offset)
    }

    /// Fills in a record's key and priority. They are unknown if a member or operator referred to the record before the
    /// dispatcher read it from the log.
    pub(super) fn learn_order(&mut self, offset: Offset, order: RecordOrder) {
        let is_unknown = |record: &&mut Tracked| record.state.order == RecordOrder::default();
        let Some(record) = self.tracked.get_mut(&offset).filter(is_unknown) else { return };

        self.available.remove(offset, record);
        record.state.order = order;
        self.keys.activate(order);
        if record.state.phase == RecordPhase::Available && !record.is_pending && !self.isolated.is_waiting(offset) {
            self.available.insert(offset, record);
        }
    }

    /// Moves an available record to its place within its priority.
    pub(super) fn learn_priority_step(&mut self, offset: Offset, step: u8) {
        let Some(record) = self.tracked.get_mut(&offset).filter(|record| record.priority_step != step) else { return };

        let is_listed = self.available.remove(offset, record);
        record.priority_step = step;
        if is_listed {
            self.available.insert(offset, record);
        }
    }

    /// Fills in the size of a tracked or blocked record's value.
    pub(super) fn learn_size(&mut self, offset: Offset, value_bytes: u32) {
        match self.tracked.get_mut(&offset) {
            Some(record) => self.sizes.learn(offset, record, value_bytes),
            None => self.sizes.learn_parked(offset, value_bytes),
        }
    }

    /// Starts or stops to keep the sizes of blocked records. Only a limit of bytes needs that memory.
    pub(super) fn size_blocked(&mut self, policy: &QueuePolicy) {
        for (offset, _) in self.committed.blocked.iter() {
            self.sizes.unpark(offset);
            if policy.length_bytes_max.is_some() && !self.is_tracked(offset) {
                self.sizes.park(offset, None);
            }
        }
    }

    pub(super) const fn cache_mut(&mut self) -> &mut RecordCache {
        &mut self.cache
    }

    /// Frees the cached content of all records except the next one, whose expiry the dispatcher watches.
    pub(super) fn unload(&mut self) {
        self.cache.keep_only(self.available.next());
    }

    // Changes of phase

    /// Adds a record to the index of its phase. Returns `false` instead for a dead letter that was kept in case it had
    /// to block its key, once reading it has shown that it has no key. The caller must settle that record.
    #[must_use]
    pub(super) fn enter(&mut self, offset: Offset, policy: &QueuePolicy, now: Now) -> bool {
        let Some(record) = self.tracked.get_mut(&offset) else { return true };
        record.is_pending = false;
        record.set_waiting(is_waiting(record.state.phase), &mut self.length);
        self.sizes.set(offset, record, sizes::counts_bytes(&record.state));

        match record.state.phase {
            RecordPhase::Available if record.is_isolated && !self.isolated.admit(offset) => {}
            RecordPhase::Available => self.available.insert(offset, record),
            RecordPhase::Locked { is_detached: true, .. } => record.timer = Some(now.instant + policy.lock),
            // An earlier leader issued this lock. It expires unless the member reconnects and reports it in time.
            RecordPhase::Locked { .. } => {
                record.timer = Some(now.instant + policy.reconnect_timeout.max(ADOPTION_PAUSE));
            }
            RecordPhase::Waiting { due_ms } => {
                record.timer = Some(now.at(due_ms));
                record.is_scheduled = record.state.lock_id == 0;
                self.scheduled += usize::from(record.is_scheduled);
            }
            RecordPhase::Dead { number, .. } => drop(self.dead.insert(number, offset)),
            RecordPhase::Blocking if record.state.order.key().is_none() && offset < self.position => return false,
            RecordPhase::Blocking | RecordPhase::InTransaction { .. } => {}
        }

        self.timers.extend(record.timer.map(|due| (due, offset)));
        true
    }

    /// Removes a record from all indexes, and takes it away from the member that holds it, if any.
    fn leave(&mut self, offset: Offset) -> Option<&mut Tracked> {
        if let Some((next, record)) = self.isolated.remove(offset).and_then(|next| self.tracked.get_key_value(&next)) {
            self.available.insert(*next, record);
        }

        let record = self.tracked.get_mut(&offset)?;
        match record.state.phase {
            RecordPhase::Available => {
                self.available.remove(offset, record);
                self.cache.take(offset);
            }
            RecordPhase::Dead { number, .. } => drop(self.dead.remove(&number)),
            RecordPhase::Locked { .. }
            | RecordPhase::Waiting { .. }
            | RecordPhase::Blocking
            | RecordPhase::InTransaction { .. } => {}
        }

        if let Some(due) = record.timer.take() {
            self.timers.remove(&(due, offset));
        }
        self.scheduled -= usize::from(std::mem::take(&mut record.is_scheduled));
        record.lease = None;
        Some(record)
    }

    /// Takes a record out of the indexes until its decision is committed. The length and the keys reflect the decision
    /// at once. Returns `false` if the record is not tracked.
    pub(super) fn begin_decision(&mut self, offset: Offset, decision: &Decision) -> bool {
        self.leave(offset);
        let Some(record) = self.tracked.get_mut(&offset) else { return false };
        debug_assert!(!record.is_pending, "record {offset} has two decisions");
        record.is_pending = true;

        let waits = match decision {
            Decision::End(..) => false,
            Decision::Keep(state, _) => is_waiting(state.phase),
            Decision::Delay(_) | Decision::Block => true,
        };
        record.set_waiting(waits, &mut self.length);

        let counts_bytes = match decision {
            Decision::End(..) | Decision::Delay(_) => false,
            Decision::Keep(state, _) => sizes::counts_bytes(state),
            Decision::Block => true,
        };
        self.sizes.set(offset, record, counts_bytes);

        if matches!(decision, Decision::Block) {
            self.keys.block(record.state.order, offset);
            self.keys.deactivate(record.state.order);
        }
        true
    }

    /// Replaces the replicated state after a commit. The caller must then apply each decision of that commit.
    pub(super) fn set_committed(&mut self, committed: QueueSummary) {
        self.committed = committed;
    }

    /// Applies a committed [`Decision::Keep`]. The caller must then call [`RecordTable::enter`].
    pub(super) fn set_state(&mut self, offset: Offset, state: UnsettledRecord) {
        if let Some(record) = self.tracked.get_mut(&offset) {
            // A read may have filled in the order since the decision.
            record.state = UnsettledRecord { order: record.state.order, ..state };
        }
    }

    /// Applies a committed decision that settles or parks a record. Returns the record's key and priority.
    pub(super) fn untrack(&mut self, offset: Offset, decision: &Decision, policy: &QueuePolicy) -> Option<RecordOrder> {
        let mut record = self.tracked.remove(&offset)?;
        let order = record.state.order;
        self.sizes.set(offset, &mut record, false);

        if matches!(decision, Decision::Block) {
            if policy.length_bytes_max.is_some() {
                self.sizes.park(offset, record.value_bytes);
            }
            self.keys.parked(order, offset);
        } else {
            self.keys.deactivate(order);
        }
        Some(order)
    }

    /// Marks a record as reset by an operator. Returns its key and priority.
    pub(super) fn mark_reset(&mut self, offset: Offset) -> Option<RecordOrder> {
        let record = self.tracked.get_mut(&offset)?;
        record.state.order = record.state.order.reset();
        Some(record.state.order)
    }

    // Locks

    /// Locks an available record for a member, if its content is cached. `issue` gets the record's previous lock ID,
    /// and returns the new one.
    ///
    /// The lock gets its timer only when it is committed. Most records are settled sooner, and never need one.
    pub(super) fn acquire(
        &mut self,
        offset: Offset,
        holder: &Arc<Holder>,
        policy: &QueuePolicy,
        now: Now,
        issue: impl FnOnce(u64) -> u64,
    ) -> Option<(Box<QueuedRecord>, UnsettledRecord)> {
        let content = self.cache.take(offset)?;
        let record = self.tracked.get_mut(&offset)?;
        self.available.remove(offset, record);
        self.available.count_delivery(policy.has_strict_priority);

        record.state.lock_id = issue(record.state.lock_id);
        record.state.phase =
            RecordPhase::Locked { since_ms: now.ms, is_cancelled: false, is_detached: holder.is_detached };
        record.set_waiting(false, &mut self.length);
        self.sizes.set(offset, record, false);
        record.lease = Some(Lease::new(holder, content.bytes, now.instant + policy.lock_max));

        Some((content, record.state))
    }

    /// Starts the timer of a lock that is about to be committed, if a member still holds the lock and it `is_due`.
    pub(super) fn start_lock_timer(
        &mut self,
        lock: &UncommittedLock,
        policy: &QueuePolicy,
        is_due: impl FnOnce(&UncommittedLock) -> bool,
    ) -> LockTimer {
        let is_held = |record: &&mut Tracked| record.state.lock_id == lock.lock_id && record.lease.is_some();
        let Some(record) = self.tracked.get_mut(&lock.offset).filter(is_held) else { return LockTimer::LockEnded };
        if !is_due(lock) {
            return LockTimer::NotDue;
        }

        // A renewal may have set the timer already.
        let expires = *record.timer.get_or_insert(lock.since + policy.lock);
        self.timers.insert((expires, lock.offset));
        LockTimer::Started
    }

    /// Extends a lock, and returns its record. Returns `None` if the lock is not valid.
    pub(super) fn renew(
        &mut self,
        offset: Offset,
        lock_id: u64,
        holder: &Arc<Holder>,
        policy: &QueuePolicy,
        now: Now,
    ) -> Option<&Tracked> {
        let record = self.tracked.get_mut(&offset)?;
        let RecordPhase::Locked { since_ms, .. } = record.state.phase else { return None };
        if record.is_pending || !record.has_lock(lock_id, holder) {
            return None;
        }

        let lease = record.lease.get_or_insert_with(|| {
            // `since_ms` may come from an earlier leader, whose clock may differ. So allow at least one more lock
            // duration, even if `lock_max` seems used up.
            let left = policy.lock_max.saturating_sub(Duration::from_millis(now.ms_since(since_ms)));
            Lease::new(holder, 0, now.instant + left.max(policy.lock))
        });

        let expires = (now.instant + policy.lock).min(lease.renewable_until);
        if let Some(earlier) = record.timer.replace(expires) {
            self.timers.remove(&(earlier, offset));
        }
        self.timers.insert((expires, offset));
        Some(record)
    }

    /// Gives a record the lock that an earlier leader has issued. The caller must then call [`RecordTable::enter`].
    pub(super) fn adopt(&mut self, offset: Offset, lock_id: u64, phase: RecordPhase) {
        if let Some(record) = self.leave(offset) {
            record.state.phase = phase;
            record.state.lock_id = lock_id;
        }
    }

    /// Marks a locked record as cancelled. The member keeps its lock.
    pub(super) fn cancel_lock(&mut self, offset: Offset) {
        if let Some(record) = self.tracked.get_mut(&offset)
            && let RecordPhase::Locked { is_cancelled, .. } = &mut record.state.phase
        {
            *is_cancelled = true;
        }
    }

    pub(super) fn lease_mut(&mut self, offset: Offset) -> Option<&mut Lease> {
        self.tracked.get_mut(&offset)?.lease.as_mut()
    }

    /// Counts a delivery that has ended without an outcome. Isolates the record once it has `losses_max` of them.
    pub(super) fn count_loss(&mut self, offset: Offset, losses_max: u32) {
        if let Some(record) = self.tracked.get_mut(&offset) {
            record.losses = record.losses.saturating_add(1);
            record.is_isolated |= u32::from(record.losses) >= losses_max;
        }
    }

    /// Forgets the losses of a record, because a member has survived it or an operator has reset it.
    pub(super) fn clear_losses(&mut self, offset: Offset) {
        if let Some(record) = self.tracked.get_mut(&offset) {
            record.losses = 0;
            record.is_isolated = false;
        }
    }

    // Timers

    /// Keeps an available record out of the deliveries until `due`. Needs no commit.
    pub(super) fn set_aside(&mut self, offset: Offset, due: Instant) {
        let Some(record) = self.leave(offset) else { return };
        record.timer = Some(due);
        self.timers.insert((due, offset));
    }

    /// Removes the earliest timer, if it is due. Its record is then in no index, so the caller must enter it, set it
    /// aside or decide on it.
    pub(super) fn pop_timeout(&mut self, now: Instant) -> Option<(Offset, Timeout)> {
        loop {
            let (_, offset) = self.timers.first().copied().filter(|(due, _)| *due <= now)?;
            self.timers.pop_first();
            let Some(record) = self.tracked.get_mut(&offset) else { continue };
            record.timer = None;
            self.scheduled -= usize::from(std::mem::take(&mut record.is_scheduled));

            let timeout = match record.state.phase {
                RecordPhase::Available => Timeout::SetAside,
                RecordPhase::Waiting { .. } => {
                    record.state.phase = RecordPhase::Available;
                    Timeout::Wait
                }
                _ if record.lease.is_some() => Timeout::Lock,
                _ => Timeout::UnclaimedLock,
            };
            return Some((offset, timeout));
        }
    }

    /// Sets the timers of waiting records again, because the monotonic clock has not followed a jump forwards.
    pub(super) fn advance_timers(&mut self, now: Now) {
        for (offset, record) in &mut self.tracked {
            if let (RecordPhase::Waiting { due_ms }, Some(timer)) = (record.state.phase, &mut record.timer) {
                self.timers.remove(&(*timer, *offset));
                *timer = now.at(due_ms).min(*timer);
                self.timers.insert((*timer, *offset));
            }
        }
    }

    /// Counts the entries of the indexes, none of which may outlive its record.
    #[cfg(test)]
    pub(super) fn indexed(&self) -> usize {
        self.available.len() + self.timers.len() + self.dead.len()
    }
}

impl Tracked {
    const fn new(state: UnsettledRecord) -> Self {
        Self {
            state,
            is_pending: false,
            losses: 0,
            is_isolated: false,
            is_scheduled: false,
            is_waiting: true,
            value_bytes: None,
            counts_bytes: false,
            priority_step: 0,
            rank: i64::MAX,
            arrived: None,
            timer: None,
            lease: None,
        }
    }

    pub(super) fn member_id(&self) -> Option<&Arc<str>> {
        self.lease.as_ref().map(|lease| &lease.holder.member_id)
    }

    /// Checks whether `lock_id` is the record's latest lock, and no member other than `holder` holds it.
    pub(super) fn has_lock(&self, lock_id: u64, holder: &Holder) -> bool {
        self.state.lock_id == lock_id && self.member_id().is_none_or(|member_id| *member_id == holder.member_id)
    }

    pub(super) const fn has_losses(&self) -> bool {
        self.losses > 0 || self.is_isolated
    }

    /// Checks whether the record counts towards `length_max`.
    pub(super) const fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// Checks whether the record only waits for its delivery time.
    pub(super) const fn is_scheduled(&self) -> bool {
        self.is_scheduled
    }

    /// Checks whether the record counts towards `length_bytes_max`.
    pub(super) const fn counts_bytes(&self) -> bool {
        self.counts_bytes
    }

    /// Returns the size of the value, once this dispatcher has read the record.
    pub(super) const fn value_bytes(&self) -> Option<u32> {
        self.value_bytes
    }

    /// Adds the record to `length`, or removes it.
    fn set_waiting(&mut self, is_waiting: bool, length: &mut usize) {
        *length = *length + usize::from(is_waiting) - usize::from(std::mem::replace(&mut self.is_waiting, is_waiting));
    }
}

/// Checks whether a record in this phase counts towards the length.
const fn is_waiting(phase: RecordPhase) -> bool {
    matches!(phase, RecordPhase::Available | RecordPhase::Waiting { .. })
}

#[cfg(test)]
mod tests {
    use tidelog_raft::queues::Ending;

    use super::*;
    use crate::queues::dispatcher::tests::leader::{at, policy, start, table};

    #[test]
    fn a_decision_takes_its_record_out_of_the_deliveries_and_the_length_at_once() {
        let mut records = table(&[3, 4]);
        let decision = Decision::End(Ending::Cancelled, None);

        assert!(records.begin_decision(at(0), &decision));
        assert_eq!((records.available().next(), records.length(), records.sizes().bytes()), (Some(at(1)), 1, 4));
        assert!(records.is_tracked(at(0)));

        records.untrack(at(0), &decision, &policy(""));
        assert!(!records.is_tracked(at(0)));
    }

    #[test]
    fn a_lock_gets_its_timer_when_it_is_committed_and_only_its_holder_moves_it() {
        let mut records = table(&[1]);
        let policy = policy("lock_ms=10s");
        let now = start();
        let [holder, other] = ["a", "b"].map(|member| Holder::new(member, "test", false, false));
        let lock = UncommittedLock { since: now.instant, offset: at(0), lock_id: 7 };

        records.acquire(at(0), &holder, &policy, now, |_| 7).unwrap();
        assert_eq!(records.start_lock_timer(&lock, &policy, |_| false), LockTimer::NotDue);
        assert_eq!(records.next_timer(), None);
        assert_eq!(records.start_lock_timer(&lock, &policy, |_| true), LockTimer::Started);

        let later = Now { instant: now.instant + Duration::from_secs(4), ..now };
        assert!(records.renew(at(0), 7, &other, &policy, later).is_none());
        assert_eq!(records.next_timer(), Some(now.instant + policy.lock));
        assert!(records.renew(at(0), 7, &holder, &policy, later).is_some());
        assert_eq!(records.pop_timeout(now.instant + policy.lock), None);
        assert_eq!(records.pop_timeout(later.instant + policy.lock), Some((at(0), Timeout::Lock)));
    }
}
