//! Starts tasks. Tokio compiles its task code for each type of future or closure, so these functions box them first.

use futures_util::FutureExt;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Runs a future as a task of its own.
pub(crate) fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Runs `work` on a thread that may block, and does not wait for it.
pub(crate) fn spawn_blocking(work: impl FnOnce() + Send + 'static) {
    tokio::task::spawn_blocking::<Box<dyn FnOnce() + Send>, ()>(Box::new(work));
}

/// Runs `work` on a thread that may block, and returns its result; `None` if it panics or the runtime shuts down.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (sender, result) = oneshot::channel();
    spawn_blocking(move || drop(sender.send(work())));
    result.await.ok()
}
