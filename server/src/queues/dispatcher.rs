//! Decides which records of a partition a queue delivers, and what has to be committed. Pure: the caller passes the
//! time, and the seed of the jitter.
//!
//! Only the partition's leader has a dispatcher, which it builds from the replicated state. A decision counts once
//! it is committed, and a record has at most one pending decision. Requests for such a record are repeated after the
//! commit. If a commit fails, the dispatcher is discarded instead of rolled back.
//!
//! The dispatcher *tracks* the records that are available, acquired, waiting for a retry or dead. Delayed and blocked
//! records can be millions, so they are *parked*: only the compact maps of the replicated state list them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::ids::{LeaderEpoch, Offset};
use tidelog_raft::metadata::QueuePolicy;
use tidelog_raft::queues::{
    DeadLetterWriter, Delay, Ending, Failure, FailureCause, Forget, QueueNumber, QueueState, QueueSummary, RecordOrder,
    RecordPhase, UnsettledRecord,
};
use tokio::time::Instant;

mod admission;
mod changes;
mod keys;
mod lanes;
mod loaded;
mod locks;
mod message_ids;
mod operations;
mod status;
#[cfg(test)]
mod tests;
mod tracked;

use keys::Keys;
use lanes::Lanes;
use loaded::Loaded;
pub(crate) use locks::{Outcome, Settled};
use message_ids::MessageIds;
pub(crate) use operations::{Changed, CleanUp, DeadRecord};
use tracked::{Decision, Step, Tracked};
pub(crate) use tracked::{Holder, Notice, Now, Ticket};

/// The age at which a lock is committed. The lock of a record that is settled earlier is never written to the log.
const LOCK_VOLATILE_FOR: Duration = Duration::from_millis(50);

/// How long a new leader delivers nothing, so that members can report the records that they process.
const ADOPTION_PAUSE: Duration = Duration::from_millis(250);

/// The number of lock IDs for each leader epoch.
const LOCK_BLOCK: u64 = 1 << 32;

/// What a new dispatcher must know besides the replicated state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Takeover {
    pub(crate) queue: QueueNumber,
    pub(crate) epoch: LeaderEpoch,
    /// The last lock of the previous dispatcher on this broker, or 0.
    pub(crate) last_lock: u64,
    /// An earlier dispatcher may have delivered records below this offset.
    pub(crate) delivered_end: Offset,
    pub(crate) jitter_seed: u64,
}

/// The delivery of one partition's records to the members of one queue.
#[derive(Debug)]
pub(crate) struct Dispatcher {
    takeover: Takeover,
    policy: Arc<QueuePolicy>,
    /// The topic's `retention_ms`, if retention deletes its records.
    retention: Option<Duration>,
    jitter: fastrand::Rng,
    /// The replicated state as of the last commit. For a tracked record, `records` is newer.
    committed: QueueSummary,
    /// The first offset that was not read.
    position: Offset,
    records: BTreeMap<Offset, Tracked>,
    available: Lanes,
    loaded: Loaded,
    keys: Keys,
    message_ids: MessageIds,
    /// When committed locks expire and waits end.
    timers: BTreeSet<(Instant, Offset)>,
    /// The time of the next parked delayed record.
    next_delayed_ms: Option<i64>,
    /// The last decision that made a delayed record available.
    woken: Ticket,
    /// Whether delayed records are due, but wait because too many records are tracked.
    has_overdue: bool,
    paused_until: Option<Instant>,
    notices: Vec<Notice>,

    /// The lock IDs that earlier dispatchers may have issued, and that no seek has made invalid.
    earlier_locks: std::ops::RangeInclusive<u64>,
    last_lock: u64,
    /// Uncommitted locks with the time of their delivery, the oldest first. Some have ended already.
    volatile: VecDeque<(Instant, Offset, u64)>,

