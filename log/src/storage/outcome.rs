//! Lets a caller block until its request has completed.

use std::fmt;
use std::sync::mpsc::{Receiver, sync_channel};

/// Creates a completion callback for a request, and a receiver on which the caller can wait for the request's result.
pub fn outcome<T: Send + 'static, E: Send + 'static>() -> (impl FnOnce(Result<T, E>) + Send + 'static, Outcome<T, E>) {
    // The callback sends only once, so with a capacity of 1 the send never blocks.
    let (sender, receiver) = sync_channel(1);
    let completion = move |outcome| {
        // The receiver may have been dropped.
        let _ = sender.send(outcome);
    };
    (completion, Outcome { receiver })
}

/// Receives the outcome of one request.
pub struct Outcome<T, E> {
    receiver: Receiver<Result<T, E>>,
}

impl<T, E> Outcome<T, E> {
    /// Waits for the outcome. Returns `None` if the storage thread ended without completing the request.
    pub fn wait(self) -> Option<Result<T, E>> {
        self.receiver.recv().ok()
    }

    /// Returns the outcome if it has arrived.
    pub fn try_take(&self) -> Option<Result<T, E>> {
        self.receiver.try_recv().ok()
    }
}

impl<T, E> fmt::Debug for Outcome<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outcome").finish_non_exhaustive()
    }
}
