//! The time that no broker has seen pass while a majority was up.
//!
//! A suspend, a power cut and a clock that jumps ahead look alike, so none of them counts as age. Brokers combine their
//! lists: a period is lost only if all of them have missed it. A broker that knows less thus deletes less, and the lists
//! need no consensus.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _};

use super::periods::Periods;
use super::{ConfirmedTime, STEP_MAX_MS};

/// Beyond this number, the period that is shortest for its age counts as age again.
const PERIODS_MAX: usize = 256;

/// How long the cluster must run after a lost period, before a deadline in that period destroys anything. An operator
/// or a time service may correct a wrong clock meanwhile.
const CORRECTION_AWAITED: Duration = Duration::from_secs(10 * 60);

/// A shorter lost period, as of a restart, delays no deadline.
const DISPUTED_MIN_MS: u64 = 60_000;

/// What one broker knows about lost time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LostTime {
    /// No period ends after `until_ms`.
    periods: Arc<Periods>,
    /// The last time at which the cluster is known to have run. All later time is lost, unless it is a single step.
    until_ms: i64,
    /// How often the time has gone back. A list with a lower count has missed such a step. It has seen times pass that
    /// records may have got as their stamps only afterwards, so it must not be used.
    steps_back: u64,
}

impl Default for LostTime {
    /// Returns the list of a broker that knows nothing, for which all the past is lost.
    fn default() -> Self {
        Self::none_until(i64::MIN)
    }
}

impl LostTime {
    /// Returns the list of a cluster that has always run until this time.
    pub(super) fn none_until(until_ms: i64) -> Self {
        Self { periods: Arc::default(), until_ms, steps_back: 0 }
    }

    /// Returns the last time at which the cluster is known to have run.
    pub(super) fn until_ms(&self) -> Option<i64> {
        (self.until_ms > i64::MIN).then_some(self.until_ms)
    }

    /// Checks whether the list ends more than a step after `now_ms`.
    pub(super) fn is_ahead_of(&self, now_ms: i64) -> bool {
        is_gap(&(now_ms..self.until_ms))
    }

    /// Forgets all later time, if the time has gone back to `now_ms`.
    pub(super) fn go_back_to(&mut self, now_ms: i64) {
        if now_ms >= self.until_ms {
            return;
        }
        if self.is_ahead_of(now_ms) {
            self.steps_back = self.steps_back.saturating_add(1);
        }
        self.until_ms = now_ms;
        self.set(&self.periods.iter().map(|period| period.start..period.end.min(now_ms)).collect());
    }

    /// Notes that the cluster runs at `now_ms`.
    pub(super) fn note_running(&mut self, now_ms: i64) {
        self.go_back_to(now_ms);
        let unseen = self.until_ms..now_ms;
        self.until_ms = now_ms;
        if is_gap(&unseen) {
            self.set(&self.periods.with(unseen));
        }
    }

    /// Checks whether `other` has missed a step back that this list has seen.
    pub(super) fn replaces(&self, other: &Self) -> bool {
        self.steps_back > other.steps_back
    }

    /// Adds what another broker knows.
    pub(super) fn merge(&mut self, other: &Self) {
        if other.replaces(self) {
            self.clone_from(other);
        } else if other.steps_back == self.steps_back {
            let until_ms = self.until_ms.max(other.until_ms);
            let unseen = |list: &Self| list.periods.with(list.until_ms..until_ms);
            let common = unseen(self).intersection(&unseen(other));
            self.until_ms = until_ms;
            self.set(&common);
        }
    }

    /// Returns the view for decisions at `now`.
    pub(super) fn at(&self, now: ConfirmedTime) -> RunningTime {
        let unseen = self.until_ms..now.ms();
        let lost = if is_gap(&unseen) { Arc::new(self.periods.with(unseen)) } else { Arc::clone(&self.periods) };
        RunningTime { now, lost }
    }

    /// Returns a checksum of all but the end of the list, which changes constantly.
    pub(super) fn digest(&self) -> u32 {
        crc32fast::hash(&self.encode()[size_of::<i64>()..])
    }

    /// Encodes the list, little-endian: `until_ms i64 | steps_back u64 | [n] x (start_ms i64 | end_ms i64)`.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_i64_le(self.until_ms);
        bytes.put_u64_le(self.steps_back);
        for period in self.periods.iter() {
            bytes.put_i64_le(period.start);
            bytes.put_i64_le(period.end);
        }
        bytes
    }

    /// Returns `None` unless [`LostTime::encode`] can have written the bytes.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let until_ms = bytes.try_get_i64_le().ok()?;
        let steps_back = bytes.try_get_u64_le().ok()?;
        let mut periods = Vec::new();
        while bytes.has_remaining() {
            let period = bytes.try_get_i64_le().ok()?..bytes.try_get_i64_le().ok()?;
            if period.end > until_ms || periods.len() == PERIODS_MAX {
                return None;
            }
            periods.push(period);
        }
        Some(Self { periods: Arc::new(periods.into_iter().collect()), until_ms, steps_back })
    }

    fn set(&mut self, periods: &Periods) {
        let mut periods: Vec<_> = periods.iter().filter(is_gap).collect();
        if periods.len() > PERIODS_MAX {
            let share_of_age = |period: &Range<i64>| {
                (u128::from(period.end.abs_diff(period.start)) << 32) / u128::from(self.until_ms.abs_diff(period.start))
            };
            periods.sort_by_key(share_of_age);
            periods.drain(..periods.len() - PERIODS_MAX);
        }
        self.periods = Arc::new(periods.into_iter().collect());
    }
}

