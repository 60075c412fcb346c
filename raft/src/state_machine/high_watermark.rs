//! The state that a partition's handles share with its state machine: the high watermark, the sequencer and the queues.

use parking_lot::{Mutex, MutexGuard};
use tidelog_proto::ids::Offset;
use tidelog_state::queues::PartitionQueues;
use tokio::sync::watch;

use crate::snapshot::format::DataContent;
use crate::state_machine::sequencer::Sequencer;

/// The state that the state machine and the handles of a partition share.
#[derive(Debug)]
pub(crate) struct Partition {
    /// The first uncommitted offset. The state machine raises it, and it never decreases.
    pub(crate) high_watermark: watch::Sender<Offset>,
    /// Checks the sequence numbers of idempotent producers. The lock is held to check or apply one batch at a time.
    sequencer: Mutex<Sequencer>,
    /// The delivery state of the partition's queues. The lock is held for one read or one change at a time.
    queues: Mutex<PartitionQueues>,
}

impl Partition {
    pub(crate) fn new(content: &DataContent) -> Self {
        Self {
            high_watermark: watch::Sender::new(content.high_watermark),
            sequencer: Mutex::new(Sequencer::new(content.producers.clone())),
            queues: Mutex::new(content.queues.clone()),
        }
    }

    pub(crate) fn sequencer(&self) -> MutexGuard<'_, Sequencer> {
        self.sequencer.lock()
    }

    pub(crate) fn queues(&self) -> MutexGuard<'_, PartitionQueues> {
        self.queues.lock()
    }
}
