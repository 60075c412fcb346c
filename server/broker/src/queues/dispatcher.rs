//! Decides which records of a partition a queue delivers, and what has to be committed. Does no I/O: the caller passes
//! the time, and the random seed for the jitter of retry delays.
//!
//! Only the partition's leader has a dispatcher, which it builds from the replicated state. A *decision* changes the
//! state of one record, and takes effect once it is committed. While a record has an uncommitted decision, further
//! requests for that record must wait and be retried. If a commit fails, the dispatcher is discarded instead of rolled
//! back.
//!
//! The dispatcher *tracks* available, acquired and dead records, and those waiting for a retry: it keeps a full entry
//! for each in memory. Delayed records, and those blocked behind an earlier record with the same key, can number
//! millions. These are *parked*: only the compact maps of the replicated state list them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::ids::{LeaderEpoch, Offset, ProducerId};
use tidelog_raft::metadata::QueuePolicy;
use tidelog_raft::queues::{
    DeadLetterWriter, Delay, Ending, Failure, FailureCause, Forget, QueueNumber, QueueState, QueueSummary, RecordOrder,
    RecordPhase, UnsettledRecord,
};
use tokio::time::Instant;

mod admission;
mod available;
mod cache;
mod changes;
mod duplicates;
mod expiry;
mod isolated;
mod keys;
mod length;
mod locks;
mod lost_time;
mod message_ids;
mod mirrored;
mod operations;
mod removals;
mod saved;
mod sizes;
mod status;
#[cfg(test)]
mod tests;
mod tracked;
mod transactions;
mod unread;

use available::AvailableRecords;
use cache::RecordCache;
use expiry::Expiry;
use isolated::IsolatedRecords;
use keys::Keys;
use length::is_waiting;
pub(crate) use locks::{Outcome, Settled};
pub(crate) use lost_time::LostTime;
use message_ids::MessageIds;
use mirrored::MirroredRecords;
pub(crate) use operations::{Changed, CleanUp, DeadRecord};
use sizes::{Sizes, counts_bytes};
use tracked::{Decision, Tracked, Update};
pub(crate) use tracked::{Holder, Notice, Now, Ticket};
use unread::UnreadCounts;

/// How long the leader keeps a record lock only in memory before committing it. If the member settles the record
/// sooner, the lock is never written to the log.
const LOCK_COMMIT_DELAY: Duration = Duration::from_millis(50);

/// How long a new leader pauses deliveries, so that members can first report the records that they still hold from the
/// previous leader.
const ADOPTION_PAUSE: Duration = Duration::from_millis(250);

/// Lock IDs are reserved in blocks of this size. Each leader epoch starts a new block, so two leaders never issue the
/// same ID.
const LOCK_BLOCK: u64 = 1 << 32;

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
    takeover: Takeover,
    policy: Arc<QueuePolicy>,
    /// The topic's `retention_ms`, if retention deletes its records.
    retention: Option<Duration>,
    jitter: fastrand::Rng,
    /// The queue's replicated state as of the last commit. If a record also has an entry in `records`, that entry is
    /// more recent.
    committed: QueueSummary,
    /// The next offset to read from the log.
    position: Offset,
    records: BTreeMap<Offset, Tracked>,
    /// How many of `records` only wait for their delivery time, and are not parked because they hold a key. They do not
    /// count towards `unsettled_max`; the size limit of the state bounds them.
    scheduled: usize,
    /// How many tracked and parked records count towards `length_max`. Reflects uncommitted decisions.
    length: usize,
    sizes: Sizes,
    unread_counts: UnreadCounts,
    mirrored: MirroredRecords,
    /// False while the size limit of the state keeps the queue from reading.
    may_grow: bool,
    available: AvailableRecords,
    isolated: IsolatedRecords,
    cache: RecordCache,
    keys: Keys,
    message_ids: MessageIds,
    /// The deadlines of records, earliest first: when a committed lock expires, or when a waiting record becomes
    /// available.
    timers: BTreeSet<(Instant, Offset)>,
    /// When the earliest record in `committed.delayed` becomes due.
    next_delayed_ms: Option<i64>,
    /// The ticket of the last update that woke delayed records. No more records are woken until it is committed.
    woken: Ticket,
    /// Whether some delayed records are due but not available yet. The dispatcher loads only a limited number into
    /// memory.
    has_overdue: bool,
    paused_until: Option<Instant>,
    expiry: Expiry,
    /// The records that an operator has settled, until that is committed.
    discarded: BTreeSet<Offset>,
    notices: Vec<Notice>,
    /// The records that wait for the outcome of a producer's transaction. Reflects uncommitted decisions.
    in_transactions: BTreeMap<ProducerId, Vec<Offset>>,

    /// The lock IDs that earlier dispatchers may have issued, except those invalidated by a seek.
    earlier_locks: std::ops::RangeInclusive<u64>,
    last_lock: u64,
    /// The newest locks whose records were delivered again. A settled record keeps no lock ID, so only this tells a
    /// late outcome from a repeated one.
    superseded: BTreeSet<u64>,
    /// The locks that are not committed yet, as (delivery time, offset, lock ID), oldest first. Entries are removed
    /// lazily, so some of these locks have already ended.
    uncommitted: VecDeque<(Instant, Offset, u64)>,

    /// The updates of the replicated state that are not committed yet, oldest first.
    updates: VecDeque<Update>,
    /// The ticket (sequence number) of the last update that was committed.
    done: Ticket,
    /// The change that is being committed, if any: how many entries of `updates` it covers, and when it was proposed.
    in_flight: Option<(usize, Instant)>,
    /// The highest frontier that a `Update::Frontier` has requested. Below the frontier, a record counts as settled unless
    /// the replicated state lists it.
    requested_frontier: Offset,
    /// The offset to seek to, if a seek was requested. It is proposed once everything in `updates` is committed.
    seek: Option<Offset>,
    /// The old outcomes, results and message IDs that the next commit removes from the replicated state.
    forget: Forget,

    /// The records that must still be copied to the dead-letter topic, keyed by dead-letter sequence number.
    dead: BTreeMap<u64, Offset>,
    next_dead_number: u64,
    /// A newly chosen producer ID and target partition for dead letters. Cleared once the choice is committed.
    new_writer: Option<DeadLetterWriter>,
    log_start: Offset,
    /// Retention is waiting to delete the records below this offset. The unsettled ones must be dead-lettered first.
    evict_below: Offset,
}

