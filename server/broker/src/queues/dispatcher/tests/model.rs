//! A naive reference model of a queue. It keeps one entry for every offset, and has none of the dispatcher's
//! optimizations.
//!
//! The model follows what members and operators do. If the queue settles a record on its own, the model must confirm
//! the reason. A failed check names one of these rules:
//!
//! | | Rule |
//! |---|---|
//! | Q1 | A durably settled record is not delivered again, except after a seek or a reset. |
//! | Q2 | A record is only settled by a valid outcome, an operator, or a named policy. |
//! | Q3 | A record has one valid lock, which ends on time. |
//! | Q4 | Attempts count the record's own failures, and stay within their limit. Isolated records go one by one. |
//! | Q5 | The records of a key are delivered one by one, in order. |
//! | Q6 | Every dead letter is written once, with its cause. |
//! | Q7 | No record is delivered before its time, or after its expiry. |
//! | Q8 | The queue does not stall. |
//! | Q9 | A member is charged for exactly the records that it holds. |
//! | Q10 | Replicas have the same state, which includes all locks that are 50 ms old. |
//! | Q11 | The state stays within its bounds. |
//! | Q12 | Queues do not affect each other. |
//! | Q13 | Only the outcome of its transaction changes a record that is accepted in one, and before the next begins. |

mod checks;
mod transactions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::api::v1::{RecordAction, RecordState};
use tidelog_proto::batch::Record;
use tidelog_proto::ids::ProducerId;
use tidelog_proto::queue::{DELIVER_AT, EXPIRES_AT, MESSAGE_ID, ONLY_FOR_QUEUE, PRIORITY};
use tidelog_raft::metadata::QueuePolicy;
use tidelog_raft::queues::{FailureCause, QueueChange, RecordPhase};
use tidelog_raft::transactions::Outcome as TransactionOutcome;
use tokio::time::Instant;

use super::leader::{Delivery, Leader, UNDECODABLE, at, record};
use crate::queues::dispatcher::{Changed, CleanUp, Outcome, Settled, Ticket};
use crate::queues::record::millis;

/// The filter expression that all filtered queues in these tests use.
pub(super) const FILTER: &str = r#"key!="0""#;

/// The properties that the test gave a record when it produced it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Produced {
    pub(super) append_ms: i64,
    pub(super) key: Option<u8>,
    pub(super) priority: i64,
    pub(super) deliver_ms: Option<i64>,
    pub(super) expires_ms: Option<i64>,
    pub(super) message_id: Option<i64>,
    pub(super) is_excluded: bool,
    pub(super) defect: Option<FailureCause>,
}

/// The durable state of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Fate {
    #[default]
    Open,
    Accepted,
    Cancelled,
    /// Dead, and not yet known to be in the dead-letter topic.
    Dying(FailureCause),
    Dead,
    Dropped,
}

#[derive(Clone, Debug, Default)]
struct Entry {
    offset: u64,
    /// The produced record, without the properties that this queue's configs disable.
    record: Produced,
    is_duplicate: bool,
    fate: Fate,
    attempts: u32,
    /// How often the current leader has released the record because its member was lost.
    losses: u32,
    is_isolated: bool,
    backoff_ms: Option<RangeInclusive<i64>>,
    is_reset: bool,
    is_cancelled: bool,
    /// Whether a new leader adopted a lock on the record before it had read the record and learned its key.
    was_adopted_unread: bool,
    /// Whether the record is a dead letter that must hold back later records with the same key.
    is_blocking: bool,
    /// Whether a seek has moved the queue past the record.
    is_passed: bool,
    lock: Option<Lock>,
    /// The committed accept that waits for the outcome of a producer's transaction.
    transaction: Option<(ProducerId, Delivery)>,
    /// Until this time, a member can still report its lock to a new leader.
    reserved_until: Option<Instant>,
    last_lock: u64,
    /// Deliveries with a lock ID up to this one already have an outcome.
    ended_lock: u64,
    /// Lock IDs up to this one were issued before a seek or a reset, and are invalid.
    fenced_lock: u64,
}

