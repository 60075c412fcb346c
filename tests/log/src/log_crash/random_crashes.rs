//! Runs random steps and crashes at a random operation. Some runs crash again during recovery.
//!
//! `TIDELOG_CRASH_SEEDS=100000 cargo test --release -p tidelog-log-tests crash_seeds` sets the number of runs.

use tidelog_log::environment::simulated::{CrashPoint, Rng};

use crate::log_fixture::ORIGIN;
use crate::log_fixture::seeds::for_each_seed;
use crate::log_fixture::tracked_log::{Ending, Failure, Step, TrackedLog};
use crate::log_model::random_config;

#[test]
fn crash_seeds() {
    for_each_seed(1_500, Some("TIDELOG_CRASH_SEEDS"), |seed| {
        let mut rng = Rng::new(seed);
        let mut tracked = TrackedLog::new(rng.next_u64(), random_config(&mut rng), ORIGIN);
        tracked.maker.step_ms_max = [0, 50, 20_000][rng.index(3)];
        let mut ending = Ending::PowerCut;
        for _ in 0..1 + rng.index(3) {
            let operations = [8, 40, 150, 400][rng.index(4)];
            crash_soon(&tracked, &mut rng, operations);
            if let Err(failure) = run_randomly(&mut tracked, &mut rng, ending) {
                assert!(tracked.machine.is_down(), "{failure}");
            }
            ending = end_run(&mut tracked, &mut rng);
        }
        tracked.open_and_use(ending).unwrap_or_else(|failure| panic!("{failure}"));
    });
}

/// Cuts the power during one of the next operations.
fn crash_soon(tracked: &TrackedLog, rng: &mut Rng, operations: u64) {
    let point = [CrashPoint::Before, CrashPoint::Torn, CrashPoint::After][rng.index(3)];
    tracked.machine.crash_at(tracked.machine.operations() + rng.below(operations), point);
}

/// Opens the log and runs up to 60 random steps. Stops early when the scheduled crash occurs.
fn run_randomly(tracked: &mut TrackedLog, rng: &mut Rng, ending: Ending) -> Result<(), Failure> {
    tracked.open(ending)?;
    for _ in 0..60 {
        match Step::random(rng) {
            // Skip restarts: they replace the simulated machine, which would cancel the scheduled crash.
            Step::Kill | Step::PowerCut => {}
            step => tracked.take(step)?,
        }
    }
    Ok(())
}

/// Kills the process or cuts the power. Sometimes crashes again during the recovery that follows.
fn end_run(tracked: &mut TrackedLog, rng: &mut Rng) -> Ending {
    loop {
        let ending = if rng.percent(25) { Ending::Killed } else { Ending::PowerCut };
        tracked.end_run(ending);
        if rng.percent(60) {
            return ending;
        }
        crash_soon(tracked, rng, 12);
        if let Err(failure) = tracked.open(ending) {
            assert!(tracked.machine.is_down(), "{failure}");
        }
    }
}
