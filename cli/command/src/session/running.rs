//! Runs commands on a Tokio runtime.

use tidelog_records::runtime::{self, Interrupt};

use crate::error::{CommandError, Interrupted};
use crate::options::Outcome;

type Ended = Result<Outcome, CommandError>;

/// Runs a command without handling signals, so a signal may kill it at any point.
pub fn run(command: impl Future<Output = Ended>) -> Ended {
    runtime::run(command)?
}

/// Runs a command that waits for brokers to move partitions. A signal ends the command; the brokers continue the moves.
pub fn run_moves(command: impl AsyncFnOnce() -> Ended + Send + 'static) -> Ended {
    run_in_order(async move |mut interrupt: Interrupt| {
        interrupt.cancels(Interrupted::while_brokers_continue(), command()).await
    })
}

/// Runs a command on its own thread. It shuts down cleanly at the first SIGINT or SIGTERM, and ends at once at the
/// second.
pub fn run_in_order<R: Future<Output = Ended> + 'static>(
    command: impl FnOnce(Interrupt) -> R + Send + 'static,
) -> Ended {
    runtime::run_in_order(command)?
}