impl Dispatcher {
    /// Creates a dispatcher that resumes from the queue's committed state.
    pub(crate) fn new(takeover: Takeover, state: &QueueState, policy: Arc<QueuePolicy>, now: Now) -> Self {
        let first_block = u64::from(takeover.epoch.get()).saturating_add(state.lock_blocks);
        let last_lock = takeover.last_lock.max(first_block.saturating_mul(LOCK_BLOCK));
        let earlier_locks = state.fenced_locks.max(LOCK_BLOCK) + 1..=last_lock;
        let summary = &state.summary;
        let may_be_held =
            takeover.delivered_end > summary.frontier || !state.unsettled.is_empty() || !summary.blocked.is_empty();
        let mut dispatcher = Self {
            takeover,
            policy,
            retention: None,
            jitter: fastrand::Rng::with_seed(takeover.jitter_seed),
            committed: summary.clone(),
            position: summary.frontier,
            records: BTreeMap::new(),
            scheduled: 0,
            length: summary.delayed.len() + summary.blocked.len(),
            sizes: Sizes::default(),
            unread_counts: UnreadCounts::default(),
            mirrored: MirroredRecords::default(),
            may_grow: true,
            available: AvailableRecords::default(),
            isolated: IsolatedRecords::default(),
            cache: RecordCache::default(),
            keys: Keys::default(),
            message_ids: state.message_ids.iter().copied().collect(),
            timers: BTreeSet::new(),
            next_delayed_ms: next_delayed_ms(summary),
            woken: Ticket::default(),
            has_overdue: false,
            paused_until: (may_be_held && !earlier_locks.is_empty()).then(|| now.instant + ADOPTION_PAUSE),
            expiry: Expiry::default(),
            discarded: BTreeSet::new(),
            notices: Vec::new(),
            in_transactions: BTreeMap::new(),
            earlier_locks,
            last_lock,
            superseded: BTreeSet::new(),
            uncommitted: VecDeque::new(),
            updates: VecDeque::new(),
            done: Ticket::default(),
            in_flight: None,
            requested_frontier: summary.frontier,
            seek: None,
            forget: Forget::default(),
            dead: BTreeMap::new(),
            next_dead_number: summary.totals.dead,
            new_writer: None,
            log_start: Offset::ZERO,
            evict_below: Offset::ZERO,
        };
        for (offset, record) in &state.unsettled {
            dispatcher.track(*offset, *record);
            dispatcher.enter(*offset, now);
            if let RecordPhase::InTransaction { producer_id, .. } = record.phase {
                dispatcher.in_transactions.entry(producer_id).or_default().push(*offset);
            }
        }
        for (offset, order) in summary.blocked.iter() {
            dispatcher.keys.block(RecordOrder::from_bits(order), offset);
            dispatcher.unblock(RecordOrder::from_bits(order), now);
        }
        dispatcher.size_blocked();
        dispatcher
    }

