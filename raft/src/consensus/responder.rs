//! Delivers the outcome of a proposal to its proposer.

use std::fmt;

use openraft::RaftTypeConfig;
use openraft::raft::responder::Responder;

/// A callback that receives the outcome of a proposal. If the group stops first, the callback is dropped without being
/// called.
pub(crate) struct WriteResponder<T>(Box<dyn FnOnce(T) + Send>);

impl<T> WriteResponder<T> {
    /// Creates a responder. `take` runs on openraft's tasks and must not block.
    pub(crate) fn new(take: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(take))
    }
}

impl<C: RaftTypeConfig, T: Send + 'static> Responder<C, T> for WriteResponder<T> {
    fn on_complete(self, outcome: T) {
        (self.0)(outcome);
    }
}

impl<T> fmt::Debug for WriteResponder<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WriteResponder")
    }
}
