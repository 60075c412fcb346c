//! Crashes the machine at every disk operation of a run. By default each operation gets one crash, either before,
//! during or after it. `just crash-points` tests all three, and simulates more power cuts.

use tidelog_log::environment::simulated::CrashPoint;

use super::script::{SEGMENT_BYTES, prepare_run, run_script};
use crate::log_fixture::seeds::for_each_seed;
use crate::log_fixture::tracked_log::Ending;

const POINTS: [CrashPoint; 3] = [CrashPoint::Before, CrashPoint::Torn, CrashPoint::After];

/// If this environment variable is set, the test crashes before, during and after every operation. Otherwise it picks
/// one of the three per operation.
const EVERY_POINT: &str = "TIDELOG_CRASH_POINTS";

#[test]
fn a_crash_before_in_and_after_every_operation_loses_nothing_acknowledged() {
    let is_every_point = std::env::var_os(EVERY_POINT).is_some();
    // Each crash is checked once as a process kill, and `power_cuts` times as a power cut, each with its own seed.
    let power_cuts: u64 = if is_every_point { 5 } else { 2 };
    let mut cases = Vec::new();
    for (life, segment_bytes) in (0..).zip(SEGMENT_BYTES) {
        let mut whole = prepare_run(segment_bytes);
        run_script(&mut whole).unwrap_or_else(|failure| panic!("nothing fails without a crash: {failure}"));
        let operations = whole.machine.operations();
        assert!(operations > 300, "{operations} operations are too few");
        for operation in 0..operations {
            // Unless all crash points are requested, test one per operation and rotate through them.
            let chosen = (0..).zip(POINTS).filter(|(number, _)| is_every_point || (operation + life) % 3 == *number);
            cases.extend(chosen.map(|(_, point)| (segment_bytes, operation, point)));
        }
    }
    for_each_seed(cases.len() as u64, None, |number| {
        let (segment_bytes, operation, point) = cases[usize::try_from(number).expect("it numbers a case")];
        let mut tracked = prepare_run(segment_bytes);
        tracked.machine.crash_at(operation, point);
        let outcome = run_script(&mut tracked);
        assert!(outcome.is_err() && tracked.machine.is_down(), "operation {operation} {point:?}: {outcome:?}");
        let endings = (0..=power_cuts).map(|seed| (if seed == 0 { Ending::Killed } else { Ending::PowerCut }, seed));
        for (ending, seed) in endings {
            let mut next = tracked.after_crash(ending, seed);
            // Reopen every crashed log, but write to only some of them, because writing makes a check three times as
            // slow.
            let goes_on = seed < 2 || (seed + number) % power_cuts == 0;
            let outcome = if goes_on { next.open_and_use(ending) } else { next.open(ending) };
            if let Err(failure) = outcome {
                panic!("operation {operation} {point:?}, {ending:?} {seed}: {failure}");
            }
        }
    });
}