    /// Updates the queue's configs and its topic's retention time. Only later decisions use the new values.
    pub(crate) fn configure(&mut self, policy: Arc<QueuePolicy>, retention: Option<Duration>) {
        if policy != self.policy {
            // Discard the cached records, because their expiry and other `Terms` were computed from the old configs.
            self.cache.clear();
        }
        if policy.filter != self.policy.filter
            || policy.dedup_window != self.policy.dedup_window
            || !policy.limits_unread()
        {
            self.unread_counts = UnreadCounts::default();
        }
        let limited_bytes = self.policy.length_bytes_max.is_some();
        (self.policy, self.retention) = (policy, retention);
        if self.policy.length_bytes_max.is_some() != limited_bytes {
            self.size_blocked();
        }
    }

    pub(crate) fn queue(&self) -> QueueNumber {
        self.takeover.queue
    }

    /// Returns the last lock ID that was issued, so that the next dispatcher on this broker does not reuse it.
    pub(crate) fn last_lock(&self) -> u64 {
        self.last_lock
    }

    /// Returns the next offset to read from the log.
    pub(crate) fn position(&self) -> Offset {
        self.position
    }

    /// Takes the pending notices for members. Each says that a lock was revoked or that a record was cancelled.
    pub(crate) fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    /// Returns when the dispatcher must next run, if no event occurs before then.
    pub(crate) fn next_due(&self, now: Now) -> Option<Instant> {
        let timer = self.timers.first().map(|(due, _)| *due);
        let volatile = self.uncommitted.front().map(|(since, ..)| *since + LOCK_COMMIT_DELAY);
        let delayed = self.next_delayed_ms.filter(|ms| *ms > now.ms).map(|ms| now.wake_at(ms));
        let commit = self.commit_due().filter(|due| *due > now.instant);
        [timer, volatile, self.paused_until, delayed, commit, self.next_expiry(now)].into_iter().flatten().min()
    }

    /// Starts to track a record. The caller must then call [`Dispatcher::enter`] or [`Dispatcher::decide`].
    fn track(&mut self, offset: Offset, state: UnsettledRecord) -> &mut Tracked {
        self.keys.activate(state.order);
        let is_new = !self.is_parked(offset);
        let arrived = self.expiry.arrived.filter(|_| is_new);
        self.length += usize::from(is_new);
        let value_bytes = self.sizes.unpark(offset);
        self.records.entry(offset).insert_entry(Tracked { arrived, value_bytes, ..Tracked::new(state) }).into_mut()
    }

    /// Creates an entry in `records` for a parked (delayed or blocked) record. Returns `false` if there is no such
    /// record, or if it already has an entry.
    fn unpark(&mut self, offset: Offset) -> bool {
        if self.records.contains_key(&offset) {
            return false;
        }
        if let Some(delay) = self.committed.delayed.get(offset).map(Delay::from_bits) {
            let state = UnsettledRecord { order: RecordOrder::new(None, delay.priority), ..UnsettledRecord::default() };
            self.records.insert(offset, Tracked { rank: delay.due_ms, ..Tracked::new(state) });
        } else if let Some(order) = self.committed.blocked.get(offset).map(RecordOrder::from_bits) {
            self.track(offset, UnsettledRecord { order, ..UnsettledRecord::default() });
            self.keys.unblock(order);
        }
        self.records.contains_key(&offset)
    }

    fn is_parked(&self, offset: Offset) -> bool {
        self.committed.delayed.get(offset).or_else(|| self.committed.blocked.get(offset)).is_some()
    }

    /// Unblocks the oldest record waiting for a key, unless another record with that key is still in progress. This
    /// needs no commit, because a new leader would choose the same record.
    fn unblock(&mut self, order: RecordOrder, now: Now) {
        if let Some(offset) = self.keys.next_blocked(order, &self.committed.blocked)
            && self.unpark(offset)
        {
            let is_reset = self.records.get(&offset).is_some_and(|record| record.state.order.is_reset());
            // An operator's reset must invalidate the record's earlier locks by assigning a new lock ID. A blocked
            // record stores no lock ID, so `restart` assigns it now.
            if is_reset { self.restart(offset) } else { self.enter(offset, now) }
        }
    }

    /// Fills in a record's key and priority. They are unknown if a member or operator referred to the record before the
    /// dispatcher read it from the log.
    fn learn_order(&mut self, offset: Offset, order: RecordOrder) {
        let is_unknown = |record: &&mut Tracked| record.state.order == RecordOrder::default();
        let Some(record) = self.records.get_mut(&offset).filter(is_unknown) else { return };
        self.available.remove(offset, record);
        record.state.order = order;
        self.keys.activate(order);
        if record.state.phase == RecordPhase::Available && !record.is_pending && !self.isolated.is_waiting(offset) {
            self.available.insert(offset, record);
        }
    }

