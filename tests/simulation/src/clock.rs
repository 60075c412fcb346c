//! The clocks of machines. All follow the one simulated time, also while their broker is down.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tidelog_log::environment::simulated::SimulatedEnvironment;
use tokio::time::{Instant, sleep};

/// A start of the time from which a clock can go back for weeks. The system time of clients starts in 1970.
pub(crate) const EPOCH: Duration = Duration::from_secs(1_800_000_000);

const TICK: Duration = Duration::from_millis(5);

/// The wall clock of a machine.
pub(crate) struct Clock {
    /// The true time at the start of the simulation.
    pub(crate) epoch: Duration,
    pub(crate) ahead_ms: Cell<i64>,
}

impl Clock {
    /// Sets the time of an environment, and keeps its clocks running until the host stops.
    pub(crate) fn drive(self: Rc<Self>, environment: SimulatedEnvironment) {
        environment.set_now_ms(self.now_ms());
        let mut last = Instant::now();
        tokio::task::spawn_local(async move {
            loop {
                sleep(TICK).await;
                environment.advance(last.elapsed());
                environment.set_now_ms(self.now_ms());
                last = Instant::now();
            }
        });
    }

    fn now_ms(&self) -> i64 {
        let true_time = self.epoch + turmoil::sim_elapsed().unwrap_or_default();
        i64::try_from(true_time.as_millis()).unwrap_or(i64::MAX).saturating_add(self.ahead_ms.get())
    }
}
