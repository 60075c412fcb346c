//! The state machine of a partition. The records are in the log already, so applying an entry only raises the high
//! watermark, updates producers and transactions, or moves the log start offset.

use std::io;
use std::sync::Arc;

use tidelog_proto::frame::{Frame, FrameType};
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_state::queues::QueueChange;
use tidelog_state::tier::TierEntry;
use tidelog_state::transactions::{LedgerEntry, ProducerIdAndEpoch, TransactionError};

use crate::consensus::apply_result::{Outcome, foreign_entry};
use crate::consensus::replica_log::{PublishedEnds, ReplicaLog, raise_high_watermark};
use crate::producers::{ProducedBatch, Trim};
use crate::snapshot::format::{DataContent, StateContent, last_stable_offset};
use crate::state_machine::high_watermark::Partition;
use crate::state_machine::sequencer::Sequencer;

/// Applies the entries of a partition.
#[derive(Debug)]
pub(crate) struct DataMachine {
    partition: Arc<Partition>,
    log: Arc<ReplicaLog>,
    /// The first offset after the last applied entry.
    next_offset: Offset,
    /// The first offset that brokers keep, as of the last applied entry.
    log_start_offset: Offset,
    /// A copy from the ledger, so that partitions without transactions never take its lock.
    first_unstable_offset: Option<Offset>,
}

