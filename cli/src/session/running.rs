//! Runs commands on a Tokio runtime. Each command is boxed, so that it and the runtime's code are compiled once.

use futures_util::future::LocalBoxFuture;
use tidelog_records::RunError;
use tidelog_records::runtime::{self, Interrupt};
use tokio::sync::oneshot;

use crate::error::{CommandError, Interrupted};
use crate::options::Outcome;

type Ended = Result<Outcome, CommandError>;

/// Runs a command without handling signals, so a signal may kill it at any point.
pub(crate) fn run(command: impl Future<Output = Ended>) -> Ended {
    run_boxed(Box::pin(command))
}

/// Runs a command that waits for brokers to move partitions. A signal ends the command; the brokers continue the moves.
pub(crate) fn run_moves(command: impl AsyncFnOnce() -> Ended + Send + 'static) -> Ended {
    run_in_order(async move |mut interrupt: Interrupt| {
        let command: LocalBoxFuture<'_, Ended> = Box::pin(command());
        interrupt.cancels(Interrupted::while_brokers_continue(), command).await
    })
}

/// Runs a command on its own thread. It shuts down cleanly at the first SIGINT or SIGTERM, and ends at once at the
/// second.
pub(crate) fn run_in_order<R: Future<Output = Ended> + 'static>(
    command: impl FnOnce(Interrupt) -> R + Send + 'static,
) -> Ended {
    run_boxed_in_order(Box::new(move |interrupt| Box::pin(command(interrupt))))
}

fn run_boxed(command: LocalBoxFuture<'_, Ended>) -> Ended {
    let mut ended = Err(RunError::Broken.into());
    runtime::run(Box::pin(async { ended = command.await }))?;
    ended
}

fn run_boxed_in_order(command: Box<dyn FnOnce(Interrupt) -> LocalBoxFuture<'static, Ended> + Send>) -> Ended {
    let (tell, mut ended) = oneshot::channel();
    runtime::run_in_order(Box::new(|interrupt| Box::pin(async { drop(tell.send(command(interrupt).await)) })))?;
    ended.try_recv().map_err(|_| RunError::Broken)?
}
