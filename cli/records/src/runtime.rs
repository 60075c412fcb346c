//! Runs commands on a Tokio runtime, and stops them on SIGINT or SIGTERM.

use std::io::{self, IsTerminal};
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{env, fmt, thread};

use rustix::process::{Resource, getrlimit};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{oneshot, watch};

use super::error::RunError;
use crate::platform::heeds_hangups;

/// If a command is still running this long after a signal, a message says that it is shutting down.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Signals within this time count as one. `timeout` sends one to the command, and another to its process group.
const ECHO: Duration = Duration::from_millis(100);

/// A handle through which a command learns that SIGINT or SIGTERM has asked it to shut down.
#[derive(Clone, Debug)]
pub struct Interrupt {
    asked: watch::Receiver<bool>,
    /// Whether the command has already printed why its shutdown takes time.
    is_explained: Arc<AtomicBool>,
}

impl Interrupt {
    /// Returns whether a signal asked the command to end.
    pub fn is_asked(&self) -> bool {
        *self.asked.borrow()
    }

    /// Prints why the command has not ended yet.
    pub fn explain(&self, what: impl fmt::Display) {
        self.is_explained.store(true, Ordering::Relaxed);
        eprintln!("{what}; interrupt again to stop now");
    }

    /// Waits for a step of the command. If a signal comes first, cancels the step and returns `interrupted`.
    ///
    /// # Errors
    /// The step fails, or is cancelled.
    pub async fn cancels<T, E>(
        &mut self,
        interrupted: impl Into<E>,
        step: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        tokio::select! {
            () = self.asked() => Err(interrupted.into()),
            done = step => done,
        }
    }

    /// Waits until a signal asks the command to end.
    pub async fn asked(&mut self) {
        if self.asked.wait_for(|asked| *asked).await.is_err() {
            // The sender is gone, so no signal can arrive.
            std::future::pending::<()>().await;
        }
    }
}

/// Creates a runtime that leaves one processor to the other threads, such as those that write and sync. With a worker
/// for every processor, they wait for each other. Tokio's variable `TOKIO_WORKER_THREADS` sets another number.
fn runtime() -> Result<Runtime, RunError> {
    let mut builder = Builder::new_multi_thread();
    if env::var_os("TOKIO_WORKER_THREADS").is_none() {
        builder.worker_threads(thread::available_parallelism().map_or(1, |count| (count.get() - 1).max(1)));
    }
    if let Some(data_bytes_max) = getrlimit(Resource::Data).current {
        builder.max_blocking_threads(blocking_threads_max(data_bytes_max));
    }
    builder.enable_all().build().map_err(RunError::Runtime)
}

/// Gives the stacks of blocking threads a quarter of the limit of `ulimit -d`, which counts each stack in full. On a busy
/// machine, Tokio starts threads until none fits, and the next allocation would fail.
fn blocking_threads_max(data_bytes_max: u64) -> usize {
    const STACK_BYTES: u64 = 2 * 1024 * 1024;
    const TOKIO_DEFAULT: usize = 512;
    usize::try_from(data_bytes_max / 4 / STACK_BYTES).unwrap_or(TOKIO_DEFAULT).clamp(8, TOKIO_DEFAULT)
}

/// Runs a command without handling signals, so a signal may kill it at any point.
///
/// # Errors
/// The runtime cannot be started.
pub fn run<T>(command: impl Future<Output = T>) -> Result<T, RunError> {
    let runtime = runtime()?;
    let ended = runtime.block_on(command);
    runtime.shutdown_background();
    Ok(ended)
}

/// Runs a command that shuts down cleanly at the first SIGINT or SIGTERM, and ends at once at the second.
///
/// The command runs on its own thread, so that a signal can end it while it waits for a slow standard output.
///
/// # Errors
/// The runtime cannot be started, the command panics, or a second signal ends it.
pub fn run_in_order<T: Send + 'static, F: Future<Output = T>>(
    command: impl FnOnce(Interrupt) -> F + Send + 'static,
) -> Result<T, RunError> {
    let runtime = ManuallyDrop::new(runtime()?);
    let outcome = runtime.block_on(async {
        let mut signals = Signals::new()?;
        let (ask, asked) = watch::channel(false);
        let (tell, mut ended) = oneshot::channel();
        let handle = Handle::current();
        let is_explained = Arc::new(AtomicBool::new(false));
        let interrupt = Interrupt { asked, is_explained: Arc::clone(&is_explained) };
        let work = move || {
            let ended = handle.block_on(command(interrupt));
            // The receiver is gone after a second signal.
            let _ = tell.send(ended);
        };
        thread::Builder::new().name("command".to_owned()).spawn(work).map_err(RunError::Runtime)?;
        tokio::select! {
            outcome = &mut ended => return outcome.map_err(|_| RunError::Broken),
            () = signals.next() => {}
        }
        ask.send_replace(true);
        let (silence, asked_at) = (tokio::time::sleep(SILENCE_MAX), Instant::now());
        tokio::pin!(silence);
        loop {
            tokio::select! {
                outcome = &mut ended => return outcome.map_err(|_| RunError::Broken),
                () = signals.next() => if asked_at.elapsed() > ECHO {
                    return Err(RunError::Interrupted);
                },
                () = &mut silence, if !is_explained.load(Ordering::Relaxed) => {
                    is_explained.store(true, Ordering::Relaxed);
                    // Print the hint only at a terminal: otherwise standard error may be a broker's log.
                    if io::stderr().is_terminal() {
                        eprintln!("shutting down; interrupt again to stop now");
                    }
                }
            }
        }
    });
    // After a second signal, the command runs until the process exits. Its timers would panic without the runtime.
    if !matches!(outcome, Err(RunError::Interrupted)) {
        ManuallyDrop::into_inner(runtime).shutdown_background();
    }
    outcome
}

/// Starts to handle SIGHUP; `None` if the process ignores it, as under `nohup`. A handler would undo that.
pub fn hangups() -> Result<Option<Signal>, RunError> {
    heeds_hangups().then(|| signal(SignalKind::hangup())).transpose().map_err(RunError::Runtime)
}

/// SIGINT and SIGTERM.
#[derive(Debug)]
struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    fn new() -> Result<Self, RunError> {
        let listen = |kind| signal(kind).map_err(RunError::Runtime);
        Ok(Self { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
