//! Starts tasks and blocking work.

use std::cell::Cell;
use std::io;
use std::panic::{AssertUnwindSafe, Location};

use futures_util::FutureExt as _;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};

/// Calls [`tokio::spawn`]. Kept for programs of release 0.3.0.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task)
}

/// Starts the tasks that a broker cannot work without, and reports the first that panics. Clones share that report.
#[derive(Clone, Debug, Default)]
pub struct Supervisor(watch::Sender<Option<TaskPanic>>);

/// A background task has panicked, or has found that the broker must not go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct TaskPanic {
    message: String,
}

impl Supervisor {
    /// Starts a task. The place of this call is its name.
    #[track_caller]
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        tokio::spawn(self.watch(task))
    }

    /// Wraps a task that the caller starts itself.
    #[track_caller]
    pub fn watch<F: Future<Output = ()>>(&self, task: F) -> impl Future<Output = ()> + use<F> {
        let started_at = Location::caller();
        let supervisor = self.clone();
        AssertUnwindSafe(task).catch_unwind().map(move |ended| {
            let Err(payload) = ended else { return };
            let formatted = payload.downcast_ref::<String>().map(String::as_str);
            let message = formatted.or(payload.downcast_ref::<&str>().copied()).unwrap_or("no message").to_owned();
            tracing::error!(task = %started_at, reason = message, "background task panicked");
            supervisor.fail(format!("the background task started at {started_at} has panicked: {message}"));
        })
    }

    /// Ends the broker with this message, as a panic does.
    pub fn fail(&self, message: String) {
        self.0.send_modify(|first| _ = first.get_or_insert(TaskPanic { message }));
    }

    /// Returns the first panic, if there was one.
    #[must_use]
    pub fn panic(&self) -> Option<TaskPanic> {
        self.0.borrow().clone()
    }

    /// Waits until a task has panicked.
    pub async fn panicked(&self) {
        // The wait cannot fail, because `self` holds the sender.
        drop(self.0.subscribe().wait_for(Option::is_some).await);
    }
}

thread_local! {
    static BLOCKS_IN_PLACE: Cell<bool> = const { Cell::new(false) };
}

/// Makes [`blocking`] run its work in place whenever it is called on this thread. That keeps a simulation reproducible,
/// but every task then waits for the disk.
pub fn block_in_place_on_this_thread() {
    BLOCKS_IN_PLACE.set(true);
}

/// Runs `work` on a separate thread, because it may block on disk I/O.
///
/// # Errors
/// The runtime is shutting down, or the work panicked on its thread.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    if BLOCKS_IN_PLACE.get() {
        return Ok(work());
    }
    spawn_blocking(work).await.map_err(io::Error::other)
}
