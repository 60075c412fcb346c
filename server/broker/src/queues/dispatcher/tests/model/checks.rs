//! Compares the dispatcher and the replicated state with the model.

use std::time::Duration;

use tidelog_proto::api::v1::RecordAction;
use tidelog_raft::queues::{Ending, FailureCause, QueueChange, QueueState, RecordPhase};

use super::{Effect, Entry, Fate, Model, place};
use crate::queues::dispatcher::tests::leader::{Delivery, RECORD_BYTES, at};
use crate::queues::dispatcher::{Changed, Outcome, Settled, admission};

impl Model {
    pub(super) fn check_delivery(&self, delivery: Delivery) {
        let (entry, now, policy) = (&self.entries[place(delivery.offset)], self.leader.now, self.policy());
        assert!(entry.fate == Fate::Open && !entry.is_cancelled && !self.is_pending(entry), "Q1: {entry:?}");
        assert!(entry.transaction.is_none(), "Q13: delivered: {entry:?}");
        assert!(entry.lock.is_none() && entry.reserved_until <= Some(now.instant), "Q3: still held: {entry:?}");
        assert!(delivery.lock_id > self.last_lock && !policy.is_paused, "Q3: {delivery:?}");
        assert_eq!(delivery.attempt, entry.attempts + 1, "Q4: {entry:?}");
        assert!(delivery.attempt <= policy.attempts_max.unwrap_or(u32::MAX), "Q4: {entry:?}");
        assert!(!(entry.is_isolated && self.holds_isolated()), "Q4: a second isolated record: {entry:?}");
        assert!(entry.backoff_ms.as_ref().is_none_or(|ms| *ms.start() <= self.latest_ms), "Q7: {entry:?}");
        if !entry.is_reset {
            assert!(entry.record.deliver_ms <= Some(now.ms) && !has_expired(entry, now.ms), "Q7: {entry:?}");
            assert!(!entry.record.is_excluded && entry.record.defect.is_none(), "not deliverable: {entry:?}");
            assert!(!(entry.is_duplicate && self.knows_all_ids), "Q1: a duplicate: {entry:?}");
        }
        for other in self.same_key(entry).filter(|other| !self.may_be_skipped(other)) {
            // Two records with the same key may be held at once in a single case: an operator reset one of them before
            // a new leader had read the other and learned its key.
            let is_reset = entry.is_reset || other.is_reset;
            let may_overlap = is_reset && self.same_key(entry).any(|any| any.was_adopted_unread);
            assert!(!is_held(other) || may_overlap, "Q5: {entry:?} together with {other:?}");
            let is_blocking = other.is_blocking && other.offset >= self.evicted_below;
            let is_ahead = other.offset < entry.offset && (other.fate == Fate::Open || is_blocking);
            assert!(!is_ahead || is_reset, "Q5: {entry:?} before {other:?}");
        }
    }

    /// Checks the dispatcher's verdict on whether a member holds a record.
    pub(super) fn check_lock(&mut self, delivery: Delivery, is_valid: bool) {
        let entry = &self.entries[place(delivery.offset)];
        let current = entry.lock.map_or(0, |lock| lock.delivery.lock_id);
        let has_ended = delivery.lock_id <= entry.ended_lock.max(entry.fenced_lock) || self.is_pending(entry);
        if is_valid {
            assert!(entry.transaction.is_none(), "Q13: still locked: {entry:?}");
            assert!(
                entry.fate == Fate::Open && !has_ended && delivery.lock_id >= current,
                "Q3: stale {delivery:?} of {entry:?}"
            );
            self.entries[place(delivery.offset)].was_adopted_unread |=
                at(delivery.offset) >= self.leader.dispatcher.records().position();
        } else {
            assert_ne!(delivery.lock_id, current, "Q3: a valid lock is refused: {entry:?}");
        }
    }

