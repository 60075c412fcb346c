//! The state of a worker, for readiness probes.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::ConsumerState;
use crate::consumer::shared::ConsumerShared;

/// Tells what a [`GroupWorker`](crate::GroupWorker) is doing. Cheap to clone, and no method calls a broker.
#[derive(Clone, Debug, Default)]
pub struct WorkerStatus(Arc<Mutex<Stage>>);

#[derive(Clone, Debug, Default)]
enum Stage {
    #[default]
    Starting,
    Running(Arc<ConsumerShared>),
    Ended,
}

/// The worker's side of its status. Dropping it reports the end of the worker.
#[derive(Debug, Default)]
pub(super) struct StatusReporter(WorkerStatus);

impl WorkerStatus {
    /// Returns the state of the worker's consumer. It is [`ConsumerState::Ended`] from the moment at which the worker
    /// begins to stop.
    #[must_use]
    pub fn state(&self) -> ConsumerState {
        match self.stage() {
            Stage::Starting => ConsumerState::Starting,
            Stage::Running(shared) => shared.state(true),
            Stage::Ended => ConsumerState::Ended,
        }
    }

    /// Checks whether the worker has joined its group and reads all its partitions. A member to which the group has
    /// given no partitions is ready too, because it can take over at any time.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let Stage::Running(shared) = self.stage() else { return false };
        match shared.state(true) {
            ConsumerState::Reading | ConsumerState::PartitionsAdded(_) => true,
            ConsumerState::Unassigned => shared.has_session(),
            _ => false,
        }
    }

    fn stage(&self) -> Stage {
        self.0.lock().clone()
    }
}

impl StatusReporter {
    pub(super) fn status(&self) -> WorkerStatus {
        self.0.clone()
    }

    pub(super) fn report_running(&self, shared: &Arc<ConsumerShared>) {
        *self.0.0.lock() = Stage::Running(Arc::clone(shared));
    }
}

impl Drop for StatusReporter {
    fn drop(&mut self) {
        *self.0.0.lock() = Stage::Ended;
    }
}
