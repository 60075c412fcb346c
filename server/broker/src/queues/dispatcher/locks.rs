//! Locks: delivery, renewal, settlement and expiry.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::api::v1;
use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{Ending, Failure, FailureCause, RecordPhase, UnsettledRecord};
use tokio::time::Instant;

use super::expiry::CONFIRMATION_INTERVAL;
use super::tracked::Lease;
use super::{Decision, Dispatcher, Holder, LOCK_COMMIT_DELAY, Notice, Now, Update};
use crate::queues::record::QueuedRecord;

/// How many times a record can be released before further releases count as failed attempts. The limit keeps a record
/// from being redelivered forever.
pub(super) const RELEASES_FREE: u32 = 100;

/// How many locks of records that were delivered again are remembered.
const SUPERSEDED_MAX: usize = 1000;

/// How long a commit may take before deliveries stop. A leader that cannot commit may have been replaced.
const COMMIT_OVERDUE: Duration = Duration::from_millis(500);

/// The outcome of a delivery, as reported by the member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Accept {
        result: Option<Bytes>,
    },
    Retry {
        delay: Option<Duration>,
        reason: Option<Arc<str>>,
    },
    Release,
    /// A release of a record that no application has seen. The delivery does not count.
    Unseen,
    Snooze {
        delay: Duration,
    },
    Reject {
        reason: Option<Arc<str>>,
    },
}

/// The dispatcher's answer when a member reports the outcome of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Settled {
    /// The outcome will be durable once the current [`Dispatcher::ticket`] is committed.
    Pending {
        /// The time since the delivery, if the record was still locked.
        held_ms: Option<u64>,
    },
    /// An earlier decision about the record is not committed yet. The caller must retry after that commit.
    Later,
    /// An outcome for this delivery has already been committed.
    Already,
    /// The lock is not valid.
    Refused,
}

impl Dispatcher {
    /// Returns the number of available records if [`Dispatcher::acquire`] would succeed, and otherwise 0.
    pub(crate) fn deliverable(&mut self, now: Now) -> usize {
        if self.next_deliverable(now).is_some() && !self.is_paused(now) { self.available.len() } else { 0 }
    }

    /// Locks the next record for a member. Returns the record and its new state.
    pub(crate) fn acquire(&mut self, holder: &Arc<Holder>, now: Now) -> Option<(Box<QueuedRecord>, UnsettledRecord)> {
        let offset = self.next_deliverable(now).filter(|_| !self.is_paused(now))?;
        let (content, record) = (self.cache.take(offset)?, self.records.get_mut(&offset)?);
        self.available.remove(offset, record);
        self.available.count_delivery(self.policy.has_strict_priority);
        self.last_lock += 1;
        let earlier_lock = std::mem::replace(&mut record.state.lock_id, self.last_lock);
        if earlier_lock != 0 && self.superseded.insert(earlier_lock) && self.superseded.len() > SUPERSEDED_MAX {
            self.superseded.pop_first();
        }
        record.state.phase =
            RecordPhase::Locked { since_ms: now.ms, is_cancelled: false, is_detached: holder.is_detached };
        record.set_waiting(false, &mut self.length);
        self.sizes.set(offset, record, false);
        record.lease = Some(Lease::new(holder, content.bytes, now.instant + self.policy.lock_max));
        // The lock's expiry timer is registered only when the lock is committed. Most records are settled sooner and
        // never need one.
        self.uncommitted.push_back((now.instant, offset, self.last_lock));
        Some((content, record.state))
    }

