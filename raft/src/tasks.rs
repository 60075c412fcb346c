//! Starts tasks and blocking work.
//!
//! A broker starts its tasks with [`spawn`], whose [`TaskKind`] says what a panic and a shutdown do. Only a caller that
//! awaits a task's result uses tokio directly, because that caller sees the panic itself.

use std::any::Any;
use std::cell::Cell;
use std::fmt::Display;
use std::io;
use std::panic::AssertUnwindSafe;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};

/// What ends a task, and what its panic does.
#[derive(Clone, Copy, Debug)]
pub enum TaskKind<'a> {
    /// The scope's stop cancels the task. A panic ends the broker.
    Background(&'a Scope),
    /// The task watches [`Scope::stopping`] and ends by itself, because it must not be cancelled halfway. A panic ends the
    /// broker.
    Draining(&'a Scope),
    /// The task serves one client, and the scope's stop cancels it. A panic ends only this task.
    Client(&'a Scope),
    /// The task ends with its owner, which aborts it or closes its channel. A panic ends the broker.
    Owned(&'a Supervisor),
    /// The task finishes one piece of work by itself. A panic ends only this task.
    Detached,
}

/// The tasks of one layer of a broker, which stop together. Clones share them.
#[derive(Clone, Debug)]
pub struct Scope {
    supervisor: Supervisor,
    stopping: watch::Sender<bool>,
    /// Each task holds a receiver, so the channel closes when the last one has ended.
    running: watch::Sender<()>,
}

/// A task that is aborted when this is dropped.
#[derive(Debug)]
pub struct AbortOnDrop(pub JoinHandle<()>);

/// Reports the first panic of the tasks that a broker cannot work without. Clones share that report.
#[derive(Clone, Debug, Default)]
pub struct Supervisor(watch::Sender<Option<TaskPanic>>);

/// A background task has panicked, or has found that the broker must not go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct TaskPanic {
    message: String,
}

/// Starts a task. The report of its panic has its `name`. Dropping the handle lets the task run on.
pub fn spawn(
    kind: TaskKind<'_>,
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    // Without the box, the wrappers would each have room for the task twice.
    let task = task.boxed();
    match kind {
        TaskKind::Background(scope) => scope.start(contained(Some(&scope.supervisor), name, scope.cancelled(task))),
        TaskKind::Draining(scope) => scope.start(contained(Some(&scope.supervisor), name, task)),
        TaskKind::Client(scope) => scope.start(contained(None, name, scope.cancelled(task))),
        TaskKind::Owned(supervisor) => tokio::spawn(contained(Some(supervisor), name, task)),
        TaskKind::Detached => tokio::spawn(contained(None, name, task)),
    }
}

/// Catches and logs the panic of a task. With a supervisor, that also ends the broker.
fn contained<N: Display, F: Future<Output = ()>>(
    supervisor: Option<&Supervisor>,
    name: N,
    task: F,
) -> impl Future<Output = ()> + use<N, F> {
    let supervisor = supervisor.cloned();
    AssertUnwindSafe(task).catch_unwind().map(move |ended| {
        let Err(payload) = ended else { return };
        let formatted = payload.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or(payload.downcast_ref::<&str>().copied()).unwrap_or("no message").to_owned();
        tracing::error!(task = %name, reason = message, "background task panicked");
        if let Some(supervisor) = supervisor {
            supervisor.fail(format!("the background task \"{name}\" has panicked: {message}"));
        }
    })
}

impl Scope {
    /// Creates a scope whose tasks report their panics to `supervisor`.
    #[must_use]
    pub fn new(supervisor: &Supervisor) -> Self {
        Self { supervisor: supervisor.clone(), stopping: watch::Sender::new(false), running: watch::Sender::new(()) }
    }

    /// Returns a channel that becomes `true` once the tasks must end.
    #[must_use]
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.stopping.subscribe()
    }

    /// Waits until the tasks must end. Cancel safe.
    pub async fn until_stopping(&self) {
        // The wait cannot fail, because `self` holds the sender.
        drop(self.stopping().wait_for(|stopping| *stopping).await);
    }

    /// Tells the tasks to end, without waiting for them.
    pub fn begin_stop(&self) {
        self.stopping.send_replace(true);
    }

    /// Ends the tasks, and waits until they have dropped all that they hold, and reported their panics.
    pub async fn stop(&self) {
        self.begin_stop();
        self.running.closed().await;
    }

    fn start(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        let running = self.running.subscribe();
        tokio::spawn(task.map(|()| drop(running)))
    }

    /// Wraps a task so that the stop drops it at its current `await`.
    fn cancelled(&self, task: BoxFuture<'static, ()>) -> impl Future<Output = ()> + use<> {
        let scope = self.clone();
        async move {
            tokio::select! {
                biased;
                () = scope.until_stopping() => {}
                () = task => {}
            }
        }
    }
}

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Supervisor {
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
#[expect(clippy::missing_panics_doc, reason = "the result has the type that the work returns")]
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    if BLOCKS_IN_PLACE.get() {
        return Ok(work());
    }
    let result = spawn_untyped(Box::new(|| Box::new(work()))).await.map_err(io::Error::other)?;
    Ok(*result.downcast().expect("the work returns this type"))
}

/// Is not generic, so that Tokio's code for a task is compiled once, instead of for each caller of [`blocking`].
fn spawn_untyped(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> JoinHandle<Box<dyn Any + Send>> {
    spawn_blocking(work)
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn only_the_panic_of_a_vital_task_ends_the_broker() {
        for (kind, is_vital) in
            [("background", true), ("draining", true), ("owned", true), ("client", false), ("detached", false)]
        {
            let supervisor = Supervisor::default();
            let scope = Scope::new(&supervisor);
            let kind = match kind {
                "background" => TaskKind::Background(&scope),
                "draining" => TaskKind::Draining(&scope),
                "owned" => TaskKind::Owned(&supervisor),
                "client" => TaskKind::Client(&scope),
                _ => TaskKind::Detached,
            };

            spawn(kind, "scrub", async { panic!("planted") }).await.unwrap();

            let expected = is_vital.then_some("the background task \"scrub\" has panicked: planted");
            assert_eq!(supervisor.panic().map(|panic| panic.message).as_deref(), expected, "{kind:?}");
        }
    }

    #[tokio::test]
    async fn a_stop_cancels_background_tasks_and_waits_for_draining_ones() {
        let scope = Scope::new(&Supervisor::default());
        let held = Arc::new(());
        for kind in [TaskKind::Background(&scope), TaskKind::Client(&scope)] {
            let held = Arc::clone(&held);
            spawn(kind, "endless", pending::<()>().map(|()| drop(held)));
        }
        let draining = scope.clone();
        let drained = spawn(TaskKind::Draining(&scope), "draining", async move {
            draining.until_stopping().await;
            tokio::task::yield_now().await;
        });

        scope.stop().await;

        assert_eq!(Arc::strong_count(&held), 1);
        assert!(drained.is_finished());
    }
}
