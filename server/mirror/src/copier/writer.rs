//! Commits the batches of one partition, and follows the start of the source's log.

use std::sync::Arc;

use tidelog_broker::mirrors::{Reserved, Target};
use tidelog_proto::ids::Offset;
use tidelog_raft::ProduceError;
use tidelog_raft::tasks::{AbortOnDrop, TaskKind, spawn};
use tokio::sync::{mpsc, oneshot};

use crate::run::Run;

/// The handle of a task that commits writes in order. The task ends at its first failure, because no later write would
/// continue the log, or when the handle is dropped.
pub(super) struct Writer {
    writes: mpsc::Sender<Write>,
    failure: oneshot::Receiver<ProduceError>,
    _task: AbortOnDrop,
}

pub(super) struct Write {
    pub(super) batches: Reserved,
    /// The source's log start offset, if the copy follows it.
    pub(super) source_start: Option<Offset>,
}

impl Writer {
    /// Starts the writer of a copy that has no record below `first_offset`.
    pub(super) fn start(run: &Arc<Run>, target: Target, first_offset: Offset) -> Self {
        let (writes, mut queue) = mpsc::channel(1);
        let (failed, failure) = oneshot::channel();
        let own_run = Arc::clone(run);
        let task = spawn(TaskKind::Owned(run.node().supervisor()), "writer of a mirror", async move {
            while let Some(write) = queue.recv().await {
                if let Err(error) = commit(&own_run, &target, first_offset, write).await {
                    drop(failed.send(error));
                    return;
                }
            }
        });
        Self { writes, failure, _task: AbortOnDrop(task) }
    }

    pub(super) fn has_room(&self) -> bool {
        self.writes.capacity() > 0
    }

    /// Waits until a write can be queued.
    pub(super) async fn room(&self) {
        drop(self.writes.reserve().await);
    }

    /// Queues a write. [`Writer::failure`] tells if it was lost.
    pub(super) async fn send(&self, write: Write) {
        drop(self.writes.send(write).await);
    }

    pub(super) fn failure(&mut self) -> Option<ProduceError> {
        self.failure.try_recv().ok()
    }
}

async fn commit(run: &Run, target: &Target, first_offset: Offset, write: Write) -> Result<(), ProduceError> {
    target.append(write.batches).await?;
    if target.offsets().start < first_offset {
        target.group.copy_log_start(first_offset, false).await?;
    }
    match write.source_start.and_then(|start| target.next_start(run.node(), start)) {
        Some(start) => target.group.copy_log_start(start, true).await,
        None => Ok(()),
    }
}
