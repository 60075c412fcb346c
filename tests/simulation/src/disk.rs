//! Runs a simulated disk in simulated time, concurrently with the tasks of its broker.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use tidelog_log::environment::simulated::SimulatedEnvironment;
use tokio::time::sleep;

/// Maximum duration of one step of the simulated write and sync threads on a healthy disk, in milliseconds.
const STEP_MS_MAX: u64 = 2;

/// Runs the pending write and sync work of a simulated disk, one step at a time, forever. Each step takes a random
/// time, plus a random delay of at most `slowness`.
pub(crate) async fn work(environment: SimulatedEnvironment, slowness: Rc<Cell<Duration>>) {
    loop {
        poll_fn(|context| environment.poll_ready(context)).await;
        let slow_ms = u64::try_from(slowness.get().as_millis()).unwrap_or(u64::MAX);
        let step_ms = fastrand::u64(..=STEP_MS_MAX) + fastrand::u64(..=slow_ms);
        if step_ms > 0 {
            sleep(Duration::from_millis(step_ms)).await;
        }
        environment.run_one();
    }
}