    pub(super) fn check_answer(&self, delivery: Delivery, outcome: &Outcome, settled: Settled) {
        let (entry, dispatcher) = (&self.entries[place(delivery.offset)], &self.leader.dispatcher);
        let is_accept = matches!(outcome, Outcome::Accept { .. });
        let is_latest = delivery.lock_id == entry.last_lock && delivery.lock_id > entry.fenced_lock;
        let is_right = match settled {
            Settled::Later => !dispatcher.is_committed(dispatcher.ticket()),
            _ if entry.transaction.is_some() => settled == Settled::Refused,
            Settled::Pending { held_ms: Some(_) } => true,
            Settled::Pending { held_ms: None } => {
                entry.fate == Fate::Open && entry.lock.is_none() && delivery.lock_id > entry.fenced_lock
            }
            Settled::Already => !is_accept || entry.fate != Fate::Open || self.may_be_skipped(entry),
            Settled::Refused if is_accept && is_latest && entry.fate == Fate::Open => {
                dispatcher.records().is_parked(at(entry.offset))
                    || admission::room(dispatcher.records(), &dispatcher.policy) == 0
            }
            Settled::Refused => !is_latest || entry.fate != Fate::Accepted || matches!(outcome, Outcome::Reject { .. }),
        };
        assert!(is_right, "Q2: {settled:?} for {outcome:?} of {delivery:?}: {entry:?}");
    }

    pub(super) fn check_action(&self, offset: u64, action: RecordAction, changed: Changed) {
        let entry = &self.entries[place(offset)];
        let is_right = match (action, changed) {
            (_, Changed::Later) => true,
            _ if entry.transaction.is_some() => changed == Changed::No,
            (_, Changed::Full) => false,
            (_, Changed::Missing) => self.may_be_skipped(entry) || offset < self.evicted_below,
            (RecordAction::Redrive, Changed::Yes) => entry.fate != Fate::Open || self.may_be_skipped(entry),
            (RecordAction::Redrive, Changed::No) => entry.fate != Fate::Dead,
            (RecordAction::Reset, Changed::Yes) => entry.lock.is_none(),
            (RecordAction::Reset, Changed::No) => entry.fate == Fate::Open || entry.record.is_excluded,
            (_, Changed::Yes) => matches!(entry.fate, Fate::Open | Fate::Dead),
            (_, Changed::No) => entry.fate != Fate::Open || self.may_be_skipped(entry),
        };
        assert!(is_right, "{changed:?} for {action:?} of {entry:?}");
    }

    /// Compares every record with the model after a commit. Decisions that the queue has made on its own, such as an
    /// expiry, are copied into the model.
    pub(super) fn check_stored(&mut self, change: &QueueChange) {
        let (stored, mut deaths) = (self.leader.stored(), Vec::new());
        for index in 0..self.entries.len() {
            let entry = &self.entries[index];
            let (offset, record) = (at(entry.offset), stored.unsettled.get(&at(entry.offset)));
            let ending = change.endings.get(offset).and_then(Ending::from_bits).or(stored.summary.ending(offset));
            let fate = stored_fate(&stored, entry, ending);
            assert!(fate == entry.fate || self.has_reason(entry, fate, ending), "Q2: stored as {fate:?}: {entry:?}");
            let producer = record.and_then(|record| match record.phase {
                RecordPhase::InTransaction { producer_id, .. } => Some(producer_id),
                _ => None,
            });
            assert_eq!(producer, entry.transaction.map(|(producer, _)| producer), "Q13: {entry:?}");
            if fate == Fate::Open || record.is_some() {
                assert_eq!(record.map_or(0, |record| record.attempts), entry.attempts, "Q4: {entry:?}");
            }
            if let Some(RecordPhase::Dead { number, cause }) = record.map(|record| record.phase) {
                deaths.push((place(number), (entry.offset, cause)));
            }
            self.entries[index].fate = fate;
        }
        deaths.sort_by_key(|(number, _)| *number);
        for (number, death) in deaths {
            self.deaths.extend((number == self.deaths.len()).then_some(death));
            assert_eq!(self.deaths.get(number), Some(&death), "Q6: dead letter {number}");
        }
        let totals = stored.summary.totals;
        assert_eq!((totals.accepted, place(totals.dead)), (self.accepted, self.deaths.len()), "Q2: totals");
    }

