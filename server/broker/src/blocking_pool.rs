//! Keeps blocking work off the async worker threads: reading from disk, and validating large batches.

use std::sync::Arc;

use tidelog_raft::blocking;
use tokio::sync::Semaphore;

/// Runs blocking calls on the runtime's blocking threads, and limits how many run at once.
#[derive(Clone, Debug)]
pub struct BlockingPool {
    tasks: Arc<Semaphore>,
}

impl BlockingPool {
    pub(crate) fn new(tasks_max: usize) -> Self {
        Self { tasks: Arc::new(Semaphore::new(tasks_max.max(1))) }
    }

    /// Runs `work` once a thread is free; `None` if the runtime is shutting down, or the work panicked.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let turn = Arc::clone(&self.tasks).acquire_owned().await.ok()?;
        let task = blocking(move || {
            let done = work();
            // The permit is held until the work ends, even if the caller stops waiting.
            drop(turn);
            done
        });
        task.await.ok()
    }
}
