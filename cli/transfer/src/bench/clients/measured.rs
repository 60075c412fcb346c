//! The measurements of a benchmark.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::schedule::Schedule;

/// The period for which results are reported.
pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// The longest latency that is recorded: one hour, in microseconds. Longer latencies count as one hour.
const LATENCY_MAX: u64 = 3_600_000_000;

/// The results of all clients so far.
#[derive(Debug)]
pub(crate) struct Measured {
    pub(super) schedule: Schedule,
    /// Distinguishes the records of this benchmark from those of others in the same topic.
    pub(super) run: u64,
    state: Mutex<State>,
    /// Set once to stop the clients.
    is_stopped: AtomicBool,
}

#[derive(Debug)]
struct State {
    /// The latencies in microseconds of all records that were scheduled after the warm-up.
    latencies: Histogram<u64>,
    /// The results of each second from the start, up to the last one that has any.
    seconds: Vec<Second>,
    /// A latency histogram for each second of the run that has not been printed yet.
    open: BTreeMap<u64, Histogram<u32>>,
    failed: u64,
    first_failure: Option<String>,
    /// When the benchmark was stopped, if before its scheduled end.
    stopped_at: Option<Instant>,
    /// The number of acknowledged records that consumers have not read yet; used only if consumers measure latency. It
    /// can be negative, because a record may be read before its acknowledgement is counted.
    unread: i64,
    /// The number of running collectors (tasks that wait for acknowledgements). While any runs, `unread` may still
    /// grow.
    collectors: usize,
}

/// The results of one second of the run.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Second {
    /// The number of completed records.
    pub records: u64,
    /// The size of their values.
    pub bytes: u64,
    /// `None` if no latency was measured.
    pub latencies: Option<Shares>,
}

/// Percentiles of the latency, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Shares {
    /// The median.
    pub p50: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The maximum.
    pub max: f64,
}

/// Records that were due at the same time, and have been acknowledged or consumed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Done {
    pub(super) due: Instant,
    pub(super) records: u32,
    pub(super) bytes: u64,
}

/// The results after the warm-up.
#[derive(Clone, Debug)]
pub(crate) struct Totals {
    /// The number of completed records.
    pub records: u64,
    /// The size of their values.
    pub bytes: u64,
    /// The measured time.
    pub seconds: f64,
    /// The latencies in microseconds.
    pub latencies: Histogram<u64>,
    /// The number of records that were not stored or not received.
    pub failed: u64,
    /// The reason why the first of them failed.
    pub first_failure: Option<String>,
}

/// Converts microseconds to milliseconds.
pub(crate) fn millis(micros: u64) -> f64 {
    micros as f64 / 1000.0
}

impl Shares {
    fn of(latencies: &Histogram<u32>) -> Self {
        let share = |share| millis(latencies.value_at_percentile(share));
        Self { p50: share(50.0), p99: share(99.0), max: share(100.0) }
    }
}

impl Measured {
    /// Creates empty results.
    pub(crate) fn new(schedule: &Schedule) -> Self {
        let state = State {
            latencies: Histogram::new_with_max(LATENCY_MAX, 3).expect("the bounds are allowed"),
            seconds: Vec::new(),
            open: BTreeMap::new(),
            failed: 0,
            first_failure: None,
            stopped_at: None,
            unread: 0,
            collectors: 0,
        };
        let run = RandomState::new().build_hasher().finish();
        Self { schedule: *schedule, run, state: Mutex::new(state), is_stopped: AtomicBool::new(false) }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn second_of(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.schedule.start).as_secs()
    }

    /// Counts records that were completed at `at`, and their latencies.
    pub(super) fn done(&self, at: Instant, records: &[Done]) {
        if records.is_empty() {
            return;
        }
        let number = self.second_of(at);
        let State { latencies, seconds, open, .. } = &mut *self.lock();
        let second = second_at(seconds, number);
        let new = || Histogram::new_with_max(LATENCY_MAX, 2).expect("the bounds are allowed");
        let mut of_second = second.latencies.is_none().then(|| open.entry(number).or_insert_with(new));
        for Done { due, records, bytes } in records {
            let micros = u64::try_from(at.saturating_duration_since(*due).as_micros()).unwrap_or(u64::MAX).max(1);
            if *due >= self.schedule.warm_end {
                latencies.saturating_record_n(micros, (*records).into());
            }
            (second.records, second.bytes) = (second.records + u64::from(*records), second.bytes + bytes);
            if let Some(of_second) = &mut of_second {
                of_second.saturating_record_n(micros, *records);
            }
        }
    }

    /// Counts consumed records towards the throughput, without recording latencies.
    pub(super) fn read(&self, records: u64, bytes: u64) {
        let number = self.second_of(Instant::now());
        let mut state = self.lock();
        let second = second_at(&mut state.seconds, number);
        (second.records, second.bytes) = (second.records + records, second.bytes + bytes);
    }

    /// Counts a record that was not stored.
    pub(super) fn failed(&self, error: &dyn fmt::Display) {
        let mut state = self.lock();
        state.failed += 1;
        state.first_failure.get_or_insert_with(|| error.to_string());
    }

    /// Adds `change` to the number of running collectors (tasks that wait for acknowledgements).
    pub(super) fn collects(&self, change: isize) {
        let mut state = self.lock();
        state.collectors = state.collectors.saturating_add_signed(change);
    }

    /// Changes the number of stored records that are not read yet.
    pub(super) fn to_read(&self, change: i64) {
        self.lock().unread += change;
    }

