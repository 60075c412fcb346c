//! The guarded clock: the time of the cluster, which one wrong wall clock cannot move.
//!
//! The clock runs on the monotonic clock, and regularly compares itself with the wall clocks of all brokers. It keeps
//! the earliest and the latest time that it could be; both are equal unless clocks disagree. Records are stamped with the
//! latest, and deleted by the earliest, so that doubt only ever keeps them longer.
//!
//! A clock is described by its *origin*: what it read when this machine's monotonic clock was zero. An origin changes
//! only when its clock drifts or jumps.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::RwLock;
use tidelog_log::environment::Environment;

/// The local wall clock is read directly while it is this close. Heartbeats cannot compare clocks more exactly.
const PRECISION_MS: u64 = 500;

/// A larger change of the majority's time is a jump, and clocks that are further apart disagree.
pub(crate) const STEP_MAX_MS: u64 = 2_000;

/// How long a jump of the majority's time must last until the clock follows it: ten times its size, up to this.
const DOUBT: Duration = Duration::from_secs(10 * 60);

/// A broker whose own clock is further off stores the trusted time, as others may start with the same error. The
/// correction of a smaller error would be hard to tell from downtime.
const UNSTORED_DEVIATION_MAX_MS: u64 = 30 * 60_000;

/// How long clocks that have disagreed must agree, if there is no further one. No reading of a live broker is that old.
const SETTLING: Duration = Duration::from_secs(2);

/// A time that has passed according to a majority of the brokers. Whatever deletes or expires by time takes this type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfirmedTime(i64);

impl ConfirmedTime {
    /// Returns the milliseconds since the Unix epoch.
    #[must_use]
    pub const fn ms(self) -> i64 {
        self.0
    }

    /// Makes up a time for a test.
    #[doc(hidden)]
    #[must_use]
    pub const fn assumed(ms: i64) -> Self {
        Self(ms)
    }
}

/// Why the time is uncertain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClockDoubt {
    /// This broker has not heard the clocks of a majority since it started.
    NoMajority,
    /// The clocks of a majority have not agreed since this broker started.
    Disagreement {
        /// How far they are apart.
        by_ms: u64,
    },
    /// The majority's time has jumped less than ten minutes ago.
    Jump {
        /// How far; negative if it went back.
        by_ms: i64,
    },
}

/// The local wall clock and the trusted time at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReading {
    pub(crate) wall_ms: i64,
    pub(crate) trusted_ms: i64,
}

impl ClockReading {
    /// Checks whether a wall clock that now reads `wall_ms` has returned to the trusted time.
    fn is_corrected_at(self, wall_ms: i64) -> bool {
        let tolerated_ms = self.trusted_ms.saturating_sub_unsigned(STEP_MAX_MS);
        if self.wall_ms < tolerated_ms {
            wall_ms >= tolerated_ms
        } else {
            wall_ms < self.wall_ms && wall_ms.abs_diff(self.trusted_ms) < wall_ms.abs_diff(self.wall_ms)
        }
    }
}

/// The time of the cluster, as one broker knows it. Clones share it.
#[derive(Clone, Debug)]
pub struct ClusterClock {
    environment: Arc<dyn Environment>,
    /// `None` until the first comparison.
    estimate: Arc<RwLock<Option<Estimate>>>,
    /// The origin that this broker trusted when it stopped, if it doubted a jump then.
    recalled: Arc<OnceLock<i64>>,
}

impl ClusterClock {
    /// Creates a clock that reads the wall clock of `environment`, and confirms no time yet.
    pub(crate) fn new(environment: Arc<dyn Environment>) -> Self {
        Self { environment, estimate: Arc::default(), recalled: Arc::default() }
    }