/// Checks whether more time has passed than an ordinary step between two comparisons of the clocks.
fn is_gap(period: &Range<i64>) -> bool {
    period.start.saturating_add_unsigned(STEP_MAX_MS) < period.end
}

/// A confirmed time, and the lost time before it. Whatever deletes by age takes this type.
///
/// Both parts are of one moment, so a step of the clock cannot come between them.
#[derive(Clone, Debug)]
pub struct RunningTime {
    now: ConfirmedTime,
    lost: Arc<Periods>,
}

impl RunningTime {
    /// Makes up a time for a test.
    #[doc(hidden)]
    #[must_use]
    pub fn assumed(now_ms: i64, lost: impl IntoIterator<Item = Range<i64>>) -> Self {
        Self { now: ConfirmedTime::assumed(now_ms), lost: Arc::new(lost.into_iter().collect()) }
    }

    /// Returns a time at which nothing has aged, for a broker that has not confirmed the time.
    #[must_use]
    pub fn unknown() -> Self {
        LostTime::default().at(ConfirmedTime(0))
    }

    /// Returns the present time, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        self.now.ms()
    }

    /// Returns the latest time since which the cluster has run for `age`.
    #[must_use]
    pub fn before(&self, age: Duration) -> i64 {
        self.lost.before(self.now.ms(), age)
    }

    /// Returns how many milliseconds of the clock the cluster has needed to run for the last `age_ms`.
    #[must_use]
    pub fn extended_ms(&self, age_ms: u64) -> u64 {
        self.now.ms().abs_diff(self.before(Duration::from_millis(age_ms))).max(age_ms)
    }

    /// Returns a view in which `periods` are lost too.
    #[must_use]
    pub fn without(&self, periods: impl IntoIterator<Item = Range<i64>>) -> Self {
        Self { now: self.now, lost: Arc::new(self.lost.iter().chain(periods).collect()) }
    }

    /// Returns the lost periods that end after `from_ms`. If this view is outdated at `now_ms`, the time since is
    /// among them.
    pub fn lost_between(&self, from_ms: i64, now_ms: i64) -> impl Iterator<Item = Range<i64>> {
        self.lost.ending_after(from_ms).chain(Some(self.now.ms()..now_ms).filter(is_gap))
    }

    /// Returns the long periods that were lost in the last ten minutes. A deadline in one of them has passed, but must
    /// not destroy anything yet, because the clocks may be wrong.
    pub fn disputed(&self, now_ms: i64) -> impl Iterator<Item = Range<i64>> {
        // The time before a new cluster is lost, but no clock has jumped over it.
        let is_long = |lost: &Range<i64>| lost.start > i64::MIN && lost.end.abs_diff(lost.start) > DISPUTED_MIN_MS;
        self.lost_between(self.before(CORRECTION_AWAITED), now_ms).filter(is_long)
    }

    /// Returns the time up to which no deadline is [disputed](RunningTime::disputed).
    #[must_use]
    pub fn undisputed_ms(&self) -> i64 {
        self.disputed(self.now.ms()).next().map_or(self.now.ms(), |first| first.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    fn run(list: &mut LostTime, seen: Range<i64>) {
        for now_ms in (seen.start..=seen.end).step_by(1000) {
            list.note_running(now_ms);
        }
    }

    #[test]
    fn a_list_survives_its_encoding_and_other_bytes_are_rejected() {
        let mut list = LostTime::default();
        for now_ms in [5000, 20_000, 10_000] {
            list.note_running(now_ms);
        }
        let bytes = list.encode();
        assert_eq!(LostTime::decode(&bytes), Some(list));
        for length in [0, 15, 17, bytes.len() - 1] {
            assert_eq!(LostTime::decode(&bytes[..length]), None);
        }
        assert_eq!(LostTime::decode(&[&[0; 8], &bytes[8..]].concat()), None, "a period ends after the list");
    }

    #[test]
    fn a_full_list_forgets_the_periods_that_are_shortest_for_their_age() {
        let mut list = LostTime::none_until(0);
        for step in 0..1000 {
            let start_ms = HOUR_MS + step * 30_000;
            run(&mut list, start_ms..start_ms + 26_000);
        }
        assert_eq!(list.periods.iter().len(), PERIODS_MAX);
        assert_eq!(list.periods.iter().next(), Some(0..HOUR_MS));
        assert_eq!(list.periods.iter().next_back().map(|last| last.end), Some(HOUR_MS + 999 * 30_000));
    }

    #[test]
    fn a_long_lost_period_is_disputed_until_the_cluster_has_run_for_ten_minutes() {
        let undisputed_ms = |list: &LostTime| list.at(ConfirmedTime(list.until_ms)).undisputed_ms();
        let mut list = LostTime::default();
        run(&mut list, 0..1000);
        run(&mut list, 50_000..51_000);
        assert_eq!(undisputed_ms(&list), 51_000, "the cluster is new, and the restart was quick");

        run(&mut list, HOUR_MS..HOUR_MS + 599_000);
        assert_eq!(undisputed_ms(&list), 51_000);
        list.note_running(HOUR_MS + 600_000);
        assert_eq!(undisputed_ms(&list), HOUR_MS + 600_000);
    }
}