    /// Checks whether readers have read every stored record.
    pub(super) fn is_all_read(&self) -> bool {
        let state = self.lock();
        state.collectors == 0 && state.unread <= 0
    }

    /// Counts every stored record that no consumer has received as failed.
    pub(crate) fn give_up_unread(&self) {
        let mut state = self.lock();
        if let Ok(unread @ 1..) = u64::try_from(state.unread) {
            state.failed += unread;
            state.first_failure.get_or_insert_with(|| format!("{unread} acknowledged records were not received"));
        }
    }

    /// Stops the clients.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        let now = Instant::now();
        self.lock().stopped_at = (now < self.schedule.end).then_some(now);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Returns the results of second `number`, and frees its histogram. Its latency percentiles are then final, but its
    /// record and byte counts may still grow.
    pub(crate) fn close_second(&self, number: u64) -> Second {
        let mut state = self.lock();
        let latencies = state.open.remove(&number).map(|latencies| Shares::of(&latencies));
        let second = second_at(&mut state.seconds, number);
        second.latencies = second.latencies.or(latencies);
        *second
    }

    /// Returns the results of all seconds in order, including empty ones.
    pub(crate) fn seconds(&self) -> Vec<Second> {
        let state = self.lock();
        let seconds = state.seconds.iter().copied().chain(std::iter::repeat(Second::default()));
        (0..self.end(&state).1).zip(seconds).map(|(_, second)| second).collect()
    }

    /// Returns the length of the run in seconds, rounded up.
    pub(crate) fn seconds_begun(&self) -> u64 {
        self.end(&self.lock()).1
    }

    /// Returns when the run ends, and its length in seconds, rounded up.
    fn end(&self, state: &State) -> (Instant, u64) {
        let end = state.stopped_at.unwrap_or(self.schedule.end);
        let lasted = end.saturating_duration_since(self.schedule.start);
        (end, lasted.as_secs() + u64::from(lasted.subsec_nanos() > 0))
    }

    /// Returns the number of records that were due after the warm-up; `None` without a rate.
    pub(crate) fn due_count(&self) -> Option<u64> {
        self.schedule.due_until(self.end(&self.lock()).0)
    }

    /// Sums up the results after the warm-up.
    pub(crate) fn totals(&self) -> Totals {
        let state = self.lock();
        let (end, seconds_begun) = self.end(&state);
        let counted = self.second_of(self.schedule.warm_end)..seconds_begun;
        let seen =
            || (0..).zip(&state.seconds).filter(|(number, _)| counted.contains(number)).map(|(_, second)| second);
        Totals {
            records: seen().map(|second| second.records).sum(),
            bytes: seen().map(|second| second.bytes).sum(),
            seconds: end.saturating_duration_since(self.schedule.warm_end).as_secs_f64(),
            latencies: state.latencies.clone(),
            failed: state.failed,
            first_failure: state.first_failure.clone(),
        }
    }
}

/// Returns the results of second `number`, which start empty.
fn second_at(seconds: &mut Vec<Second>, number: u64) -> &mut Second {
    let place = usize::try_from(number).expect("a benchmark lasts about a day at most");
    seconds.resize(seconds.len().max(place + 1), Second::default());
    &mut seconds[place]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_exclude_records_due_during_the_warm_up() {
        let schedule = Schedule::new(1, None, SECOND, SECOND);
        let measured = Measured::new(&schedule);
        for (due, count) in [(schedule.start, 1), (schedule.warm_end, 2)] {
            measured.done(due + Duration::from_millis(5), &vec![Done { due, records: 1, bytes: 10 }; count]);
        }
        let totals = measured.totals();
        assert_eq!((totals.latencies.len(), totals.records, totals.seconds), (2, 2, 1.0));
        let first = measured.close_second(0);
        assert_eq!((first.records, first.bytes), (1, 10));
        assert!(first.latencies.is_some_and(|latencies| (4.9..5.1).contains(&latencies.max)), "{first:?}");
        assert_eq!(measured.seconds().len(), 2);
    }

    #[test]
    fn a_stall_raises_only_the_latencies_of_the_records_that_waited_for_it() {
        let schedule = Schedule::new(1, Some(1000), SECOND, 4 * SECOND);
        let measured = Measured::new(&schedule);
        let stall = schedule.start + 3 * SECOND..schedule.start + 3 * SECOND + SECOND / 2;
        for due in (0..).map_while(|number| schedule.due(0, number, schedule.start)) {
            let served = if stall.contains(&due) { stall.end } else { due };
            measured.done(served + Duration::from_millis(2), &[Done { due, records: 1, bytes: 10 }]);
        }

        // 3,500 records took 2 ms, and the other 500 from 3 to 502 ms.
        let latencies = measured.totals().latencies;
        let percentiles = [50.0, 90.0, 99.0, 100.0].map(|share| latencies.value_at_percentile(share) / 1000);
        assert_eq!(percentiles, [2, 102, 462, 502]);

        let slowest = [1, 2, 3, 4].map(|second| measured.close_second(second).latencies.unwrap().max.floor());
        assert_eq!(slowest, [2.0, 2.0, 503.0, 2.0], "a second keeps two significant digits");
    }

    #[test]
    fn stopped_benchmark_counts_only_the_elapsed_time() {
        let measured = Measured::new(&Schedule::new(1, Some(1000), Duration::ZERO, Duration::from_secs(3600)));
        measured.stop();
        // The benchmark was stopped before the scheduled start.
        assert_eq!((measured.totals().seconds, measured.due_count(), measured.seconds().len()), (0.0, Some(0), 0));
    }
}
