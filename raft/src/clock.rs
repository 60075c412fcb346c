//! The time of the cluster, which one wrong wall clock cannot move.
//!
//! - The cluster's time is what the clocks of a majority show now. A broker that hears no such majority follows another
//!   that does, or else the clock that is nearest to the last agreed time. This time stamps records, and fires delays
//!   and schedules.
//! - Age counts only while the cluster runs, see [`RunningTime`].
//!
//! A clock is described by its *origin*: what it read when this machine's monotonic clock was zero. An origin changes
//! only when its clock drifts or jumps.

mod lost_time;
mod periods;
#[cfg(test)]
mod simulation_tests;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tidelog_log::environment::Environment;
use tokio::sync::watch;

pub(crate) use self::lost_time::LostTime;
pub use self::lost_time::RunningTime;
pub use self::periods::Periods;

/// The local wall clock is read directly while it is this close. Heartbeats cannot compare clocks more exactly.
const PRECISION_MS: u64 = 500;

/// A larger change of the majority's time is a jump, and clocks that are further apart disagree.
pub(crate) const STEP_MAX_MS: u64 = 2_000;

/// How long a jump is reported.
const JUMP_REPORTED: Duration = Duration::from_secs(10 * 60);

/// Releases before 0.5.0 stored no lost time. The first broker that is upgraded takes this much for the time it was down.
const UPGRADE_DOWNTIME_MS: i64 = 60 * 60_000;

/// A time that has passed according to a majority of the brokers. Deletions by age need a [`RunningTime`] instead.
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
    /// This broker does not hear the clocks of a majority.
    NoMajority,
    /// No majority of the clocks agrees.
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

/// What a broker knows when it compares the clocks.
#[derive(Debug)]
pub(crate) struct Comparison {
    /// The origins of the clocks of the other brokers that are up.
    pub(crate) origins: Vec<i64>,
    /// The origins of the times on which those brokers have heard a majority agree.
    pub(crate) agreed_origins: Vec<i64>,
    /// The lists of lost time that other brokers have sent since the last comparison.
    pub(crate) lists: Vec<LostTime>,
    /// The number of registered brokers.
    pub(crate) broker_count: usize,
    /// Whether this broker serves clients. The time that it needs to open its partitions is lost.
    pub(crate) is_serving: bool,
    /// Whether the cluster version requires that all brokers store their lost time.
    pub(crate) requires_lost_time: bool,
}

/// The time of the cluster, as one broker knows it. Clones share it.
#[derive(Clone, Debug)]
pub struct ClusterClock {
    environment: Arc<dyn Environment>,
    state: Arc<RwLock<State>>,
    jumps: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct State {
    /// The origin of the cluster's time; `None` until the first comparison. It stays true while other brokers are down,
    /// because the monotonic clock runs on.
    origin: Option<i64>,
    /// The monotonic time of the last comparison with a majority.
    confirmed_at: Option<Duration>,
    /// How far the clocks were apart then.
    spread_ms: u64,
    /// How far the local clock was ahead then.
    deviation_ms: i64,
    /// The monotonic time and the size of the last jump.
    jump: Option<(Duration, i64)>,
    lost: LostTime,
    /// Whether the data directory has been used before, but has no list of lost time.
    may_be_upgraded: bool,
}

impl ClusterClock {
    /// Creates a clock that reads the wall clock of `environment`, and confirms no time yet.
    pub(crate) fn new(environment: Arc<dyn Environment>) -> Self {
        Self { environment, state: Arc::default(), jumps: watch::Sender::new(()) }
    }

    /// Returns the time to store or show, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        self.read(self.state.read().origin)
    }

    /// Returns the time, once this broker has heard the clocks of a majority.
    #[must_use]
    pub fn confirmed(&self) -> Option<ConfirmedTime> {
        self.confirmed_in(&self.state.read())
    }

    /// Returns the time by which data may be deleted for its age. With `None`, the caller must keep the data.
    #[must_use]
    pub fn running(&self) -> Option<RunningTime> {
        let state = self.state.read();
        Some(state.lost.at(self.confirmed_in(&state)?))
    }

    /// Returns why the time is uncertain, if it is.
    #[must_use]
    pub fn doubt(&self) -> Option<ClockDoubt> {
        let state = self.state.read();
        let since = |at: Duration| self.environment.monotonic().saturating_sub(at);
        if state.confirmed_at.is_none_or(|at| since(at) > Duration::from_millis(STEP_MAX_MS)) {
            return Some(ClockDoubt::NoMajority);
        }
        if state.spread_ms > STEP_MAX_MS {
            return Some(ClockDoubt::Disagreement { by_ms: state.spread_ms });
        }
        state.jump.filter(|(at, _)| since(*at) < JUMP_REPORTED).map(|(_, by_ms)| ClockDoubt::Jump { by_ms })
    }

    /// Returns how far the local wall clock was ahead of the cluster's time at the last comparison; 0 until that time is
    /// confirmed. A later step may be one of all clocks.
    #[must_use]
    pub fn local_deviation_ms(&self) -> i64 {
        self.state.read().deviation_ms
    }

    /// Checks whether the cluster's time has jumped in the last ten minutes.
    #[must_use]
    pub fn has_jumped(&self) -> bool {
        matches!(self.doubt(), Some(ClockDoubt::Jump { .. }))
    }

    /// Returns a watch that fires at each jump. Timers run on the monotonic clock, and must be set again then.
    #[must_use]
    pub fn jumps(&self) -> watch::Receiver<()> {
        self.jumps.subscribe()
    }