    fn has_reason(&self, entry: &Entry, fate: Fate, ending: Option<Ending>) -> bool {
        let is_expired = !entry.is_reset && has_expired(entry, self.leader.now.ms);
        match (fate, ending) {
            _ if entry.fate != Fate::Open || entry.lock.is_some() => false,
            (Fate::Dying(FailureCause::Expired), _) => is_expired && !self.policy().drops_expired,
            (Fate::Dying(FailureCause::Retry), _) => entry.attempts >= self.lowest_attempts_max,
            (Fate::Dying(FailureCause::Retention), _) => entry.offset < self.evicted_below,
            (Fate::Dying(cause), _) => entry.record.defect == Some(cause),
            (Fate::Cancelled, _) => entry.is_cancelled,
            (_, Some(Ending::Expired)) => is_expired && self.policy().drops_expired,
            (_, Some(Ending::Missed)) => entry.offset < self.leader.log_start,
            (_, Some(Ending::Compacted)) => !self.leader.log.contains_key(&entry.offset),
            (_, Some(Ending::Duplicate { distance })) => {
                let first = &self.entries[place(entry.offset - distance)];
                distance > 0 && self.repeats(&entry.record, first) && (entry.is_duplicate || !self.knows_all_ids)
            }
            (Fate::Dropped, None) => self.may_be_skipped(entry) && !entry.is_reset,
            _ => false,
        }
    }

    pub(super) fn check_bounds(&self) {
        let mut bytes = [0; 3];
        self.held(|lock| !lock.is_adopted).iter().for_each(|held| bytes[held.member] += RECORD_BYTES);
        assert_eq!(self.leader.members.each_ref().map(|member| member.bytes()), bytes, "Q9: bytes of the members");
        let records = self.leader.dispatcher.records();

        assert!(records.indexed() <= records.tracked().len(), "Q11: lists have entries without a record");
    }

    /// Checks that every lock that is at least `age` old is committed.
    pub(crate) fn check_stored_locks(&self, age: Duration) {
        let stored = self.leader.stored();
        for held in self.held(|lock| lock.since + age <= self.leader.now.instant) {
            let record = stored.unsettled.get(&at(held.offset)).filter(|record| record.lock_id == held.lock_id);
            assert!(record.is_some_and(|record| matches!(record.phase, RecordPhase::Locked { .. })), "Q10: {held:?}");
        }
    }

    /// Checks a dispatcher that has nothing to read and nothing to commit.
    pub(crate) fn check_idle(&mut self) {
        self.check_stored_locks(Duration::from_millis(50));
        let (now, stored, counts) = (self.leader.now, self.leader.stored(), self.leader.counts());
        assert!(self.leader.replicated.encode().len() <= self.leader.dispatcher.bytes().0, "Q11: encoded size");
        let deliverable = self.leader.dispatcher.deliverable(now);
        let open = || self.entries.iter().filter(|entry| entry.fate == Fate::Open);
        let wanted = || open().filter(|entry| !self.may_be_skipped(entry));
        let waiting = counts.undelivered + counts.available + counts.backoff + counts.delayed + counts.blocked;
        assert!((wanted().count()..=open().count()).contains(&place(waiting + counts.acquired)), "Q2: {counts:?}");
        assert_eq!(self.leader.dispatcher.records().length(), place(waiting - counts.unread), "the length: {counts:?}");
        let next_due = self.leader.dispatcher.next_due(now);
        assert!(next_due.is_none_or(|due| due > now.instant), "Q8: the task would spin");
        assert_eq!(self.held(|lock| next_due.is_none_or(|due| due > lock.expires)), [], "Q8: locks without a timer");
        let is_paused = self.policy().is_paused || now.instant < self.may_pause_until;
        if is_paused || deliverable > 0 || self.leader.dispatcher.records().in_progress() >= self.policy().unsettled_max
        {
            return;
        }
        let phase = |entry: &Entry| stored.unsettled.get(&at(entry.offset)).map(|record| record.phase);
        for entry in wanted().filter(|entry| !(is_held(entry) || entry.is_isolated && self.holds_isolated())) {
            let holds_key =
                |other: &Entry| other.offset != entry.offset && (other.lock.is_some() || phase(other).is_some());
            if matches!(phase(entry), Some(RecordPhase::Locked { .. })) || self.same_key(entry).any(holds_key) {
                continue;
            }
            let due_ms = entry.backoff_ms.as_ref().map(|ms| *ms.end()).max(entry.record.deliver_ms);
            assert!(due_ms.zip(next_due).is_some_and(|(ms, due)| due <= now.at(ms)), "Q8: stalled: {entry:?}");
        }
    }