#[derive(Clone, Copy, Debug)]
struct Lock {
    delivery: Delivery,
    is_adopted: bool,
    since: Instant,
    expires: Instant,
    renewable_until: Instant,
}

/// A decision that waits for its commit.
#[derive(Clone, Debug)]
enum Effect {
    Become(Fate),
    Fail { lock_id: u64, fate: Fate, backoff_ms: RangeInclusive<i64> },
    Release { lock_id: u64 },
    Join(ProducerId, Delivery),
    CancelHeld,
    Reset,
    MirroredRecords { blocks: bool },
}

/// The leader under test, together with the state that the model expects it to have.
pub(super) struct Model {
    pub(super) leader: Leader,
    /// Whether the queue must still detect every duplicate. Cleared by deletion, compaction, seeks and clock skew, all
    /// of which can lose a message ID.
    pub(super) knows_all_ids: bool,
    entries: Vec<Entry>,
    pending: VecDeque<(Ticket, u64, Effect)>,
    /// The transactions that have ended in the ledger, until the coordinator has its answer.
    outcomes: BTreeMap<ProducerId, TransactionOutcome>,
    /// The answers to the coordinator that wait for a commit.
    visits: BTreeMap<ProducerId, Ticket>,
    /// The dead letters in commit order. The first `written` of them are in the dead-letter topic.
    deaths: Vec<(u64, FailureCause)>,
    written: usize,
    accepted: u64,
    last_lock: u64,
    /// The latest time that the wall clock of any leader has shown.
    latest_ms: i64,
    may_pause_until: Instant,
    lowest_attempts_max: u32,
    evicted_below: u64,
    abandoned_below: u64,
}

fn place(number: u64) -> usize {
    usize::try_from(number).unwrap()
}

impl Model {
    pub(super) fn new(leader: Leader) -> Self {
        Self {
            knows_all_ids: true,
            entries: Vec::new(),
            pending: VecDeque::new(),
            outcomes: BTreeMap::new(),
            visits: BTreeMap::new(),
            deaths: Vec::new(),
            written: 0,
            accepted: 0,
            last_lock: 0,
            latest_ms: leader.now.ms,
            may_pause_until: leader.now.instant,
            lowest_attempts_max: u32::MAX,
            evicted_below: 0,
            abandoned_below: 0,
            leader,
        }
    }

    pub(super) fn policy(&self) -> Arc<QueuePolicy> {
        Arc::clone(&self.leader.dispatcher.policy)
    }

    pub(super) fn configure(&mut self, policy: QueuePolicy) {
        self.lowest_attempts_max = self.lowest_attempts_max.min(policy.attempts_max.unwrap_or(u32::MAX));
        self.leader.dispatcher.configure(Arc::new(policy), None);
    }

    pub(super) fn produce(&mut self, mut produced: Produced) {
        let headers = [
            (PRIORITY, Some(produced.priority)),
            (DELIVER_AT, (produced.defect == Some(FailureCause::InvalidHeader)).then_some(-1).or(produced.deliver_ms)),
            (EXPIRES_AT, produced.expires_ms),
            (MESSAGE_ID, produced.message_id),
            (ONLY_FOR_QUEUE, produced.is_excluded.then_some(1)),
            (UNDECODABLE, (produced.defect == Some(FailureCause::Undecodable)).then_some(1)),
        ];
        let headers: Vec<_> = headers.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
        let key = produced.key.map_or_default(|key| key.to_string());
        let (offset, policy) = (self.leader.log_end, self.policy());
        self.leader.append(Record { timestamp: produced.append_ms, ..record(&key, &headers) });

        produced.is_excluded |= policy.filter.is_some() && produced.key == Some(0);
        produced.key.take_if(|_| !policy.orders_by_key);
        produced.message_id.take_if(|_| policy.dedup_window.is_zero() || produced.is_excluded);
        let ttl_ms = policy.ttl.map(|ttl| produced.append_ms + millis(ttl));
        produced.expires_ms = produced.expires_ms.into_iter().chain(ttl_ms).min();
        let is_duplicate = self.entries.iter().any(|first| !first.is_duplicate && self.repeats(&produced, first));
        self.entries.push(Entry { offset, record: produced, is_duplicate, ..Entry::default() });
    }