    /// Returns a checksum that changes with the lost periods; `None` until the time is confirmed.
    #[must_use]
    pub fn lost_time_digest(&self) -> Option<u32> {
        let state = self.state.read();
        state.confirmed_at.map(|_| state.lost.digest())
    }

    /// Returns the time while this broker hears a majority whose clocks agree.
    pub(crate) fn agreed_ms(&self) -> Option<i64> {
        matches!(self.doubt(), None | Some(ClockDoubt::Jump { .. })).then(|| self.now_ms())
    }

    /// Returns the list to store, and to send to other brokers.
    pub(crate) fn lost_time(&self) -> LostTime {
        self.state.read().lost.clone()
    }

    /// Continues with the list of the previous run; `None` if that run has stored none.
    pub(crate) fn recall(&self, stored: Option<LostTime>) {
        let mut state = self.state.write();
        state.may_be_upgraded = stored.is_none();
        state.lost = stored.unwrap_or_default();
    }

    /// Returns the origin of a clock that reads `time_ms` now.
    pub(crate) fn origin_of(&self, time_ms: i64) -> i64 {
        time_ms.saturating_sub(i64::try_from(self.environment.monotonic().as_millis()).unwrap_or(i64::MAX))
    }

    pub(crate) fn local_origin(&self) -> i64 {
        self.origin_of(self.environment.now_ms())
    }

    /// Sets the time by the local wall clock and those of the other brokers, and updates the lost time.
    pub(crate) fn compare(&self, comparison: Comparison) {
        let Comparison { mut origins, agreed_origins, lists, broker_count, is_serving, requires_lost_time } =
            comparison;
        let local = self.local_origin();
        origins.push(local);
        origins.sort_unstable();
        let majority = broker_count / 2 + 1;

        let mut state = self.state.write();
        let agreed = state.confirmed_at.and(state.origin);
        if agreed.is_none() {
            // Starting brokers combine their lists first, so that they choose the same one of two clocks.
            for list in &lists {
                state.lost.merge(list);
            }
        }
        let last = agreed.or(state.lost.until_ms().map(|ms| self.origin_of(ms)));
        let Some(spare) = origins.len().checked_sub(majority) else {
            // Without a majority, no step back can be noted. So stamps must not go back.
            state.deviation_ms = agreed.map_or(0, |agreed| local.saturating_sub(agreed));
            state.origin = agreed.or(last.max(Some(nearest(&origins, last))));
            return;
        };

        // A majority of the clocks reads at least the first of these, and a majority at most the last.
        let allowed = &origins[spare..majority.max(spare + 1)];
        let own_choice = nearest(allowed, last);
        // Brokers that follow different clocks would count the same time twice, so the later ones give way.
        let choices = lists.iter().filter_map(|list| Some(self.origin_of(list.until_ms()?)));
        let is_chosen = |origin: i64| choices.clone().any(|choice| choice.abs_diff(origin) <= STEP_MAX_MS);
        let is_earlier = |origin: i64| origin.saturating_add_unsigned(STEP_MAX_MS) < own_choice;
        let earlier = allowed.iter().copied().find(|origin| is_earlier(*origin) && is_chosen(*origin));
        // A broker that hears more clocks has no doubt, and never gives way.
        let spread_ms = allowed[allowed.len() - 1].abs_diff(allowed[0]);
        let is_agreed = |origin: &i64| agreed_origins.iter().any(|agreed| agreed.abs_diff(*origin) <= STEP_MAX_MS);
        let agreed_elsewhere = allowed.iter().copied().find(is_agreed).filter(|_| spread_ms > STEP_MAX_MS);
        let origin = agreed_elsewhere.or(earlier).unwrap_or(own_choice);
        state.origin = Some(origin);
        state.deviation_ms = local.saturating_sub(origin);
        state.spread_ms = spread_ms;
        state.confirmed_at = Some(self.environment.monotonic());

        let now_ms = self.read(Some(origin));
        if state.may_be_upgraded && !requires_lost_time && state.lost.until_ms().is_none() {
            state.lost = LostTime::none_until(now_ms.saturating_sub(UPGRADE_DOWNTIME_MS));
        }
        for list in &lists {
            // A list that is ahead comes from a broker that is about to step back, or that has seen a jump first.
            if !list.is_ahead_of(now_ms) || list.replaces(&state.lost) {
                state.lost.merge(list);
            }
        }
        if is_serving {
            state.lost.note_running(now_ms);
        } else {
            state.lost.go_back_to(now_ms);
        }

        let by_ms = agreed.map_or(0, |agreed| origin.saturating_sub(agreed));
        if by_ms.unsigned_abs() > STEP_MAX_MS {
            state.jump = Some((self.environment.monotonic(), by_ms));
            drop(state);
            self.jumps.send_replace(());
        }
    }

    fn confirmed_in(&self, state: &State) -> Option<ConfirmedTime> {
        state.confirmed_at.map(|_| ConfirmedTime(self.read(state.origin)))
    }

    /// Reads the clock with this origin, or else the local wall clock.
    fn read(&self, origin: Option<i64>) -> i64 {
        let wall_ms = self.environment.now_ms();
        let behind_ms = origin.map_or(0, |origin| origin.saturating_sub(self.origin_of(wall_ms)));
        if behind_ms.unsigned_abs() <= PRECISION_MS { wall_ms } else { wall_ms.saturating_add(behind_ms) }
    }
}

/// Returns the one of some sorted `origins` that is nearest to `last`. In a tie it is the earliest, because append times
/// never go back.
fn nearest(origins: &[i64], last: Option<i64>) -> i64 {
    let distance = |origin: &i64| last.map_or(0, |last| origin.abs_diff(last));
    origins.iter().copied().min_by_key(distance).expect("the own clock is among them")
}
