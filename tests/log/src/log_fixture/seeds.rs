//! Chooses the seeds of a randomised test, and prints the command that reproduces a failure.

use std::env;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

/// Environment variable with one seed, or a range `from..to`.
const SEED_VARIABLE: &str = "TIDELOG_SEED";

/// If this environment variable is set, tests run all their seeds. Otherwise they run one in `SHARE`.
const ALL_VARIABLE: &str = "TIDELOG_ALL_SEEDS";

/// Has no factor in common with 8 and 3, so that the seeds still reach each bit of a byte and each kind of crash.
const SHARE: u64 = 5;

/// Runs `case` on all cores, with every fifth seed below `count`. `count_variable` names an environment variable that
/// overrides `count`. Seeds that a variable selects all run.
///
/// # Panics
/// If a case panics, after printing the command that reproduces it. Also if a variable has an invalid value.
pub(crate) fn for_each_seed(count: u64, count_variable: Option<&str>, case: impl Fn(u64) + Sync) {
    let chosen = chosen(count_variable);
    let step = if chosen.is_some() || env::var_os(ALL_VARIABLE).is_some() { 1 } else { SHARE };
    let seeds = chosen.unwrap_or(0..count);
    let next = AtomicU64::new(seeds.start);
    let failed = AtomicBool::new(false);
    let thread = thread::current();
    // The test harness names each thread after the test that it runs.
    let test = thread.name().unwrap_or_default();
    let run_some = || {
        while !failed.load(Ordering::Relaxed) {
            let seed = next.fetch_add(step, Ordering::Relaxed);
            if seed >= seeds.end {
                break;
            }
            let _printed = PrintedOnPanic { test, seed, failed: &failed };
            case(seed);
        }
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| (0..threads).for_each(|_| _ = scope.spawn(run_some)));
}

fn chosen(count_variable: Option<&str>) -> Option<Range<u64>> {
    if let Ok(text) = env::var(SEED_VARIABLE) {
        return parse_seeds(&text).or_else(|| panic!("{SEED_VARIABLE}={text} is neither a seed nor a range a..b"));
    }
    let variable = count_variable?;
    let text = env::var(variable).ok()?;
    Some(0..text.parse().unwrap_or_else(|error| panic!("{variable}={text}: {error}")))
}

fn parse_seeds(text: &str) -> Option<Range<u64>> {
    match text.split_once("..") {
        Some((from, to)) => Some(from.parse().ok()?..to.parse().ok()?),
        None => text.parse().ok().map(|seed| seed..seed + 1),
    }
}

/// If a case panics, prints the command that reproduces it.
struct PrintedOnPanic<'a> {
    test: &'a str,
    seed: u64,
    failed: &'a AtomicBool,
}

impl Drop for PrintedOnPanic<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.failed.store(true, Ordering::Relaxed);
            let Self { test, seed, .. } = self;
            eprintln!(
                "seed {seed} failed; reproduce it with: {SEED_VARIABLE}={seed} cargo test -p tidelog-log-tests {test}"
            );
        }
    }
}
