//! Decides when a record expires. Only a time that a majority confirms can make it do so.
//!
//! A *deadline* is a point in time that the producer has chosen, and nothing extends it. A *time to live* counts only
//! while the record waits for a member, not while it waits for the cluster: for its commit, for its transaction, for a
//! leader, or for the queue to read it.
//!
//! The time that the whole cluster has lost counts against neither, if expired records are dropped: a time to live
//! stands still, and a deadline drops its record only after ten minutes. A dead letter destroys nothing, and
//! applications use it as a timer, so it follows the clock.

use std::ops::Range;
use std::time::Duration;

use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{Ending, FailureCause, RecordPhase, UnsettledRecord};
use tidelog_raft::{ConfirmedTime, Periods, RunningTime};
use tokio::time::Instant;

use super::admission::Obstacle;
use super::{Dispatcher, LostTime, Now};
use crate::queues::record::{Lifetime, Terms, millis};

/// How long a new leader waits for a member to ask for records, before it applies times to live and `length_max`.
const MEMBERS_AWAITED: Duration = Duration::from_secs(5);

/// How long the failure of a leader may go unnoticed. A new leader gives up to this much time again to each record
/// that may have been alive at the failure.
const FAILURE_UNNOTICED: Duration = Duration::from_secs(3);

/// How long members may take to work off what has piled up during an interruption, before `length_max` applies.
const CATCH_UP: Duration = Duration::from_secs(5);

/// Replaces [`MEMBERS_AWAITED`] and [`CATCH_UP`] while the leadership is unstable.
const UNSTABLE_WAIT: Duration = Duration::from_millis(500);

/// How often a decision that needs a confirmed time is tried again.
pub(super) const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(250);

/// How often a record is checked whose deadline lies in time that was just lost.
pub(super) const DISPUTE_INTERVAL: Duration = Duration::from_secs(5);

/// If the cluster's time and the monotonic clock part by more than this, the timers are set again.
const DRIFT_MAX_MS: i64 = 2000;

/// What a dispatcher knows about the reasons for which its records have waited.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    pub(super) lost: LostTime,
    /// Whether the queue has members on this broker.
    pub(super) has_members: bool,
    /// Since when some member has had room for a record, without a break.
    pub(super) wanted_since: Option<Instant>,
    /// The end of [`CATCH_UP`]. It stays until the queue is within its length again, so it is granted only once.
    pub(super) catch_up_until: Option<Instant>,
    /// When the newest records have become readable. Later records have not done so any earlier.
    pub(super) arrived: Option<Instant>,
    /// Whether the dispatcher reads records as soon as they are readable.
    pub(super) is_following: bool,
    /// From when this broker missed the previous leader until it succeeded that one.
    outage: Option<Range<Instant>>,
    members_awaited_until: Option<Instant>,
    /// The time that the whole cluster has lost; `None` until the time is confirmed.
    pub(super) cluster: Option<RunningTime>,
    /// The append time of the partition's last entry. It is in the future after the time has gone back.
    pub(super) last_append_ms: i64,
    /// Whether the queue has a topic for dead letters.
    has_dead_letter_topic: bool,
    /// The time of the last [`Dispatcher::note_time`].
    last_now: Option<Now>,
}

impl Dispatcher {
    /// Continues with the time that the partition has lost before this dispatcher.
    pub(crate) fn inherit_lost_time(&mut self, lost: LostTime) {
        self.expiry.lost = lost;
    }

    /// Adds a period in which this broker did not run, or the partition had no majority or could not be read.
    pub(crate) fn note_outage(&mut self, period: Range<Instant>) {
        self.expiry.lost.add(period);
    }

    /// Returns the lost time for the next dispatcher.
    pub(crate) fn lost_time(&self) -> LostTime {
        self.expiry.lost.clone()
    }

    /// Gives the members of the previous leader time to reach this one.
    pub(crate) fn await_members(&mut self, now: Now) {
        let waits = &mut self.expiry;
        waits.outage = Some(waits.lost.note_takeover(now.instant)..now.instant);
        let has_had_demand = std::mem::take(&mut waits.lost.has_had_demand);
        let wait = if waits.lost.is_unstable(now.instant) && !has_had_demand { UNSTABLE_WAIT } else { MEMBERS_AWAITED };
        waits.members_awaited_until = Some(now.instant + wait);
    }