    /// What is not committed yet, in the order of the decisions.
    steps: VecDeque<Step>,
    /// The last committed step.
    done: Ticket,
    /// The number of steps in the change in flight, and when it was proposed.
    in_flight: Option<(usize, Instant)>,
    /// The highest frontier that a step has requested.
    passed: Offset,
    /// The target of a seek, which waits until all steps are committed.
    seek: Option<Offset>,
    /// History that the next change removes.
    forget: Forget,

    /// Records that wait for the dead-letter topic, by dead-letter number.
    dead: BTreeMap<u64, Offset>,
    next_dead_number: u64,
    /// The writer of dead letters, until it is committed.
    new_writer: Option<DeadLetterWriter>,
    log_start: Offset,
    /// Retention waits until the records below this offset are dead letters.
    evict_below: Offset,
}

impl Dispatcher {
    /// Resumes from the committed state.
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
            available: Lanes::default(),
            loaded: Loaded::default(),
            keys: Keys::default(),
            message_ids: state.message_ids.iter().copied().collect(),
            timers: BTreeSet::new(),
            next_delayed_ms: next_delayed_ms(summary),
            woken: Ticket::default(),
            has_overdue: false,
            paused_until: (may_be_held && !earlier_locks.is_empty()).then(|| now.instant + ADOPTION_PAUSE),
            notices: Vec::new(),
            earlier_locks,
            last_lock,
            volatile: VecDeque::new(),
            steps: VecDeque::new(),
            done: Ticket::default(),
            in_flight: None,
            passed: summary.frontier,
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
        }
        for (offset, order) in summary.blocked.iter() {
            dispatcher.keys.block(RecordOrder::from_bits(order), offset);
            dispatcher.unblock(RecordOrder::from_bits(order), now);
        }
        dispatcher
    }

    /// Changes the configs of the queue and the retention of its topic. Applies to later decisions.
    pub(crate) fn configure(&mut self, policy: Arc<QueuePolicy>, retention: Option<Duration>) {
        if policy != self.policy {
            // The terms of the records depend on the configs.
            self.loaded.clear();
        }
        (self.policy, self.retention) = (policy, retention);
    }

    /// Returns the last lock that was issued, for the next dispatcher on this broker.
    pub(crate) fn last_lock(&self) -> u64 {
        self.last_lock
    }

    /// Returns the first offset that was not read.
    pub(crate) fn position(&self) -> Offset {
        self.position
    }

    /// Takes the revocations and cancellations that members must be sent.
    pub(crate) fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    /// Returns when the dispatcher has work again if no other event occurs.
    pub(crate) fn next_due(&self, now: Now) -> Option<Instant> {
        let timer = self.timers.first().map(|(due, _)| *due);
        let volatile = self.volatile.front().map(|(since, ..)| *since + LOCK_VOLATILE_FOR);
        let next = self.available.next().and_then(|offset| self.loaded.get(offset));
        let by_clock = [self.next_delayed_ms, next.and_then(|record| record.terms.expires_ms)];
        // The wall clock may be set forward meanwhile, so it is checked once a minute.
        let by_clock =
            by_clock.into_iter().flatten().filter(|ms| *ms > now.ms).map(|ms| now.at(ms.min(now.ms + 60_000)));
        [timer, volatile, self.paused_until].into_iter().flatten().chain(by_clock).min()
    }

    /// Starts to track a record. The caller must then call [`Dispatcher::enter`] or [`Dispatcher::decide`].
    fn track(&mut self, offset: Offset, state: UnsettledRecord) {
        self.keys.activate(state.order);
        self.records.insert(offset, Tracked::new(state));
    }

    /// Starts to track a parked record. Returns `false` if the record is not parked.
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

    /// Makes the first blocked record of a key available, if no other record holds the key. Needs no commit, because
    /// the next leader chooses the same record.
    fn unblock(&mut self, order: RecordOrder, now: Now) {
        if let Some(offset) = self.keys.next_blocked(order, &self.committed.blocked)
            && self.unpark(offset)
        {
            let is_reset = self.records.get(&offset).is_some_and(|record| record.state.order.is_reset());
            // A parked record has no lock ID, so a reset makes the earlier locks invalid only now.
            if is_reset { self.restart(offset) } else { self.enter(offset, now) }
        }
    }

    /// Sets the key and the priority of a record that was tracked before it was read.
    fn learn_order(&mut self, offset: Offset, order: RecordOrder) {
        let is_unknown = |record: &&mut Tracked| record.state.order == RecordOrder::default();
        let Some(record) = self.records.get_mut(&offset).filter(is_unknown) else { return };
        self.available.remove(offset, record);
        record.state.order = order;
        self.keys.activate(order);
        if record.state.phase == RecordPhase::Available && !record.is_pending {
            self.available.insert(offset, record);
        }
    }

    /// Adds a record to the list that belongs to its phase.
    fn enter(&mut self, offset: Offset, now: Now) {
        let Some(record) = self.records.get_mut(&offset) else { return };
        record.is_pending = false;
        match record.state.phase {
            RecordPhase::Available => self.available.insert(offset, record),
            // The lock of an earlier leader ends unless its member reports it in time.
            RecordPhase::Locked { .. } => {
                record.timer = Some(now.instant + self.policy.reconnect_timeout.max(ADOPTION_PAUSE));
            }
            RecordPhase::Waiting { due_ms } => record.timer = Some(now.at(due_ms)),
            RecordPhase::Dead { number, .. } => drop(self.dead.insert(number, offset)),
            // The record was kept in case it has a key.
            RecordPhase::Blocking if record.state.order.key().is_none() && offset < self.position => {
                return self.end_dead(offset);
            }
            RecordPhase::Blocking => {}
        }
        self.timers.extend(record.timer.map(|due| (due, offset)));
    }

    /// Removes a record from the list that belongs to its phase, and ends its lease.
    fn leave(&mut self, offset: Offset) -> Option<&mut Tracked> {
        let record = self.records.get_mut(&offset)?;
        match record.state.phase {
            RecordPhase::Available => {
                self.available.remove(offset, record);
                self.loaded.take(offset);
            }
            RecordPhase::Dead { number, .. } => drop(self.dead.remove(&number)),
            RecordPhase::Locked { .. } | RecordPhase::Waiting { .. } | RecordPhase::Blocking => {}
        }
        if let Some(due) = record.timer.take() {
            self.timers.remove(&(due, offset));
        }
        record.lease = None;
        Some(record)
    }

    /// Queues a decision for the commit. The record must be tracked, and have no pending decision.
    fn decide(&mut self, offset: Offset, decision: Decision) {
        let Some(record) = self.leave(offset) else { return };
        debug_assert!(!record.is_pending, "record {offset} has two decisions");
        record.is_pending = true;
        let order = record.state.order;
        if matches!(decision, Decision::Block) {
            self.keys.block(order, offset);
            self.keys.deactivate(order);
        }
        self.steps.push_back(Step::Record { offset, is_read: offset < self.position, decision: Some(decision) });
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

    /// Decides that a record is dead, without counting an attempt.
    fn kill(&mut self, offset: Offset, cause: FailureCause, reason: Option<Arc<str>>) {
        let Some(state) = self.records.get(&offset).map(|record| record.state) else { return };
        let (attempts, previous) = (state.attempts, state.last_failure);
        let failure = Failure { offset, attempts, cause, member: None, reason, previous };
        let phase = self.dead_phase(cause);
        self.decide(offset, Decision::Keep(UnsettledRecord { phase, ..state }, Some(Box::new(failure))));
    }

    /// Issues the next dead-letter number.
    fn dead_phase(&mut self, cause: FailureCause) -> RecordPhase {
        self.next_dead_number += 1;
        RecordPhase::Dead { number: self.next_dead_number - 1, cause }
    }
}

fn next_delayed_ms(summary: &QueueSummary) -> Option<i64> {
    summary.delayed.value_min().map(|bits| Delay::from_bits(bits).due_ms)
}
