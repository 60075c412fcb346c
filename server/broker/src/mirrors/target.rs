//! A mirrored partition that this broker leads.

use std::ops::Range;
use std::sync::Arc;

use tidelog_log::{LogIdentity, ReadBatches, ReadPlace};
use tidelog_proto::api::{IsolationLevel, v1};
use tidelog_proto::batch::RecordBatch;
use tidelog_proto::ids::{LeaderEpoch, Offset};
use tidelog_raft::metadata::TopicSettings;
use tidelog_raft::{Group, ProduceError, ReplicatedLog as _};

use super::first_resting;
use crate::cold::ReadFailure;
use crate::connections::in_flight::{BytesInFlight, InFlightBudget, batch_cost};
use crate::partitions::hosted::HostedPartition;
use crate::produce::admission::Refusal;
use crate::queues::retention::{first_held, first_held_against_compaction};
use crate::replicas::{Node, disks};

/// How much one read of the copy returns.
const READ_BYTES: u64 = 1024 * 1024;

/// A replica in one epoch of its leadership.
#[derive(Clone, Debug)]
pub struct Target {
    pub group: Arc<Group>,
    pub epoch: LeaderEpoch,
    hosted: Arc<HostedPartition>,
}

/// Batches that count against `in_flight_bytes_max` until they are committed or dropped.
#[derive(Debug)]
pub struct Reserved {
    batches: Vec<RecordBatch>,
    bytes: BytesInFlight,
}

/// The records that were already copied cannot be read from the disk or the object store.
#[derive(Debug, thiserror::Error)]
#[error("the copy cannot be read: {0}")]
pub struct UnreadableCopy(ReadFailure);

impl Reserved {
    /// Waits until the budget has room for the batches.
    pub async fn new(batches: Vec<RecordBatch>, budget: &InFlightBudget) -> Self {
        let cost = batches.iter().map(|batch| batch_cost(batch.bytes().len())).fold(0, u32::saturating_add);
        Self { batches, bytes: budget.acquire(cost).await }
    }
}

impl PartialEq for Target {
    fn eq(&self, other: &Self) -> bool {
        self.epoch == other.epoch && Arc::ptr_eq(&self.group, &other.group)
    }
}

impl Target {
    /// Returns a partition if this broker leads it.
    pub fn find(node: &Node, log: LogIdentity) -> Option<Self> {
        let open = node.partitions().get(&log).cloned()?;
        let leadership = *open.group.leadership().borrow();
        let target = Self { group: Arc::clone(&open.group), epoch: leadership.epoch, hosted: Arc::clone(&open.hosted) };
        leadership.is_serving.then_some(target)
    }

    /// Returns the committed offsets.
    pub fn offsets(&self) -> Range<Offset> {
        self.group.log_start_offset()..*self.group.high_watermark().borrow()
    }

    pub fn settings(&self) -> Arc<TopicSettings> {
        self.hosted.settings()
    }

    /// Checks that this broker and a majority of the replicas have their disk reserve.
    pub fn check_space(&self, node: &Node) -> Result<(), v1::Error> {
        let own = node.plane.disk_shortage().map(Refusal::DiskFull);
        let refusal = own.or_else(|| self.group.full_voters_needed().map(Refusal::FollowersFull));
        refusal.map_or(Ok(()), |refusal| Err(refusal.to_error(&node.plane, &self.hosted, None)))
    }

    /// Appends batches at their own offsets, and waits until they are committed.
    pub async fn append(&self, reserved: Reserved) -> Result<(), ProduceError> {
        let Reserved { batches, bytes: _held } = reserved;
        let records = batches.iter().map(|batch| batch.header().record_count()).fold(0, u32::saturating_add);
        let bytes = batches.iter().map(|batch| batch.bytes().len()).sum();
        let mut appends = Vec::with_capacity(batches.len());
        for batch in batches {
            appends.push(self.group.copy(batch, self.epoch).await?);
        }
        for append in appends {
            append.await?;
        }
        self.hosted.traffic().produced(records, bytes);
        Ok(())
    }

    /// Returns the log start offset that follows from the source's, if that is a change. Queues hold their records.
    pub fn next_start(&self, node: &Node, source_start: Offset) -> Option<Offset> {
        let Range { start, end } = self.offsets();
        let wanted = Some(source_start.min(end)).filter(|wanted| *wanted > start)?;
        let resting = first_resting(&node.metadata.state().borrow(), self.group.identity());
        // As in retention, only a queue with `on_disk_low=hold` keeps a disk full.
        let is_full = disks::is_full_for_majority(node, self.group.identity());
        let running =
            if is_full { first_held_against_compaction(node, &self.group) } else { first_held(node, &self.group) };
        let held = resting.into_iter().chain(running);
        Some(held.fold(wanted, Offset::min)).filter(|allowed| *allowed > start)
    }

    /// Reads the first batches of `offsets`, from the disk or the object store.
    pub async fn read(&self, node: &Node, offsets: Range<Offset>) -> Result<ReadBatches, UnreadableCopy> {
        let hosted = Arc::clone(&self.hosted);
        let found = self.hosted.read_in(&node.plane.blocking, move |chunk| {
            let mut place = ReadPlace::at(offsets.start);
            hosted.read(chunk, IsolationLevel::ReadUncommitted, &mut place, offsets.end, READ_BYTES)
        });
        found.await.map(|(found, _)| found).map_err(UnreadableCopy)
    }

    /// Returns when the last offset was copied, if its batch is on the disk.
    pub async fn last_copy_ms(&self, node: &Node) -> Option<i64> {
        let reader = self.group.reader().clone();
        let end = self.offsets().end;
        let last = Offset::new(end.get().checked_sub(1)?);
        node.plane.blocking.run(move || reader.append_time_ms(last, end)).await?.ok()?
    }
}