    /// Notes the time that the cluster has lost, and the append time of the partition's last entry.
    pub(crate) fn note_cluster_time(&mut self, cluster: Option<RunningTime>, last_append_ms: i64) {
        self.expiry.cluster = cluster;
        self.expiry.last_append_ms = last_append_ms;
    }

    /// Notes whether the queue has a topic for dead letters. Without one, it drops expired records.
    pub(crate) fn note_dead_letter_topic(&mut self, has_dead_letter_topic: bool) {
        self.expiry.has_dead_letter_topic = has_dead_letter_topic;
    }

    /// Notes the time, and follows a jump.
    pub(crate) fn note_time(&mut self, now: Now) {
        let Some(last) = self.expiry.last_now.replace(now) else { return };
        if now.ms < last.ms {
            // The cached records were read by a clock that was ahead.
            self.cache.start_lifetimes_by(now.ms);
        }
        if now.ms_at(last.instant).saturating_sub(last.ms) > DRIFT_MAX_MS {
            self.advance_timers(now);
        }
    }

    /// Sets the timers of waiting records again, because the monotonic clock has not followed a jump forwards.
    fn advance_timers(&mut self, now: Now) {
        for (offset, record) in &mut self.records {
            if let (RecordPhase::Waiting { due_ms }, Some(timer)) = (record.state.phase, &mut record.timer) {
                self.timers.remove(&(*timer, *offset));
                *timer = now.at(due_ms).min(*timer);
                self.timers.insert((*timer, *offset));
            }
        }
    }

    /// Notes whether a member has room for a record. Call it before and after deliveries.
    pub(crate) fn note_demand(&mut self, is_wanted: bool, now: Now) {
        let is_wanted = is_wanted && !self.policy.is_paused;
        // A member without room may only be waiting for the commit of its settlements.
        let is_attended = is_wanted || self.expiry.has_members && !self.policy.is_paused;
        let is_interrupted = self.paused_until.is_some() || is_attended && self.is_interrupted(now);
        let waits = &mut self.expiry;
        waits.wanted_since = is_wanted.then(|| waits.wanted_since.unwrap_or(now.instant));
        waits.members_awaited_until.take_if(|until| is_wanted || *until <= now.instant);
        let is_lost = is_interrupted || waits.members_awaited_until.is_some();
        if is_wanted && !is_lost && waits.lost.is_ongoing() && self.policy.limits_length() {
            let wait = if waits.lost.is_unstable(now.instant) { UNSTABLE_WAIT } else { CATCH_UP };
            waits.catch_up_until.get_or_insert(now.instant + wait);
        }
        waits.lost.has_had_demand |= is_wanted;
        waits.lost.note(is_lost, now.instant);
    }

    /// Notes whether the dispatcher is ready to read, and whether the log has records that it has not read.
    pub(crate) fn note_reading(&mut self, is_ready: bool, has_unread: bool) {
        self.expiry.is_following = is_ready && (self.expiry.is_following || !has_unread);
    }

    /// Returns the obstacle for a record whose time is over, or seems so.
    pub(super) fn check_expiry(
        &self,
        offset: Offset,
        state: &UnsettledRecord,
        terms: &Terms,
        now: Now,
    ) -> Option<Obstacle> {
        let is_over = |ms| self.expires_ms(offset, state, terms, Now { ms, ..now }).is_some_and(|end_ms| end_ms <= ms);
        if let Some(time) = now.confirmed.filter(|time| is_over(time.ms())) {
            let is_by_ttl = self.end_of_lifetime(offset, state, terms, now).is_some_and(|end_ms| end_ms <= time.ms());
            let is_disputed = !is_by_ttl && terms.deadline_ms.is_some_and(|ms| self.is_disputed(ms, time.ms()));
            return Some(if is_disputed { Obstacle::Disputed } else { Obstacle::Expired(time) });
        }
        let may_be_late = now.confirmed.is_none() && terms.deadline_ms.is_some_and(|ms| ms <= now.ms);
        (may_be_late || terms.deliver_ms > Some(now.ms) && is_over(now.ms)).then_some(Obstacle::Unconfirmed)
    }