    fn repeats(&self, record: &Produced, first: &Entry) -> bool {
        record.message_id.is_some_and(|id| first.record.message_id == Some(id))
            && record.append_ms - first.record.append_ms <= millis(self.policy().dedup_window)
    }

    /// Runs the timers, and the other work that needs no I/O.
    pub(super) fn step(&mut self) {
        let now = self.leader.now;
        self.latest_ms = self.latest_ms.max(now.ms);
        self.leader.notices();
        self.leader.dispatcher.run_timers(now);
        let (expired, revoked) =
            (self.held(|lock| lock.expires <= now.instant), BTreeSet::from_iter(self.leader.notices()));
        assert_eq!(revoked, expired.iter().map(|held| (held.offset, false)).collect(), "Q3: other locks have expired");
        expired.into_iter().for_each(|delivery| self.fail(delivery, FailureCause::Timeout, None));
        self.leader.step();
        self.check_bounds();
    }

    pub(super) fn deliver(&mut self, member: usize) -> Option<Delivery> {
        let (delivery, since, policy) = (self.leader.acquire(member)?, self.leader.now.instant, self.policy());
        self.check_delivery(delivery);
        let (expires, renewable_until) = (since + policy.lock, since + policy.lock_max);
        let entry = &mut self.entries[place(delivery.offset)];
        entry.lock = Some(Lock { delivery, is_adopted: false, since, expires, renewable_until });
        (entry.last_lock, self.last_lock) = (delivery.lock_id, delivery.lock_id);
        Some(delivery)
    }

    pub(super) fn renew(&mut self, delivery: Delivery) {
        let is_renewed = self.leader.renew(delivery);
        self.check_lock(delivery, is_renewed);
        if !is_renewed {
            return;
        }
        let (since, policy) = (self.leader.now.instant, self.policy());
        let held = Duration::from_millis(self.leader.status(delivery.offset).held_ms.unwrap());
        let renewable_until = since + policy.lock_max.saturating_sub(held).max(policy.lock);
        let entry = &mut self.entries[place(delivery.offset)];
        entry.lock.take_if(|lock| lock.delivery != delivery);
        let lock =
            entry.lock.get_or_insert(Lock { delivery, is_adopted: true, since, expires: since, renewable_until });
        lock.expires = lock.renewable_until.min(since + policy.lock);
    }

    pub(super) fn settle(&mut self, delivery: Delivery, outcome: Outcome) {
        let settled = self.leader.settle(delivery, outcome.clone());
        self.check_lock(delivery, matches!(settled, Settled::Pending { held_ms: Some(_) }));
        self.check_answer(delivery, &outcome, settled);
        let (Settled::Pending { held_ms }, Delivery { offset, lock_id, .. }) = (settled, delivery) else {
            return;
        };
        if held_ms.is_some() {
            let entry = &mut self.entries[place(offset)];
            (entry.losses, entry.is_isolated) = (0, false);
        }
        match outcome {
            Outcome::Accept { .. } => self.expect(offset, Effect::Become(Fate::Accepted)),
            Outcome::Release => self.expect(offset, Effect::Release { lock_id }),
            Outcome::Snooze { .. } | Outcome::Unseen => unreachable!("histories have only plain releases"),
            Outcome::Retry { delay, .. } => self.fail(delivery, FailureCause::Retry, delay),
            Outcome::Reject { .. } if held_ms.is_some() => self.fail(delivery, FailureCause::Rejected, None),
            Outcome::Reject { .. } => self.expect(offset, Effect::Become(Fate::Dying(FailureCause::Rejected))),
        }
    }

    pub(super) fn end_member(&mut self, member: usize, is_lost: bool) {
        let held = self.held(|lock| lock.delivery.member == member);
        if is_lost {
            self.leader.lose(member);
            let losses_max = self.policy().attempts_max.map_or(3, |max| 3.min(max - 1));
            for delivery in &held {
                let entry = &mut self.entries[place(delivery.offset)];
                if held.len() == 1 || entry.is_isolated {
                    self.fail(*delivery, FailureCause::MemberLost, None);
                } else {
                    entry.losses += 1;
                    entry.is_isolated = entry.losses >= losses_max;
                    self.expect(delivery.offset, Effect::Release { lock_id: delivery.lock_id });
                }
            }
        } else {
            self.leader.dispatcher.release_all(&self.leader.members[member], &BTreeSet::new());
            held.into_iter().for_each(|held| self.expect(held.offset, Effect::Release { lock_id: held.lock_id }));
        }
    }

