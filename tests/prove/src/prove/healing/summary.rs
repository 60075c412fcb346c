//! Prints the result of each round, and sums them up.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::plan::Plan;

/// The measurements of a round that passed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recovery {
    /// Number of system calls that failed or were delayed.
    pub(super) calls: usize,
    /// Time from the end of the fault to the end of the first complete pass of the probe that began after it.
    pub(super) working: Duration,
    /// Time from the end of the fault until `cluster health` reported a healthy cluster.
    pub(super) healthy: Duration,
    /// The longest time for which `cluster health` reported a healthy cluster while the probe had not passed.
    pub(super) wrong: Duration,
}

/// The results of all rounds so far.
#[derive(Debug, Default)]
pub(super) struct Summary {
    /// The rounds that passed, by call and effect.
    passed: BTreeMap<String, Vec<Recovery>>,
    failed_rounds: usize,
    /// The messages of failed rounds and of failed final checks.
    failures: Vec<String>,
    /// The rounds in which no broker made the system call, by call and effect. They do not count.
    idle: BTreeMap<String, usize>,
    idle_in_a_row: usize,
}

impl Summary {
    /// Returns the number of rounds that passed or failed.
    pub(super) fn rounds(&self) -> usize {
        self.passed.values().map(Vec::len).sum::<usize>() + self.failed_rounds
    }

    pub(super) const fn idle_in_a_row(&self) -> usize {
        self.idle_in_a_row
    }

    pub(super) const fn has_failed(&self) -> bool {
        !self.failures.is_empty()
    }

    /// Adds a round that passed, or with `None`, a round that had no effect.
    pub(super) fn add(&mut self, plan: &Plan, recovery: Option<Recovery>) {
        let Some(recovery) = recovery else {
            *self.idle.entry(plan.kind()).or_default() += 1;
            self.idle_in_a_row += 1;
            return println!("not counted: {plan}: no broker made the call");
        };
        self.passed.entry(plan.kind()).or_default().push(recovery);
        self.idle_in_a_row = 0;
        let Recovery { calls, working, healthy, .. } = recovery;
        println!(
            "round {}: {plan}: {calls} calls, in sync after {working:.1?}, healthy after {healthy:.1?}",
            self.rounds()
        );
    }

    /// Counts a failed round, and returns its number.
    pub(super) fn count_failed(&mut self) -> usize {
        self.failed_rounds += 1;
        self.rounds()
    }

    pub(super) fn fail(&mut self, message: String) {
        println!("FAILED {message}");
        self.failures.push(message);
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n{:<20} {:>6} {:>8} {:>17}", "fault", "passed", "calls", "slowest recovery")?;
        for (kind, rounds) in &self.passed {
            let calls: usize = rounds.iter().map(|round| round.calls).sum();
            let slowest = rounds.iter().map(|round| round.working).max().unwrap_or_default().as_secs_f64();
            writeln!(f, "{kind:<20} {:>6} {calls:>8} {slowest:>15.1} s", rounds.len())?;
        }
        for (kind, count) in &self.idle {
            writeln!(f, "not counted: {count} x {kind}: no broker made the call")?;
        }
        let measures = [
            ("writable and in sync after", (|round| round.working) as fn(&Recovery) -> Duration),
            ("healthy after", |round| round.healthy),
            ("healthy while the probe had not passed", |round| round.wrong),
        ];
        for (what, measure) in measures {
            let mut times: Vec<Duration> = self.passed.values().flatten().map(measure).collect();
            times.sort_unstable();
            let Some(longest) = times.last() else { break };
            let [p50, p90] = [50, 90].map(|percent| times[times.len() * percent / 100]);
            writeln!(f, "{what}: p50 {p50:.1?}, p90 {p90:.1?}, at most {longest:.1?}")?;
        }
        for failure in &self.failures {
            writeln!(f, "FAILED {}", failure.lines().next().unwrap_or_default())?;
        }
        let (passed, checks) = (self.rounds() - self.failed_rounds, self.failures.len() - self.failed_rounds);
        writeln!(f, "{passed} of {} rounds passed, {checks} final checks failed", self.rounds())
    }
}
