//! The state machine of a partition. The records are in the log already, so applying an entry only raises the high
//! watermark, updates the producer state, or moves the log start offset.

use std::io;
use std::sync::Arc;

use tidelog_proto::frame::{Frame, FrameType};
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_state::queues::QueueChange;

use crate::consensus::apply_result::{Outcome, foreign_entry};
use crate::consensus::replica_log::{ReplicaLog, raise_high_watermark};
use crate::producers::{ProducedBatch, Trim};
use crate::snapshot::format::{DataContent, StateContent};
use crate::state_machine::high_watermark::Partition;
use crate::state_machine::sequencer::Sequencer;

/// Applies the entries of a partition.
#[derive(Debug)]
pub(crate) struct DataMachine {
    partition: Arc<Partition>,
    log: Arc<ReplicaLog>,
    /// The first offset after the last applied entry.
    next_offset: Offset,
    /// The log start offset as of the last applied entry.
    log_start_offset: Offset,
}

impl DataMachine {
    /// Resumes from a persisted state.
    pub(crate) fn new(content: &DataContent, log: Arc<ReplicaLog>) -> Self {
        let DataContent { high_watermark, log_start_offset, .. } = *content;
        let partition = Arc::new(Partition::new(content));
        Self { partition, log, next_offset: high_watermark, log_start_offset }
    }

    pub(crate) fn partition(&self) -> &Arc<Partition> {
        &self.partition
    }

    pub(crate) async fn apply(&mut self, frame: &Frame) -> io::Result<Outcome> {
        let stamp = frame.stamp();
        match frame.frame_type() {
            FrameType::Data | FrameType::TransactionMarker => {
                let batch = frame.batch().ok_or_else(|| foreign_entry(frame))?;
                let header = batch.header();
                if let Some(producer) = header.producer()
                    && let Some(base_sequence) = producer.base_sequence
                {
                    let offset_count = header.last_offset_delta() + 1;
                    let produced = ProducedBatch { base_sequence, offset_count, base_offset: header.base_offset() };
                    self.partition.sequencer().apply(&producer, produced, stamp.index, stamp.append_time_ms);
                }
                self.next_offset = frame.next_offset();
                Ok(Outcome::Batch(header.base_offset()))
            }
            FrameType::LogStart => {
                let start = frame.view().log_start_offset().ok_or_else(|| foreign_entry(frame))?;
                let start = self.log_start_offset.max(start);
                self.log_start_offset = start;
                self.log
                    .write_with_retries(Arc::new(move |writer| writer.advance_start(start, RaftIndex::ZERO)))
                    .await?;
                Ok(Outcome::LogStart(start))
            }
            FrameType::QueueChange => {
                let payload = frame.payload().ok_or_else(|| foreign_entry(frame))?;
                // Fail if the change cannot be decoded, for example because a later release wrote it. Skipping the
                // change would make replicas diverge.
                let change = QueueChange::decode(&payload).map_err(io::Error::other)?;
                let is_applied = self.partition.queues().apply(&change, stamp.index);
                Ok(if is_applied { Outcome::QueueChanged } else { Outcome::None })
            }
            FrameType::NoOp | FrameType::Membership | FrameType::CoordinatorCommand => Err(foreign_entry(frame)),
        }
    }

    /// Applies an entry without records. Only a [`Trim`] has an effect.
    pub(crate) fn apply_no_op(&self, frame: &Frame) {
        if let Some(trim) = frame.payload().and_then(|payload| Trim::decode(&payload)) {
            self.partition.sequencer().trim(trim, frame.stamp().append_time_ms);
        }
    }

    pub(crate) fn publish(&mut self) {
        raise_high_watermark(&self.partition.high_watermark, self.next_offset);
    }

    pub(crate) fn content(&self) -> StateContent {
        StateContent::Data(DataContent {
            high_watermark: self.next_offset,
            log_start_offset: self.log_start_offset,
            producers: self.partition.sequencer().committed().clone(),
            queues: self.partition.queues().clone(),
        })
    }

    pub(crate) fn install(&mut self, content: DataContent) {
        let DataContent { high_watermark, log_start_offset, producers, queues } = content;
        (self.next_offset, self.log_start_offset) = (high_watermark, log_start_offset);
        *self.partition.sequencer() = Sequencer::new(producers);
        *self.partition.queues() = queues;
    }
}