    /// Extends a lock, or adopts one that an earlier leader has issued. Returns `false` if the lock is not valid.
    pub(crate) fn renew(&mut self, offset: Offset, lock_id: u64, holder: &Arc<Holder>, now: Now) -> bool {
        self.adopt(offset, lock_id, holder, now);
        let Some(record) = self.records.get_mut(&offset) else { return false };
        let RecordPhase::Locked { since_ms, is_cancelled, .. } = record.state.phase else { return false };
        let is_foreign = record.member_id().is_some_and(|member_id| *member_id != holder.member_id);
        if record.is_pending || record.state.lock_id != lock_id || is_foreign {
            return false;
        }
        let lease = record.lease.get_or_insert_with(|| {
            // `since_ms` may come from an earlier leader, whose clock may differ. So allow at least one more lock
            // duration, even if `lock_max` seems used up.
            let left = self.policy.lock_max.saturating_sub(Duration::from_millis(now.ms_since(since_ms)));
            Lease::new(holder, 0, now.instant + left.max(self.policy.lock))
        });
        let expires = (now.instant + self.policy.lock).min(lease.renewable_until);
        if let Some(earlier) = record.timer.replace(expires) {
            self.timers.remove(&(earlier, offset));
        }
        self.timers.insert((expires, offset));
        if is_cancelled {
            // Notify the member of the cancellation again, as the first notice may have been lost when a stream broke.
            self.notify(offset, true);
        }
        true
    }