    /// Adds a record to `available`, `timers` or `dead`, depending on its phase.
    fn enter(&mut self, offset: Offset, now: Now) {
        let Some(record) = self.records.get_mut(&offset) else { return };
        record.is_pending = false;
        record.set_waiting(is_waiting(record.state.phase), &mut self.length);
        self.sizes.set(offset, record, counts_bytes(&record.state));
        match record.state.phase {
            RecordPhase::Available if record.is_isolated && !self.isolated.admit(offset) => {}
            RecordPhase::Available => self.available.insert(offset, record),
            RecordPhase::Locked { is_detached: true, .. } => record.timer = Some(now.instant + self.policy.lock),
            // An earlier leader issued this lock. It expires unless the member reconnects and reports it in time.
            RecordPhase::Locked { .. } => {
                record.timer = Some(now.instant + self.policy.reconnect_timeout.max(ADOPTION_PAUSE));
            }
            RecordPhase::Waiting { due_ms } => {
                (record.timer, record.is_scheduled) = (Some(now.at(due_ms)), record.state.lock_id == 0);
                self.scheduled += usize::from(record.is_scheduled);
            }
            RecordPhase::Dead { number, .. } => drop(self.dead.insert(number, offset)),
            // This dead letter was kept in case it had to block its key. Reading the record has shown that it has no
            // key, so settle it.
            RecordPhase::Blocking if record.state.order.key().is_none() && offset < self.position => {
                return self.end_dead(offset);
            }
            RecordPhase::Blocking | RecordPhase::InTransaction { .. } => {}
        }
        self.timers.extend(record.timer.map(|due| (due, offset)));
    }

    /// Removes a record from `available`, `timers` and `dead`, and takes it away from the member that holds it, if any.
    fn leave(&mut self, offset: Offset) -> Option<&mut Tracked> {
        if let Some((next, record)) = self.isolated.remove(offset).and_then(|next| self.records.get_key_value(&next)) {
            self.available.insert(*next, record);
        }
        let record = self.records.get_mut(&offset)?;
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

    /// Queues a change to a record's state for the next commit. The record must be in `records`, and must have no other
    /// uncommitted decision.
    fn decide(&mut self, offset: Offset, decision: Decision) {
        self.leave(offset);
        let Some(record) = self.records.get_mut(&offset) else { return };
        debug_assert!(!record.is_pending, "record {offset} has two decisions");
        record.is_pending = true;
        let waits = match &decision {
            Decision::End(..) => false,
            Decision::Keep(state, _) => is_waiting(state.phase),
            Decision::Delay(_) | Decision::Block => true,
        };
        record.set_waiting(waits, &mut self.length);
        let counts_bytes = match &decision {
            Decision::End(..) | Decision::Delay(_) => false,
            Decision::Keep(state, _) => counts_bytes(state),
            Decision::Block => true,
        };
        self.sizes.set(offset, record, counts_bytes);
        let order = record.state.order;
        if matches!(decision, Decision::Block) {
            self.keys.block(order, offset);
            self.keys.deactivate(order);
        }
        self.updates.push_back(Update::Record { offset, is_read: offset < self.position, decision: Some(decision) });
    }

    /// Decides that a record is settled.
    fn end(&mut self, offset: Offset, ending: Ending) {
        self.decide(offset, Decision::End(ending, None));
    }

    /// Decides that a record moves to another phase.
    fn move_to(&mut self, offset: Offset, phase: RecordPhase) {
        let Some(record) = self.records.get(&offset) else { return };
        self.decide(offset, Decision::Keep(UnsettledRecord { phase, ..record.state }, None));
    }

    /// Marks a record for the dead-letter topic, without counting a failed delivery attempt.
    fn dead_letter(&mut self, offset: Offset, cause: FailureCause, reason: Option<Arc<str>>) {
        let Some(state) = self.records.get(&offset).map(|record| record.state) else { return };
        let (attempts, previous) = (state.attempts, state.last_failure);
        let failure = Failure { offset, attempts, cause, member: None, reason, previous };
        let phase = self.dead_phase(cause);
        self.decide(offset, Decision::Keep(UnsettledRecord { phase, ..state }, Some(Box::new(failure))));
    }

    /// Assigns the next dead-letter sequence number, and returns a `Dead` phase with that number.
    fn dead_phase(&mut self, cause: FailureCause) -> RecordPhase {
        self.next_dead_number += 1;
        RecordPhase::Dead { number: self.next_dead_number - 1, cause }
    }
}

fn next_delayed_ms(summary: &QueueSummary) -> Option<i64> {
    summary.delayed.value_min().map(|bits| Delay::from_bits(bits).due_ms)
}
