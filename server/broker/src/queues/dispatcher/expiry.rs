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

use tidelog_raft::metadata::QueuePolicy;
use tidelog_raft::{Periods, RunningTime};
use tokio::time::Instant;

use super::lost_time::LostTime;
use super::now::Now;
use super::obstacle::{Candidate, Obstacle};
use super::records::RecordTable;
use crate::queues::record::{Lifetime, millis};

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

/// What a dispatcher knows about the reasons for which its records have waited. The length limit asks it too, because
/// a backlog that the cluster has caused must not cost records either.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    lost: LostTime,
    /// Whether the queue has members on this broker.
    has_members: bool,
    /// Since when some member has had room for a record, without a break.
    wanted_since: Option<Instant>,
    /// The end of [`CATCH_UP`]. It stays until the queue is within its length again, so it is granted only once.
    catch_up_until: Option<Instant>,
    /// When the newest records have become readable. Later records have not done so any earlier.
    arrived: Option<Instant>,
    /// Whether the dispatcher reads records as soon as they are readable.
    is_following: bool,
    /// From when this broker missed the previous leader until it succeeded that one.
    outage: Option<Range<Instant>>,
    members_awaited_until: Option<Instant>,
    /// The time that the whole cluster has lost; `None` until the time is confirmed.
    cluster: Option<RunningTime>,
    /// The append time of the partition's last entry. It is in the future after the time has gone back.
    last_append_ms: i64,
    /// Whether the queue has a topic for dead letters.
    has_dead_letter_topic: bool,
    /// The time of the last [`Expiry::note_time`].
    last_now: Option<Now>,
}

/// How the cluster's time has left the monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimeJump {
    Back,
    Forward,
}

impl Expiry {
    pub(super) const fn lost_time(&self) -> &LostTime {
        &self.lost
    }

    pub(super) fn inherit_lost_time(&mut self, lost: LostTime) {
        self.lost = lost;
    }

    pub(super) fn note_outage(&mut self, period: Range<Instant>) {
        self.lost.add(period);
    }

    /// Counts the time as lost until a member asks for records, or has had enough time to reach this new leader.
    pub(super) fn await_members(&mut self, now: Instant) {
        self.outage = Some(self.lost.note_takeover(now)..now);

        let has_had_demand = self.lost.take_demand();
        let wait = if self.lost.is_unstable(now) && !has_had_demand { UNSTABLE_WAIT } else { MEMBERS_AWAITED };
        self.members_awaited_until = Some(now + wait);
    }

    pub(super) fn note_cluster_time(&mut self, cluster: Option<RunningTime>, last_append_ms: i64) {
        self.cluster = cluster;
        self.last_append_ms = last_append_ms;
    }

    /// Returns the append time of the partition's last entry. It is in the future after the time has gone back.
    pub(super) const fn last_append_ms(&self) -> i64 {
        self.last_append_ms
    }

    pub(super) const fn note_dead_letter_topic(&mut self, has_dead_letter_topic: bool) {
        self.has_dead_letter_topic = has_dead_letter_topic;
    }

    /// Notes the time. Returns how it has jumped since the last call, if it has.
    pub(super) fn note_time(&mut self, now: Now) -> Option<TimeJump> {
        let last = self.last_now.replace(now)?;
        if now.ms < last.ms {
            return Some(TimeJump::Back);
        }

        let drift_ms = now.ms_at(last.instant).saturating_sub(last.ms);
        (drift_ms > DRIFT_MAX_MS).then_some(TimeJump::Forward)
    }

    pub(super) const fn has_members(&self) -> bool {
        self.has_members
    }

    pub(super) const fn note_members(&mut self, has_members: bool) {
        self.has_members = has_members;
    }

    /// Notes whether a member has room for a record, and whether it is the cluster that keeps records from the members.
    pub(super) fn note_demand(&mut self, is_wanted: bool, is_interrupted: bool, policy: &QueuePolicy, now: Instant) {
        self.wanted_since = is_wanted.then(|| self.wanted_since.unwrap_or(now));
        self.members_awaited_until.take_if(|until| is_wanted || *until <= now);

        let is_lost = is_interrupted || self.members_awaited_until.is_some();
        if is_wanted && !is_lost && self.lost.is_ongoing() && policy.limits_length() {
            let wait = if self.lost.is_unstable(now) { UNSTABLE_WAIT } else { CATCH_UP };
            self.catch_up_until.get_or_insert(now + wait);
        }

        self.lost.note_demand(is_wanted);
        self.lost.note(is_lost, now);
    }