    /// Checks that every record is settled, and that the queue keeps no leftover state.
    pub(crate) fn check_drained(&self) {
        let left = self.entries.iter().find(|entry| matches!(entry.fate, Fate::Open | Fate::Dying(_)));
        assert!(left.is_none(), "Q8: never settled: {left:?}");
        assert_eq!(self.written, self.deaths.len(), "Q6");
        let (dispatcher, stored) = (&self.leader.dispatcher, self.leader.stored());
        assert!(stored.unsettled.is_empty() && stored.message_ids.is_empty(), "Q11: {stored:?}");
        assert_eq!(dispatcher.bytes().1, stored.summary.bytes(), "Q11");
        assert_eq!(format!("{:?}", dispatcher.records().keys()), "Keys({})", "Q11");
    }

    pub(super) fn is_pending(&self, entry: &Entry) -> bool {
        self.pending.iter().any(|(_, offset, effect)| *offset == entry.offset && !matches!(effect, Effect::CancelHeld))
    }

    /// Checks whether the queue may skip a record without keeping any state for it.
    fn may_be_skipped(&self, entry: &Entry) -> bool {
        entry.record.is_excluded || entry.offset < self.abandoned_below || !self.leader.log.contains_key(&entry.offset)
    }

    fn holds_isolated(&self) -> bool {
        self.entries.iter().any(|entry| entry.is_isolated && entry.lock.is_some())
    }

    fn same_key(&self, entry: &Entry) -> impl Iterator<Item = &Entry> {
        let key = entry.record.key;
        self.entries.iter().filter(move |other| key.is_some() && other.record.key == key)
    }
}

fn is_held(entry: &Entry) -> bool {
    entry.lock.is_some() || entry.transaction.is_some()
}

fn has_expired(entry: &Entry, now_ms: i64) -> bool {
    entry.record.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms)
}

fn stored_fate(stored: &QueueState, entry: &Entry, ending: Option<Ending>) -> Fate {
    let (offset, summary) = (at(entry.offset), &stored.summary);
    let is_parked = summary.delayed.get(offset).or(summary.blocked.get(offset)).is_some();
    match (stored.unsettled.get(&offset).map(|record| record.phase), ending) {
        (Some(RecordPhase::Dead { cause, .. }), _) => Fate::Dying(cause),
        (Some(RecordPhase::Blocking), _) => Fate::Dead,
        (Some(_), _) => Fate::Open,
        (None, None) if is_parked || offset >= summary.frontier => Fate::Open,
        // A dropped record stays dropped, even if the state still lists an outcome for it: a seek keeps the stored
        // outcomes below its target offset.
        _ if entry.fate == Fate::Dropped => Fate::Dropped,
        (None, Some(Ending::Accepted)) => Fate::Accepted,
        (None, Some(Ending::Cancelled)) => Fate::Cancelled,
        (None, Some(Ending::Dead { .. })) => Fate::Dead,
        (None, None) if entry.fate == Fate::Accepted => Fate::Accepted,
        (None, None) if matches!(entry.fate, Fate::Cancelled | Fate::Dead) && offset < summary.known_from => entry.fate,
        (None, _) => Fate::Dropped,
    }
}
