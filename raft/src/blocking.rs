//! Runs blocking work outside the async threads.

use std::io;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::spawn_blocking;

/// Runs `work` on a separate thread, because it may block on disk I/O.
///
/// A single-threaded runtime runs the work in place instead. That keeps simulations reproducible, but every task then
/// waits for the disk: production brokers need a multi-threaded runtime.
///
/// # Errors
/// The runtime is shutting down, or the work panicked on its thread.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return Ok(work());
    }
    spawn_blocking(work).await.map_err(io::Error::other)
}
