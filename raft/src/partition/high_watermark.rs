//! The state that a partition's handles share with its state machine: the high watermark, the sequencer and the queues.

use parking_lot::{Mutex, MutexGuard};
use tidelog_proto::ids::Offset;
use tokio::sync::watch;

use crate::partition::sequencer::Sequencer;
use crate::queues::PartitionQueues;
use crate::snapshot::format::DataContent;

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

    /// Raises the high watermark to `to`. Never lowers it.
    pub(crate) fn raise_high_watermark(&self, to: Offset) {
        self.high_watermark.send_if_modified(|high_watermark| {
            let rises = *high_watermark < to;
            *high_watermark = to.max(*high_watermark);
            rises
        });
    }

    pub(crate) fn sequencer(&self) -> MutexGuard<'_, Sequencer> {
        self.sequencer.lock()
    }

    pub(crate) fn queues(&self) -> MutexGuard<'_, PartitionQueues> {
        self.queues.lock()
    }
}
