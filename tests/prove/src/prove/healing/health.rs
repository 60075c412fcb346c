//! Runs `tidelog cluster health` again and again, and compares its exit status with the probe.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use super::probe::Probe;

/// How long the command may report a healthy cluster during one failure of the probe, in total.
const WRONG_MAX: Duration = Duration::from_secs(15);

/// Pause between two runs of the command.
const PAUSE: Duration = Duration::from_secs(1);

/// A run that takes longer is ended, and counts as not healthy.
const RUN_TIMEOUT: Duration = Duration::from_secs(15);

/// What the command has reported.
pub(super) struct Health {
    program: PathBuf,
    /// The comma-separated addresses of all brokers.
    bootstrap: String,
    /// When the last run that reported a healthy cluster began.
    healthy: Cell<Option<Instant>>,
    /// The output of the last run.
    printed: RefCell<String>,
    /// The longest time for which the command reported a healthy cluster during one failure of the probe.
    wrong: Cell<Duration>,
}

impl Health {
    pub(super) fn new(program: PathBuf, bootstrap: String) -> Self {
        Self { program, bootstrap, healthy: Cell::default(), printed: RefCell::default(), wrong: Cell::default() }
    }

    /// Returns whether a run that began at or after `time` reported a healthy cluster.
    pub(super) fn was_healthy_since(&self, time: Instant) -> bool {
        self.healthy.get().is_some_and(|begun| begun >= time)
    }

    /// Returns the output of the last run, indented.
    pub(super) fn printed(&self) -> String {
        self.printed.borrow().lines().map(|line| format!("\n  health: {line}")).collect()
    }

    /// Returns the longest disagreement with the probe since the last call.
    pub(super) fn take_wrong(&self) -> Duration {
        self.wrong.take()
    }

    /// Runs the command until it has disagreed with the probe for too long, and returns a message.
    ///
    /// A report counts from the previous report, if that was healthy too. The times add up for as long as the probe
    /// fails, so a command that reports a problem only now and then does not pass.
    pub(super) async fn run(&self, probe: &Probe) -> String {
        let (mut last_healthy, mut failure, mut wrong) = (None, None, Duration::ZERO);
        loop {
            let begun = Instant::now();
            let is_healthy = self.check().await;
            let (now, failing_since) = (Instant::now(), probe.failing_since());
            if failure != failing_since {
                (failure, wrong) = (failing_since, Duration::ZERO);
            }
            if is_healthy {
                self.healthy.set(Some(begun));
                wrong += failure.zip(last_healthy).map_or(Duration::ZERO, |(since, last)| now - since.max(last));
            }
            last_healthy = is_healthy.then_some(now);
            self.wrong.set(self.wrong.get().max(wrong));
            if wrong > WRONG_MAX {
                return format!("cluster health reported a healthy cluster for {wrong:.1?} while the probe failed");
            }
            sleep(PAUSE).await;
        }
    }

    /// Runs the command once. Returns whether it exited with 0.
    async fn check(&self) -> bool {
        let mut command = Command::new(&self.program);
        command.args(["cluster", "health", "--bootstrap", &self.bootstrap]).kill_on_drop(true);
        let (is_healthy, printed) = match timeout(RUN_TIMEOUT, command.output()).await {
            Ok(Ok(output)) => {
                let printed = [output.stdout, output.stderr].concat();
                (output.status.success(), String::from_utf8_lossy(&printed).into_owned())
            }
            Ok(Err(error)) => (false, format!("cannot be started: {error}")),
            Err(_) => (false, format!("no result within {RUN_TIMEOUT:?}")),
        };
        self.printed.replace(printed);
        is_healthy
    }
}