    pub(super) const fn note_reading(&mut self, is_ready: bool, has_unread: bool) {
        self.is_following = is_ready && (self.is_following || !has_unread);
    }

    /// Notes that a read has returned. If the dispatcher was waiting for those records, they have just become readable.
    pub(super) const fn note_read(&mut self, now: Instant) {
        if self.is_following {
            self.arrived = Some(now);
        }
    }

    /// Returns a time before which no new record was readable, if one is known.
    pub(super) const fn arrived(&self) -> Option<Instant> {
        self.arrived
    }

    /// Checks whether a backlog must not count against the length limit now: a member is about to take records, or the
    /// cluster has kept them from the members.
    pub(super) fn excuses_backlog(&self, records: &RecordTable, now: Instant) -> bool {
        let is_delivering = self.wanted_since.is_some() && records.available().len() > 0;
        is_delivering || self.lost.is_ongoing() || self.catch_up_until > Some(now)
    }

    /// Notes that the queue is within its length, so that the next interruption grants [`CATCH_UP`] again.
    pub(super) const fn end_catch_up(&mut self) {
        self.catch_up_until = None;
    }

    /// Returns the obstacle for a record whose time is over, or seems so.
    pub(super) fn obstacle(
        &self,
        record: &Candidate<'_>,
        records: &RecordTable,
        policy: &QueuePolicy,
        now: Now,
    ) -> Option<Obstacle> {
        let terms = record.terms;
        let is_over =
            |ms| self.expires_ms(record, records, policy, Now { ms, ..now }).is_some_and(|end_ms| end_ms <= ms);

        if let Some(time) = now.confirmed.filter(|time| is_over(time.ms())) {
            let is_by_ttl =
                self.end_of_lifetime(record, records, policy, now).is_some_and(|end_ms| end_ms <= time.ms());
            let is_disputed = !is_by_ttl && terms.deadline_ms.is_some_and(|ms| self.is_disputed(ms, time.ms(), policy));
            return Some(if is_disputed { Obstacle::Disputed } else { Obstacle::Expired(time) });
        }

        let may_be_late = now.confirmed.is_none() && terms.deadline_ms.is_some_and(|ms| ms <= now.ms);
        (may_be_late || terms.deliver_ms > Some(now.ms) && is_over(now.ms)).then_some(Obstacle::Unconfirmed)
    }

    /// Returns when a record expires, unless it never does, its time to live stands still, or queues are frozen.
    pub(super) fn expires_ms(
        &self,
        record: &Candidate<'_>,
        records: &RecordTable,
        policy: &QueuePolicy,
        now: Now,
    ) -> Option<i64> {
        let ends_ms = record.terms.deadline_ms.into_iter().chain(self.end_of_lifetime(record, records, policy, now));
        ends_ms.min().filter(|_| !policy.is_frozen)
    }

    /// Returns when the next record expires, or a wait for members ends.
    pub(super) fn next_due(&self, records: &RecordTable, policy: &QueuePolicy, now: Now) -> Option<Instant> {
        let expires_ms = records.available().next().and_then(|offset| {
            let state = records.get(offset).map(|record| &record.state).filter(|state| !state.order.is_reset())?;
            let terms = &records.cache().get(offset)?.terms;
            self.expires_ms(&Candidate { offset, state, terms }, records, policy, now)
        });
        let expiry =
            expires_ms.map(|ms| if ms > now.ms { now.wake_at(ms) } else { now.instant + CONFIRMATION_INTERVAL });

        let ends = [expiry, self.members_awaited_until, self.catch_up_until];
        ends.into_iter().flatten().filter(|end| *end > now.instant).min()
    }

    fn end_of_lifetime(
        &self,
        record: &Candidate<'_>,
        records: &RecordTable,
        policy: &QueuePolicy,
        now: Now,
    ) -> Option<i64> {
        let lifetime = record.terms.lifetime.filter(|_| !self.lost.is_ongoing())?;
        let arrived = records.get(record.offset).and_then(|tracked| tracked.arrived);
        let end_ms = self.end_of(lifetime, arrived, policy, now);

        // If a member has been waiting since before that end, only the queue has kept the record from it.
        let is_owed = self.wanted_since.is_some_and(|since| now.ms_at(since) < end_ms)
            && record.state.attempts == 0
            && record.state.releases == 0
            && record.terms.deliver_ms < Some(end_ms)
            && records.committed().blocked.get(record.offset).is_none();
        (!is_owed).then_some(end_ms)
    }