    pub(super) fn change(&mut self, offset: u64, action: RecordAction) {
        let state = self.leader.status(offset).state();
        let changed = self.leader.change(offset, action);
        self.check_action(offset, action, changed);
        let effect = match action {
            _ if changed != Changed::Yes => return,
            RecordAction::Reset | RecordAction::Redrive => Effect::Reset,
            _ if state == RecordState::Dead => Effect::MirroredRecords { blocks: false },
            RecordAction::Cancel if state == RecordState::Acquired => Effect::CancelHeld,
            RecordAction::Cancel => Effect::Become(Fate::Cancelled),
            RecordAction::DeadLetter => Effect::Become(Fate::Dying(FailureCause::Rejected)),
            RecordAction::Settle | RecordAction::Unspecified => Effect::Become(Fate::Accepted),
        };
        self.expect(offset, effect);
    }

    /// Writes up to `count` dead letters to a simulated dead-letter topic, which deduplicates them by sequence number.
    pub(super) fn copy_dead(&mut self, count: usize, is_answered: bool) {
        let letters: Vec<_> = self.leader.dispatcher.records().dead().take(count).collect();
        for dead in &letters {
            assert!(place(dead.number) <= self.written, "Q6: a dead letter is missing before {dead:?}");
            assert_eq!(self.deaths.get(place(dead.number)), Some(&(dead.offset.get(), dead.cause)), "Q6");
            self.written = self.written.max(place(dead.number) + 1);
        }
        let Some(last) = letters.last().filter(|_| is_answered) else {
            return;
        };
        self.leader.dispatcher.settle_dead_letters(last.number + 1);
        for dead in letters {
            let is_passed = self.entries[place(dead.offset.get())].is_passed;
            let blocks = self.policy().blocks_on_dead_letter && !is_passed;
            self.expect(dead.offset.get(), Effect::MirroredRecords { blocks });
        }
    }

    pub(super) fn clean_up(&mut self, demands: CleanUp) {
        self.evicted_below = self.evicted_below.max(demands.evict_below.get());
        if demands.is_abandoned {
            self.abandoned_below = self.abandoned_below.max(demands.evict_below.get());
        }
        self.knows_all_ids &= !demands.is_abandoned && !demands.is_full;
        self.leader.clean_up(demands);
    }

    pub(super) fn hand_over(&mut self) {
        self.may_pause_until = self.leader.now.instant + Duration::from_secs(1);
        self.leader.dispatcher.hand_over(self.may_pause_until);
    }

    /// Discards the dispatcher and its uncommitted state.
    pub(super) fn fail_over(&mut self, is_same_leader: bool) {
        if is_same_leader {
            self.leader.resume();
        } else {
            self.leader.fail_over();
        }
        self.may_pause_until = self.leader.now.instant + Duration::from_millis(250);
        for entry in &mut self.entries {
            (entry.losses, entry.is_isolated) = (0, false);
            entry.reserved_until = entry.lock.take().map(|_| self.may_pause_until);
        }
        // An action that was never acknowledged may still have taken effect as part of an earlier commit. Take such
        // effects from the replicated state.
        let stored = self.leader.stored();
        for (_, offset, effect) in self.pending.drain(..) {
            let (Some(record), entry) = (stored.unsettled.get(&at(offset)), &mut self.entries[place(offset)]) else {
                continue;
            };
            match (effect, record.phase) {
                (Effect::CancelHeld, RecordPhase::Locked { is_cancelled, .. }) => entry.is_cancelled = is_cancelled,
                (Effect::Reset, _) => entry.is_reset |= record.order.is_reset(),
                _ => {}
            }
        }
        self.visits.clear();
        self.follow_ledger();
    }