    /// Notes what a member says about a record when it renews the lock.
    pub(crate) fn note_progress(&mut self, offset: Offset, renew: &v1::Renew) {
        if !renew.is_waiting {
            self.note_start(offset);
        }
        if renew.is_forwarded
            && let Some(lease) = self.records.get_mut(&offset).and_then(|record| record.lease.as_mut())
        {
            lease.free_bytes();
        }
    }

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
        let is_accept = matches!(outcome, Outcome::Accept { .. });
        let Some(record) = self.records.get(&offset) else {
            let was_issued = (*self.earlier_locks.start()..=self.last_lock).contains(&lock_id);
            // The confirmation of a reject promises a dead letter, which an accepted record does not have.
            let is_reject = matches!(outcome, Outcome::Reject { .. });
            let is_settled = match self.committed.ending(offset) {
                Some(Ending::Accepted) => !is_reject,
                Some(_) => !is_accept,
                None if is_reject && offset >= self.committed.known_from => false,
                None => offset < self.position && !self.is_parked(offset),
            };
            let is_repeated = was_issued && is_settled && !self.superseded.contains(&lock_id);
            return if is_repeated { Settled::Already } else { Settled::Refused };
        };
        if record.is_pending {
            return Settled::Later;
        }
        let is_foreign = record.member_id().is_some_and(|member_id| *member_id != holder.member_id);
        if lock_id == 0 || record.state.lock_id != lock_id || is_foreign {
            return Settled::Refused;
        }
        let held_ms = match (record.state.phase, &outcome) {
            (RecordPhase::Locked { since_ms, .. }, _) => Some(now.ms_since(since_ms)),
            (RecordPhase::Dead { .. } | RecordPhase::Blocking, Outcome::Accept { .. })
            | (RecordPhase::InTransaction { .. }, _) => return Settled::Refused,
            // The lock has ended, but the record has not been redelivered, so the member's outcome still counts.
            (RecordPhase::Available | RecordPhase::Waiting { .. }, Outcome::Accept { .. } | Outcome::Reject { .. }) => {
                None
            }
            _ => return Settled::Already,
        };
        let has_survived = held_ms.is_some() && outcome != Outcome::Unseen && (record.losses > 0 || record.is_isolated);
        let member = || Some(Arc::clone(&holder.member_id));
        match outcome {
            Outcome::Accept { result } => {
                let result = result.filter(|_| !self.policy.result_retention.is_zero());
                self.decide(offset, Decision::End(Ending::Accepted, result));
            }
            Outcome::Release if record.state.releases < RELEASES_FREE => self.release(offset),
            Outcome::Release => {
                self.fail(offset, FailureCause::Retry, (member(), Some("released too often".into())), None, now);
            }
            Outcome::Unseen => {
                if self.unless_cancelled(offset).is_some() {
                    self.move_to(offset, RecordPhase::Available);
                }
            }
            Outcome::Snooze { delay } => {
                self.release_to(offset, RecordPhase::Waiting { due_ms: now.due_after(delay) });
            }
            Outcome::Retry { delay, reason } => self.fail(offset, FailureCause::Retry, (member(), reason), delay, now),
            Outcome::Reject { reason } if held_ms.is_none() => self.dead_letter(offset, FailureCause::Rejected, reason),
            Outcome::Reject { reason } => self.fail(offset, FailureCause::Rejected, (member(), reason), None, now),
        }
        if has_survived {
            self.clear_losses(offset);
        }
        Settled::Pending { held_ms }
    }

    /// Releases the records of a member, except those in `kept`.
    pub(crate) fn release_all(&mut self, holder: &Holder, kept: &BTreeSet<Offset>) {
        self.held_by(holder)
            .into_iter()
            .filter(|offset| !kept.contains(offset))
            .for_each(|offset| self.release(offset));
    }

    /// Prepares a leadership transfer: pauses deliveries until `until` and commits all locks, so that the next leader
    /// does not redeliver records that members hold.
    pub(crate) fn hand_over(&mut self, until: Instant) {
        self.paused_until = Some(until);
        self.commit_locks(|_| true);
    }

    /// Does the work that is due at `now`: commits locks older than `LOCK_COMMIT_DELAY`, ends expired locks, and makes
    /// waiting records available once they are due.
    pub(crate) fn run_timers(&mut self, now: Now) {
        self.paused_until.take_if(|until| *until <= now.instant);
        self.commit_locks(|since| since + LOCK_COMMIT_DELAY <= now.instant);
        while let Some((_, offset)) = self.timers.first().copied().filter(|(due, _)| *due <= now.instant) {
            self.timers.pop_first();
            let Some(record) = self.records.get_mut(&offset) else { continue };
            record.timer = None;
            self.scheduled -= usize::from(std::mem::take(&mut record.is_scheduled));
            if record.state.phase == RecordPhase::Available && now.confirmed.is_none() {
                self.set_aside(offset, now.instant + CONFIRMATION_INTERVAL);
            } else if let RecordPhase::Waiting { .. } | RecordPhase::Available = record.state.phase {
                record.state.phase = RecordPhase::Available;
                self.enter(offset, now);
            } else if record.lease.is_some() {
                self.notify(offset, false);
                self.end_unreported(offset, FailureCause::Timeout, true, now);
            } else {
                // This lock comes from an earlier leader, and no member has claimed it in time. Release the record,
                // because a failover must not count as a failed attempt.
                self.release(offset);
            }
        }
    }

    /// Queues a notice for the member that holds a record, if there is one.
    pub(super) fn notify(&mut self, offset: Offset, is_cancellation: bool) {
        let Some(record) = self.records.get(&offset) else { return };
        let lock_id = record.state.lock_id;
        self.notices.extend(record.member_id().cloned().map(|member_id| Notice {
            member_id,
            offset,
            lock_id,
            is_cancellation,
        }));
    }

    /// Schedules a record's lock to be committed.
    pub(super) fn commit_lock(&mut self, offset: Offset) {
        self.updates.push_back(Update::Record { offset, is_read: offset < self.position, decision: None });
    }

    fn commit_locks(&mut self, is_due: impl Fn(Instant) -> bool) {
        while let Some((since, offset, lock_id)) = self.uncommitted.front().copied() {
            let held = self.records.get_mut(&offset);
            if let Some(record) = held.filter(|record| record.state.lock_id == lock_id && record.lease.is_some()) {
                if !is_due(since) {
                    return;
                }
                self.timers.insert((*record.timer.get_or_insert(since + self.policy.lock), offset));
                self.commit_lock(offset);
            }
            self.uncommitted.pop_front();
        }
    }

    /// Checks whether deliveries pause for a moment, for a change of leader or for a commit.
    pub(crate) fn is_interrupted(&self, now: Now) -> bool {
        let is_overdue = self.commit_due().is_some_and(|due| due <= now.instant);
        self.paused_until.is_some() || self.seek.is_some() || is_overdue
    }

    /// Returns when the commit in flight interrupts deliveries.
    pub(super) fn commit_due(&self) -> Option<Instant> {
        self.in_flight.map(|(_, since)| since + COMMIT_OVERDUE)
    }

    fn is_paused(&self, now: Now) -> bool {
        self.policy.is_paused || self.is_interrupted(now)
    }

    /// Restores a lock that a member claims to hold, provided that an earlier leader may have issued `lock_id` without
    /// committing it.
    pub(super) fn adopt(&mut self, offset: Offset, lock_id: u64, holder: &Holder, now: Now) {
        if !self.earlier_locks.contains(&lock_id) || offset >= self.takeover.delivered_end {
            return;
        }
        let is_cancelled = match self.records.get(&offset) {
            Some(record) if record.is_pending || record.state.lock_id >= lock_id => return,
            Some(record) => match record.state.phase {
                RecordPhase::Dead { .. } | RecordPhase::Blocking | RecordPhase::InTransaction { .. } => return,
                RecordPhase::Locked { is_cancelled, .. } => is_cancelled,
                RecordPhase::Available | RecordPhase::Waiting { .. } => false,
            },
            None => {
                let is_new =
                    offset >= self.position && self.committed.ending(offset).is_none() && !self.is_parked(offset);
                if !is_new || self.in_progress() >= 2 * self.policy.unsettled_max {
                    return;
                }
                self.track(offset, UnsettledRecord::default());
                false
            }
        };
        self.notify(offset, false);
        if let Some(record) = self.leave(offset) {
            (record.state.phase, record.state.lock_id) =
                (RecordPhase::Locked { since_ms: now.ms, is_cancelled, is_detached: holder.is_detached }, lock_id);
        }
        self.enter(offset, now);
        self.commit_lock(offset);
    }

    /// Lists the records that a member holds.
    pub(crate) fn held_by(&self, holder: &Holder) -> Vec<Offset> {
        let held = self.records.iter().filter(|(_, record)| record.member_id() == Some(&holder.member_id));
        held.map(|(offset, _)| *offset).collect()
    }

    /// Called when a delivery ends without success. If the record was cancelled meanwhile, settles it as cancelled and
    /// returns `None`. Otherwise returns its state.
    fn unless_cancelled(&mut self, offset: Offset) -> Option<UnsettledRecord> {
        let state = self.records.get(&offset)?.state;
        if let RecordPhase::Locked { is_cancelled: true, .. } | RecordPhase::InTransaction { is_cancelled: true, .. } =
            state.phase
        {
            self.end(offset, Ending::Cancelled);
            return None;
        }
        Some(state)
    }

    pub(super) fn release(&mut self, offset: Offset) {
        self.release_to(offset, RecordPhase::Available);
    }

    fn release_to(&mut self, offset: Offset, phase: RecordPhase) {
        let Some(state) = self.unless_cancelled(offset) else { return };
        // A job may snooze forever, and must still have free releases.
        let is_counted = phase == RecordPhase::Available || state.releases < RELEASES_FREE / 2;
        let releases = state.releases.saturating_add(is_counted.into());
        self.decide(offset, Decision::Keep(UnsettledRecord { phase, releases, ..state }, None));
    }

    /// Counts a failed attempt. The record is delivered again after a delay, or is dead if it has no attempts left.
    pub(super) fn fail(
        &mut self,
        offset: Offset,
        cause: FailureCause,
        (member, reason): (Option<Arc<str>>, Option<Arc<str>>),
        delay: Option<Duration>,
        now: Now,
    ) {
        let Some(state) = self.unless_cancelled(offset) else { return };
        let attempts = state.attempts.saturating_add(1);
        let phase = if cause == FailureCause::Rejected || self.policy.attempts_max.is_some_and(|max| attempts >= max) {
            self.dead_phase(cause)
        } else {
            let backoff = self.policy.backoff.saturating_mul(1 << state.attempts.min(30)).min(self.policy.backoff_max);
            let delay = delay.unwrap_or_else(|| backoff.mul_f64(0.5 + self.jitter.f64() / 2.0));
            RecordPhase::Waiting { due_ms: now.due_after(delay) }
        };
        let failure = Failure { offset, attempts, cause, member, reason, previous: state.last_failure };
        self.decide(offset, Decision::Keep(UnsettledRecord { phase, attempts, ..state }, Some(Box::new(failure))));
    }
}
