//! Decides which batches may use a disk's reserve: those that a queue must write before its records can be deleted.
//!
//! A dead letter is recognized by a header, which any producer can set. So each use of the reserve has a bound.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_log::LogIdentity;
use tidelog_proto::api::TopicSelector;
use tidelog_proto::batch::{Compression, DecodeLimits, RecordBatch};
use tidelog_proto::ids::{Offset, PartitionId, TopicName};
use tidelog_proto::queue::DLQ_SOURCE;
use tidelog_proto::security::AMQP_TOPIC;
use tokio::time::Instant;

use super::admission::Refusal;
use crate::data_plane::{DataPlane, DiskShortage};
use crate::partitions::hosted::HostedPartition;

/// The header of a message that has passed a dead-letter exchange.
const AMQP_DEATHS: &str = "amqp-deaths";

/// After this time, the measured free space includes a write.
const MEASURED_WITHIN: Duration = Duration::from_secs(3);

/// A leader does not know the free space of full followers. It sends them this fraction of the reserve for each stage.
const FOLLOWER_SHARE: u64 = 16;

/// A step on the way of a dead letter. Copies leave room for forwarding, without which they are never deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    /// Into the dead-letter topic.
    Copy,
    /// From there into a queue of the dead-letter exchange.
    Forward,
}

/// What dead letters have taken of the reserves.
#[derive(Default)]
struct Reserve {
    /// The bytes that the last measurement of this broker's disk may lack.
    unmeasured_bytes: u64,
    last_write: Option<Instant>,
    loans: HashMap<(LogIdentity, Stage), Loan>,
}

/// The dead letters that a partition has sent to full followers.
#[derive(Default)]
struct Loan {
    partition: Weak<HostedPartition>,
    bytes: u64,
    /// The log end offset before the latest of them.
    offset: Offset,
}

/// Refuses a batch for which this broker, or a majority of the replicas, has no room.
pub(super) fn check_space(
    plane: &DataPlane,
    partition: &Arc<HostedPartition>,
    batch: &RecordBatch,
) -> Result<(), Refusal> {
    let log = partition.log();
    let shortage = plane.disk_shortage();
    let full_voters = log.full_voters_needed();
    let needs_loan = full_voters.is_some();
    let refusal = shortage.map(Refusal::DiskFull).or(full_voters.map(Refusal::FollowersFull));
    let Some(refusal) = refusal.filter(|_| !is_topology(plane, partition)) else { return Ok(()) };
    let Some(stage) = stage_of(batch, partition.decode_limits()) else { return Err(refusal) };
    let bytes = batch.bytes().len() as u64;
    let mut reserve = plane.extensions.get_or_init(Mutex::<Reserve>::default).lock();
    let may_borrow = !needs_loan || reserve.lent_bytes(stage) < plane.config.disk_reserve_bytes / FOLLOWER_SHARE;
    if !may_borrow || shortage.is_some_and(|shortage| !reserve.take(shortage, stage, bytes, Instant::now())) {
        return Err(refusal);
    }
    if needs_loan {
        let loan = reserve.loans.entry((log.identity(), stage)).or_default();
        loan.partition = Arc::downgrade(partition);
        loan.bytes += bytes;
        loan.offset = log.reader().log_end_offset();
    }
    Ok(())
}

/// Stops counting the dead letters that are deleted, or whose followers have room again.
pub(crate) fn end_loans(plane: &DataPlane) {
    let Some(reserve) = plane.extensions.get::<Mutex<Reserve>>() else { return };
    reserve.lock().loans.retain(|_, loan| {
        let Some(partition) = loan.partition.upgrade().filter(|it| !it.is_removed()) else { return false };
        partition.log().full_voters_needed().is_some() && partition.log().reader().log_start_offset() <= loan.offset
    });
}

impl Reserve {
    /// Takes room on this broker's disk. Returns `false` if too little would be left.
    fn take(&mut self, shortage: DiskShortage, stage: Stage, bytes: u64, now: Instant) -> bool {
        if self.last_write.is_some_and(|last| last + MEASURED_WITHIN <= now) {
            self.unmeasured_bytes = 0;
        }
        let kept_bytes = match stage {
            Stage::Copy => shortage.reserve_bytes / 2,
            Stage::Forward => shortage.reserve_bytes / 4,
        };
        let has_room = self.unmeasured_bytes + bytes <= shortage.free_bytes.saturating_sub(kept_bytes);
        if has_room {
            self.unmeasured_bytes += bytes;
            self.last_write = Some(now);
        }
        has_room
    }

    fn lent_bytes(&self, stage: Stage) -> u64 {
        self.loans.iter().filter(|((_, of), _)| *of == stage).map(|(_, loan)| loan.bytes).sum()
    }
}

/// Checks whether a batch starts with a copy for a dead-letter topic.
pub(super) fn is_dead_letter(batch: &RecordBatch, limits: DecodeLimits) -> bool {
    stage_of(batch, limits) == Some(Stage::Copy)
}

/// Returns the stage of a batch that starts with a dead letter. Brokers do not compress those.
fn stage_of(batch: &RecordBatch, limits: DecodeLimits) -> Option<Stage> {
    if batch.header().compression() != Compression::None {
        return None;
    }
    let records = batch.records(limits).ok()?;
    let first = records.views().next()?.ok()?;
    let has = |key: &str| first.headers.clone().any(|header| header.key == key);
    if has(DLQ_SOURCE) { Some(Stage::Copy) } else { has(AMQP_DEATHS).then_some(Stage::Forward) }
}

/// AMQP clients write their topology to consume and to delete a queue, which is the way out of a full disk.
fn is_topology(plane: &DataPlane, partition: &HostedPartition) -> bool {
    let Ok(topic) = TopicName::new(AMQP_TOPIC).map(TopicSelector::Name) else { return false };
    plane.table.load().partition(&topic, PartitionId::new(0)).is_ok_and(|it| std::ptr::eq(&**it, partition))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_leave_half_of_the_reserve_and_forwarding_a_quarter() {
        let mut reserve = Reserve::default();
        let start = Instant::now();
        for (second, free_bytes, stage, bytes, is_taken) in [
            (0, 900, Stage::Copy, 400, true),
            (0, 900, Stage::Copy, 1, false),
            (0, 900, Stage::Forward, 250, true),
            (2, 900, Stage::Forward, 1, false),
            (3, 250, Stage::Forward, 1, false),
            (4, 900, Stage::Copy, 400, true),
        ] {
            let shortage = DiskShortage { free_bytes, reserve_bytes: 1000 };
            let now = start + Duration::from_secs(second);
            assert_eq!(reserve.take(shortage, stage, bytes, now), is_taken, "{stage:?} of {bytes} at {second}");
        }
    }
}