    /// Returns the time to store or show, in milliseconds since the Unix epoch. In doubt, it is the later one.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        self.read(self.estimate.read().map(|estimate| estimate.latest))
    }

    /// Returns the time by which data may be deleted. With `None`, the caller must keep the data.
    #[must_use]
    pub fn confirmed(&self) -> Option<ConfirmedTime> {
        let estimate = self.estimate.read().filter(|estimate| estimate.doubt != Some(ClockDoubt::NoMajority))?;
        Some(ConfirmedTime(self.read(Some(estimate.earliest))))
    }

    /// Returns why the time is uncertain, if it is.
    #[must_use]
    pub fn doubt(&self) -> Option<ClockDoubt> {
        self.estimate.read().map_or(Some(ClockDoubt::NoMajority), |estimate| estimate.doubt)
    }

    /// Returns how far the local wall clock is ahead of the cluster's time; 0 while that is uncertain.
    #[must_use]
    pub fn local_deviation_ms(&self) -> i64 {
        let certain = self.estimate.read().filter(|estimate| estimate.doubt.is_none());
        certain.map_or(0, |estimate| self.local_origin().saturating_sub(estimate.latest))
    }

    /// Like [`ClusterClock::now_ms`], but in doubt it is the earlier time. It suits the start of a delay, and the
    /// timestamp of a client's record: leaders reject timestamps in the future.
    #[must_use]
    pub fn earliest_ms(&self) -> i64 {
        self.read(self.estimate.read().map(|estimate| estimate.earliest))
    }

    /// Returns the time that a starting broker may take over. It excludes a jump that is in doubt.
    pub(crate) fn trusted_ms(&self) -> Option<i64> {
        let estimate = *self.estimate.read();
        let Some(Estimate { trusted: Some(trusted), is_local, .. }) = estimate else {
            return self.recalled.get().map(|origin| self.read(Some(*origin)));
        };
        // The clock of a single broker binds no other one, but a jump that this broker has seen does.
        let has_jumped = trusted.abs_diff(self.local_origin()) > STEP_MAX_MS;
        (!is_local || has_jumped).then(|| self.read(Some(trusted)))
    }

    /// Checks whether the majority's time or the local wall clock has jumped, so that the next start must know of it.
    #[must_use]
    pub fn has_jumped(&self) -> bool {
        self.during_jump().is_some()
    }

    /// Returns what the next start needs to doubt the same jump, if there is one.
    pub(crate) fn during_jump(&self) -> Option<ClockReading> {
        let reading = ClockReading { wall_ms: self.environment.now_ms(), trusted_ms: self.trusted_ms()? };
        let is_far_off = reading.wall_ms.abs_diff(reading.trusted_ms) > UNSTORED_DEVIATION_MAX_MS;
        (is_far_off || matches!(self.doubt(), Some(ClockDoubt::Jump { .. }))).then_some(reading)
    }

    /// Takes over the trusted time from before a restart. Only the wall clock can tell how long ago that was, so the
    /// reading is ignored if that clock has been corrected since, or has advanced beyond the longest wait.
    pub(crate) fn recall(&self, reading: ClockReading) {
        let wall_ms = self.environment.now_ms();
        let elapsed_ms = wall_ms.saturating_sub(reading.wall_ms).max(0);
        if !reading.is_corrected_at(wall_ms) && Duration::from_millis(elapsed_ms.unsigned_abs()) < DOUBT {
            self.recalled.get_or_init(|| self.origin_of(reading.trusted_ms.saturating_add(elapsed_ms)));
        }
    }

    /// Returns the origin of a clock that reads `time_ms` now.
    pub(crate) fn origin_of(&self, time_ms: i64) -> i64 {
        time_ms.saturating_sub(i64::try_from(self.environment.monotonic().as_millis()).unwrap_or(i64::MAX))
    }

    pub(crate) fn local_origin(&self) -> i64 {
        self.origin_of(self.environment.now_ms())
    }

    /// Compares the clock with the local wall clock and the `origins` of other brokers, in a cluster of `broker_count`.
    /// `trusted` are the origins of their [`ClusterClock::trusted_ms`].
    pub(crate) fn compare(&self, mut origins: Vec<i64>, trusted: &[i64], broker_count: usize) {
        origins.push(self.local_origin());
        origins.sort_unstable();
        let majority = broker_count / 2 + 1;
        let trusted: Vec<i64> = trusted.iter().chain(self.recalled.get()).copied().collect();
        let mut estimate = self.estimate.write();
        let next = Estimate::next(*estimate, &origins, &trusted, majority, self.environment.monotonic());
        let agrees = |origin: &&i64| next.trusted.is_some_and(|trusted| trusted.abs_diff(**origin) <= STEP_MAX_MS);
        let was_local = estimate.is_some_and(|last| last.is_local);
        let is_local = majority == 1 || was_local && origins.iter().filter(agrees).count() < majority;
        *estimate = Some(Estimate { is_local, ..next });
    }

    /// Reads the clock with this origin, or else the local wall clock.
    fn read(&self, origin: Option<i64>) -> i64 {
        let wall_ms = self.environment.now_ms();
        let behind_ms = origin.map_or(0, |origin| origin.saturating_sub(self.origin_of(wall_ms)));
        if behind_ms.unsigned_abs() <= PRECISION_MS { wall_ms } else { wall_ms.saturating_add(behind_ms) }
    }
}