    /// Returns when a record expires, unless it never does, its time to live stands still, or queues are frozen.
    pub(super) fn expires_ms(&self, offset: Offset, state: &UnsettledRecord, terms: &Terms, now: Now) -> Option<i64> {
        let ends_ms = terms.deadline_ms.into_iter().chain(self.end_of_lifetime(offset, state, terms, now));
        ends_ms.min().filter(|_| !self.policy.is_frozen)
    }

    fn end_of_lifetime(&self, offset: Offset, state: &UnsettledRecord, terms: &Terms, now: Now) -> Option<i64> {
        let lifetime = terms.lifetime.filter(|_| !self.expiry.lost.is_ongoing())?;
        let end_ms = self.end_of(lifetime, self.records.get(&offset).and_then(|record| record.arrived), now);
        // If a member has been waiting since before that end, only the queue has kept the record from it.
        let is_owed = self.expiry.wanted_since.is_some_and(|since| now.ms_at(since) < end_ms)
            && state.attempts == 0
            && state.releases == 0
            && terms.deliver_ms < Some(end_ms)
            && self.committed.blocked.get(offset).is_none();
        (!is_owed).then_some(end_ms)
    }

    /// Returns the lost time of the cluster, if it matters because expired records are dropped.
    fn cluster_time(&self) -> Option<&RunningTime> {
        self.expiry.cluster.as_ref().filter(|_| self.policy.drops_expired || !self.expiry.has_dead_letter_topic)
    }

    fn is_disputed(&self, deadline_ms: i64, now_ms: i64) -> bool {
        self.cluster_time().is_some_and(|time| time.disputed(now_ms).any(|lost| lost.contains(&deadline_ms)))
    }

    /// Drops or dead-letters a record that has expired by the given time.
    pub(super) fn expire(&mut self, offset: Offset, _: ConfirmedTime) {
        if self.policy.drops_expired {
            self.end(offset, Ending::Expired);
        } else {
            self.dead_letter(offset, FailureCause::Expired, None);
        }
    }

    /// Keeps an available record out of the deliveries until `due`. Commits nothing.
    pub(super) fn set_aside(&mut self, offset: Offset, due: Instant) {
        let Some(record) = self.leave(offset) else { return };
        record.timer = Some(due);
        self.timers.insert((due, offset));
    }

    /// Returns when the next record expires, or a wait for members ends.
    pub(super) fn next_expiry(&self, now: Now) -> Option<Instant> {
        let expires_ms = self.available.next().and_then(|offset| {
            let state = self.records.get(&offset).map(|record| &record.state).filter(|it| !it.order.is_reset())?;
            self.expires_ms(offset, state, &self.cache.get(offset)?.terms, now)
        });
        let expiry =
            expires_ms.map(|ms| if ms > now.ms { now.wake_at(ms) } else { now.instant + CONFIRMATION_INTERVAL });
        let ends = [expiry, self.expiry.members_awaited_until, self.expiry.catch_up_until];
        ends.into_iter().flatten().filter(|end| *end > now.instant).min()
    }

    fn end_of(&self, Lifetime { from_ms, ttl }: Lifetime, arrived: Option<Instant>, now: Now) -> i64 {
        let after = |from_ms: i64, span: Duration| {
            let of_cluster = self.cluster_time().into_iter().flat_map(|time| time.lost_between(from_ms, now.ms));
            let lost: Periods = self.expiry.lost.ending_after(from_ms, now).chain(of_cluster).collect();
            lost.after(from_ms, span)
        };
        let own_end_ms = after(arrived.map_or(from_ms, |arrived| from_ms.max(now.ms_at(arrived))), ttl);
        // An outage revives no record that had expired before it.
        let was_alive = |outage: &&Range<Instant>| own_end_ms > now.ms_at(outage.start) - millis(FAILURE_UNNOTICED);
        let outage = self.expiry.outage.as_ref().filter(was_alive);
        outage.map_or(own_end_ms, |outage| after(now.ms_at(outage.end), ttl.min(FAILURE_UNNOTICED)).max(own_end_ms))
    }
}