    /// Returns when a time to live ends, not counting the lost time.
    fn end_of(
        &self,
        Lifetime { from_ms, ttl }: Lifetime,
        arrived: Option<Instant>,
        policy: &QueuePolicy,
        now: Now,
    ) -> i64 {
        let after = |from_ms: i64, span: Duration| {
            let of_cluster = self.cluster_time(policy).into_iter().flat_map(|time| time.lost_between(from_ms, now.ms));
            let lost: Periods = self.lost.ending_after(from_ms, now).chain(of_cluster).collect();
            lost.after(from_ms, span)
        };
        let own_end_ms = after(arrived.map_or(from_ms, |arrived| from_ms.max(now.ms_at(arrived))), ttl);

        // An outage revives no record that had expired before it.
        let was_alive = |outage: &&Range<Instant>| own_end_ms > now.ms_at(outage.start) - millis(FAILURE_UNNOTICED);
        let outage = self.outage.as_ref().filter(was_alive);
        outage.map_or(own_end_ms, |outage| after(now.ms_at(outage.end), ttl.min(FAILURE_UNNOTICED)).max(own_end_ms))
    }

    /// Returns the lost time of the cluster, if it matters because expired records are dropped.
    fn cluster_time(&self, policy: &QueuePolicy) -> Option<&RunningTime> {
        self.cluster.as_ref().filter(|_| policy.drops_expired || !self.has_dead_letter_topic)
    }

    fn is_disputed(&self, deadline_ms: i64, now_ms: i64, policy: &QueuePolicy) -> bool {
        self.cluster_time(policy).is_some_and(|time| time.disputed(now_ms).any(|lost| lost.contains(&deadline_ms)))
    }
}

#[cfg(test)]
mod tests {
    use tidelog_raft::queues::UnsettledRecord;

    use super::*;
    use crate::queues::dispatcher::tests::leader::{START_MS, at, certain, policy, start, table};
    use crate::queues::record::Terms;

    #[test]
    fn an_outage_extends_a_time_to_live_but_not_a_deadline() {
        let start = start();
        let now = certain(start.instant + Duration::from_secs(5), START_MS + 5000);
        let mut expiry = Expiry::default();
        expiry.note_outage(start.instant + Duration::from_secs(1)..start.instant + Duration::from_secs(4));
        let expires_ms = |terms| {
            let record = Candidate { offset: at(0), state: &UnsettledRecord::default(), terms: &terms };
            expiry.expires_ms(&record, &table(&[1]), &policy(""), now)
        };

        let lifetime = Some(Lifetime { from_ms: START_MS, ttl: Duration::from_secs(10) });
        assert_eq!(expires_ms(Terms { lifetime, ..Terms::default() }), Some(START_MS + 13_000));
        assert_eq!(
            expires_ms(Terms { deadline_ms: Some(START_MS + 10_000), ..Terms::default() }),
            Some(START_MS + 10_000)
        );
    }

    #[test]
    fn only_a_confirmed_time_expires_a_record() {
        let terms = Terms { deadline_ms: Some(START_MS), ..Terms::default() };
        let record = Candidate { offset: at(0), state: &UnsettledRecord::default(), terms: &terms };
        let obstacle = |now| Expiry::default().obstacle(&record, &table(&[1]), &policy(""), now);

        assert!(matches!(obstacle(start()), Some(Obstacle::Expired(_))));
        assert!(matches!(obstacle(Now { confirmed: None, ..start() }), Some(Obstacle::Unconfirmed)));
    }

    #[test]
    fn a_small_drift_is_no_jump() {
        let instant = Instant::now();
        let mut expiry = Expiry::default();

        let jumps = [0, 2000, 4001, 4000].map(|ms| expiry.note_time(certain(instant, START_MS + ms)));
        assert_eq!(jumps, [None, None, Some(TimeJump::Forward), Some(TimeJump::Back)]);
    }
}