/// The origins between which that of the true time lies.
#[derive(Clone, Copy, Debug)]
struct Estimate {
    earliest: i64,
    latest: i64,
    /// The origin that a majority last agreed on. It stays true while brokers are down, as the monotonic clock runs on.
    trusted: Option<i64>,
    /// Whether `trusted` stems from a cluster of one broker, and no larger majority has agreed with it.
    is_local: bool,
    doubt: Option<ClockDoubt>,
    /// The monotonic time of the jump that `doubt` describes, or that has ended the disagreement.
    jumped_at: Option<Duration>,
}

impl Estimate {
    fn certain(origin: i64) -> Self {
        Self { earliest: origin, latest: origin, trusted: Some(origin), is_local: false, doubt: None, jumped_at: None }
    }

    fn untrusted(earliest: i64, latest: i64, doubt: ClockDoubt) -> Self {
        Self { earliest, latest, trusted: None, is_local: false, doubt: Some(doubt), jumped_at: None }
    }

    /// Returns the estimate after a comparison. `origins` is sorted, and not empty.
    fn next(last: Option<Self>, origins: &[i64], trusted_by_others: &[i64], majority: usize, now: Duration) -> Self {
        let Some(spare) = origins.len().checked_sub(majority) else {
            let confirmed = last.filter(|last| last.doubt != Some(ClockDoubt::NoMajority));
            return confirmed.unwrap_or(Self::untrusted(
                origins[0],
                origins[origins.len() - 1],
                ClockDoubt::NoMajority,
            ));
        };
        // A majority of the clocks reads at least `earliest`, and a majority at most `latest`.
        let earliest = origins[spare];
        let latest = origins[majority - 1].max(earliest);
        // A broker that starts after a jump has not seen it, and so takes over the time that the others still trust.
        let is_contradicted = |origin: &i64| origin.abs_diff((*origin).clamp(earliest, latest)) > STEP_MAX_MS;
        let inherited = trusted_by_others.iter().copied().filter(is_contradicted).min();
        // A time beyond both of two clocks that disagree would confirm the later one.
        let is_undecided = latest.abs_diff(earliest) > STEP_MAX_MS;
        let inherited = inherited.filter(|origin| !is_undecided || *origin < earliest);
        let Some(trusted) = last.and_then(|last| last.trusted).or(inherited) else {
            let by_ms = latest.abs_diff(earliest);
            if by_ms > STEP_MAX_MS {
                return Self::untrusted(earliest, latest, ClockDoubt::Disagreement { by_ms });
            }
            // One clock has jumped to the last reading of another, which may have jumped too.
            if let Some(last @ Self { doubt: Some(ClockDoubt::Disagreement { .. }), .. }) = last {
                let jumped_at = last.jumped_at.unwrap_or(now);
                if spare == 0 && now.saturating_sub(jumped_at) < SETTLING {
                    return Self { jumped_at: Some(jumped_at), ..last };
                }
            }
            return Self::certain(latest);
        };
        // A majority has contradicted the trusted time, and one clock against another does not restore it.
        if let Some(last) = last.filter(|last| is_undecided && matches!(last.doubt, Some(ClockDoubt::Jump { .. }))) {
            return last;
        }
        let claimed = trusted.clamp(earliest, latest);
        let by_ms = claimed.saturating_sub(trusted);
        // A second jump starts the wait again.
        let is_same_jump = |last: &Self| match last.doubt {
            Some(ClockDoubt::Jump { by_ms: before_ms }) => before_ms.abs_diff(by_ms) <= STEP_MAX_MS,
            _ => false,
        };
        let jumped_at = last.filter(is_same_jump).and_then(|last| last.jumped_at).unwrap_or(now);
        let doubt = Duration::from_millis(by_ms.unsigned_abs().saturating_mul(10)).min(DOUBT);
        if by_ms.unsigned_abs() <= STEP_MAX_MS || now.saturating_sub(jumped_at) >= doubt {
            return Self::certain(claimed);
        }
        Self {
            earliest: trusted.min(claimed),
            latest: trusted.max(claimed),
            trusted: Some(trusted),
            is_local: false,
            doubt: Some(ClockDoubt::Jump { by_ms }),
            jumped_at: Some(jumped_at),
        }
    }
}

#[cfg(test)]
mod tests;