    pub(super) fn commit(&mut self) -> Option<QueueChange> {
        self.leader.propose();
        let is_seek = self.leader.dispatcher.is_seeking();
        let is_answered = |(ticket, ..): &(Ticket, _, _)| self.leader.dispatcher.is_committed(*ticket);
        assert!(!self.pending.iter().any(is_answered), "Q1: a decision is answered before its commit");
        let (change, _) = self.leader.commit()?;
        if is_seek {
            self.seek(change.frontier.get());
        }
        while let Some((_, offset, effect)) =
            self.pending.pop_front_if(|(ticket, ..)| self.leader.dispatcher.is_committed(*ticket))
        {
            self.apply(offset, effect);
        }
        self.check_stored(&change);
        self.follow_ledger();
        self.answer_visits();
        Some(change)
    }

    fn seek(&mut self, target: u64) {
        assert!(self.entries.iter().all(|entry| entry.transaction.is_none()), "Q13: a seek during a transaction");
        self.visits.clear();
        self.pending.clear();
        self.knows_all_ids = false;
        for entry in &mut self.entries {
            let Entry { offset, record, .. } = *entry;
            if !matches!(entry.fate, Fate::Dying(_)) {
                *entry = Entry {
                    offset,
                    record,
                    fate: if offset < target { Fate::Dropped } else { Fate::Open },
                    ..Entry::default()
                };
            }
            (entry.fenced_lock, entry.is_passed) = (self.last_lock, offset < target);
        }
    }

    fn apply(&mut self, offset: u64, effect: Effect) {
        let entry = &mut self.entries[place(offset)];
        entry.transaction = None;
        match effect {
            Effect::Join(producer, delivery) => entry.transaction = Some((producer, delivery)),
            Effect::Become(fate) => {
                self.accepted += u64::from(fate == Fate::Accepted);
                entry.fate = fate;
            }
            Effect::Fail { .. } | Effect::Release { .. } if entry.is_cancelled => entry.fate = Fate::Cancelled,
            Effect::Fail { lock_id, fate, backoff_ms } => {
                (entry.ended_lock, entry.fate, entry.backoff_ms) = (lock_id, fate, Some(backoff_ms));
                entry.attempts += 1;
            }
            Effect::Release { lock_id } => entry.ended_lock = lock_id,
            Effect::CancelHeld => entry.is_cancelled = true,
            Effect::Reset => {
                let Entry { record, was_adopted_unread, .. } = *entry;
                *entry = Entry {
                    offset,
                    record,
                    was_adopted_unread,
                    is_reset: true,
                    fenced_lock: self.last_lock,
                    ..Entry::default()
                };
            }
            Effect::MirroredRecords { blocks } => (entry.fate, entry.is_blocking) = (Fate::Dead, blocks),
        }
    }

    fn fail(&mut self, delivery: Delivery, cause: FailureCause, delay: Option<Duration>) {
        let (policy, attempts) = (self.policy(), self.entries[place(delivery.offset)].attempts);
        let is_last = cause == FailureCause::Rejected || attempts + 1 >= policy.attempts_max.unwrap_or(u32::MAX);
        let backoff = (0..attempts).fold(policy.backoff, |backoff, _| policy.backoff_max.min(2 * backoff));
        let [from, to] = [backoff / 2, backoff].map(|backoff| self.leader.now.ms + millis(delay.unwrap_or(backoff)));
        let fate = if is_last { Fate::Dying(cause) } else { Fate::Open };
        self.expect(delivery.offset, Effect::Fail { lock_id: delivery.lock_id, fate, backoff_ms: from..=to });
    }

    fn expect(&mut self, offset: u64, effect: Effect) {
        self.entries[place(offset)].lock.take_if(|_| !matches!(effect, Effect::CancelHeld));
        self.pending.push_back((self.leader.dispatcher.ticket(), offset, effect));
    }

    fn held(&self, is_wanted: impl Fn(&Lock) -> bool) -> Vec<Delivery> {
        self.entries.iter().filter_map(|entry| entry.lock).filter(is_wanted).map(|lock| lock.delivery).collect()
    }
}