impl DataMachine {
    /// Resumes from a persisted state.
    pub(crate) fn new(content: &DataContent, log: Arc<ReplicaLog>) -> Self {
        let DataContent { high_watermark, log_start_offset, .. } = *content;
        let partition = Arc::new(Partition::new(content));
        let first_unstable_offset = content.ledger.first_unstable_offset();
        Self { partition, log, next_offset: high_watermark, log_start_offset, first_unstable_offset }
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
                self.next_offset = frame.next_offset();

                if let Some(producer) = header.producer().filter(|_| header.is_transactional()) {
                    let mut ledger = self.partition.ledger();
                    let producer = ProducerIdAndEpoch { id: producer.id, epoch: producer.epoch };
                    if !ledger.add_batch(producer, header.base_offset()..self.next_offset) {
                        return Ok(Outcome::Transaction(Err(TransactionError::NotOpen)));
                    }
                    self.first_unstable_offset = ledger.first_unstable_offset();
                }

                if let Some(producer) = header.producer()
                    && let Some(base_sequence) = producer.base_sequence
                {
                    let offset_count = header.last_offset_delta() + 1;
                    let produced = ProducedBatch { base_sequence, offset_count, base_offset: header.base_offset() };
                    self.partition.sequencer().apply(&producer, produced, stamp.index, stamp.append_time_ms);
                }
                Ok(Outcome::Batch(header.base_offset()))
            }
            FrameType::LogStart => {
                let start = frame.view().log_start_offset().ok_or_else(|| foreign_entry(frame))?;
                self.partition.change_tier(|tier| tier.raise_log_start(start));
                self.raise_local_start(start).await?;
                Ok(Outcome::LogStart(self.partition.tier_state().log_start))
            }
            FrameType::Tier => {
                let payload = frame.payload().ok_or_else(|| foreign_entry(frame))?;
                let entry = TierEntry::decode(&payload).map_err(io::Error::other)?;
                if let TierEntry::LocalStart { offset } = entry {
                    self.raise_local_start(self.partition.tier_state().allowed_local_start(offset)).await?;
                }
                Ok(Outcome::Tier { is_applied: self.partition.change_tier(|tier| tier.apply(&entry)) })
            }
            FrameType::QueueChange => {
                let payload = frame.payload().ok_or_else(|| foreign_entry(frame))?;
                // Fail if the change cannot be decoded, for example because a later release wrote it. Skipping the
                // change would make replicas diverge.
                let change = QueueChange::decode(&payload).map_err(io::Error::other)?;
                let is_applied = self.partition.queues().apply(&change, stamp.index);
                Ok(if is_applied { Outcome::QueueChanged } else { Outcome::None })
            }
            FrameType::Transaction => {
                let payload = frame.payload().ok_or_else(|| foreign_entry(frame))?;
                let entry = LedgerEntry::decode(&payload).map_err(io::Error::other)?;
                Ok(Outcome::Transaction(self.apply_to_ledger(&entry, stamp.append_time_ms)))
            }
            FrameType::NoOp | FrameType::Membership | FrameType::CoordinatorCommand => Err(foreign_entry(frame)),
        }
    }

    async fn raise_local_start(&mut self, offset: Offset) -> io::Result<()> {
        let start = self.log_start_offset.max(offset);
        self.log_start_offset = start;
        self.log.write_with_retries(Arc::new(move |writer| writer.advance_start(start, RaftIndex::ZERO))).await?;
        self.partition.drop_ranges(|ranges| ranges.drop_deleted(start));
        Ok(())
    }

    fn apply_to_ledger(&mut self, entry: &LedgerEntry, time_ms: i64) -> Result<(), TransactionError> {
        let mut ledger = self.partition.ledger();
        let producer_id = match entry {
            LedgerEntry::Begin(begin) => ledger.begin(begin, self.next_offset, time_ms).map(|()| begin.producer.id)?,
            LedgerEntry::End(end) => {
                ledger.end_joining_aborts(*end, self.next_offset, time_ms);
                end.producer_id
            }
        };

        self.first_unstable_offset = ledger.first_unstable_offset();
        self.partition.sequencer().set_in_transaction(producer_id, ledger.open(producer_id).is_some());
        Ok(())
    }

    /// Applies an entry without records. Only a [`Trim`] has an effect.
    pub(crate) fn apply_no_op(&self, frame: &Frame) -> Outcome {
        if let Some(trim) = frame.payload().and_then(|payload| Trim::decode(&payload)) {
            self.partition.sequencer().trim(trim, frame.stamp().append_time_ms);
        }
        Outcome::Empty(self.next_offset)
    }

    /// Makes the applied records visible to consumers. The high watermark rises first, so that the last stable offset
    /// never exceeds it.
    pub(crate) fn publish(&mut self) {
        raise_high_watermark(&self.partition.high_watermark, self.next_offset);
        raise_high_watermark(&self.partition.last_stable_offset, self.last_stable_offset());
    }

    /// Returns what [`DataMachine::publish`] would publish now.
    pub(crate) fn published_ends(&self) -> PublishedEnds {
        let Partition { high_watermark, last_stable_offset, .. } = &*self.partition;
        [(self.next_offset, high_watermark.clone()), (self.last_stable_offset(), last_stable_offset.clone())]
    }

    fn last_stable_offset(&self) -> Offset {
        last_stable_offset(self.first_unstable_offset, self.log_start_offset, self.next_offset)
    }

    pub(crate) fn content(&self) -> StateContent {
        let ledger = self.partition.ledger().clone();
        let producers = self.partition.sequencer().committed().clone();
        StateContent::Data(DataContent {
            high_watermark: self.next_offset,
            log_start_offset: self.log_start_offset,
            producers,
            queues: self.partition.queues().clone(),
            ledger,
            tier: self.partition.tier_state(),
        })
    }

    pub(crate) fn install(&mut self, content: DataContent) {
        let DataContent { high_watermark, log_start_offset, producers, queues, mut ledger, tier } = content;
        self.partition.change_tier(|own| *own = Arc::unwrap_or_clone(tier));
        self.first_unstable_offset = ledger.first_unstable_offset();
        // Readers use the old log until it is replaced, and the leader may have dropped ranges that it needs.
        ledger.aborted.merge(&self.partition.ledger().aborted);
        *self.partition.ledger() = ledger;
        self.next_offset = high_watermark;
        self.log_start_offset = log_start_offset;
        *self.partition.sequencer() = Sequencer::new(producers);
        *self.partition.queues() = queues;
    }
}
