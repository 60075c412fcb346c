//! Starts tasks and blocking work. Both are boxed, because Tokio compiles its whole task machinery for each type.

use std::any::Any;
use std::io;

use futures_util::future::BoxFuture;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinHandle, spawn_blocking};

/// The result of boxed work. Only the caller knows its type.
pub(crate) type AnyResult = Box<dyn Any + Send>;

type Work = Box<dyn FnOnce() -> AnyResult + Send>;

/// Starts a task like [`tokio::spawn`]. Tasks with the same output type share their code.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(Box::pin(task) as BoxFuture<'static, T>)
}

/// Runs `work` on a separate thread, because it may block on disk I/O.
///
/// A single-threaded runtime runs the work in place instead. That keeps simulations reproducible, but every task then
/// waits for the disk: production brokers need a multi-threaded runtime.
///
/// # Errors
/// The runtime is shutting down, or the work panicked on its thread.
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> impl Future<Output = io::Result<T>> {
    typed(run(Box::new(move || Box::new(work()))))
}

async fn run(work: Work) -> io::Result<AnyResult> {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return Ok(work());
    }
    spawn_blocking(work).await.map_err(io::Error::other)
}

/// Waits for the result of boxed work, which must be a `T`.
pub(crate) async fn typed<T: 'static>(done: impl Future<Output = io::Result<AnyResult>>) -> io::Result<T> {
    Ok(*done.await?.downcast().expect("the work returns the type that its caller expects"))
}
