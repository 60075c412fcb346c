//! Decides which batches may use a disk's reserve: those that a queue must write before its records can be deleted.
//!
//! A dead letter is recognized by a header, which any producer can set. So each use of the reserve has a bound.

use std::sync::Arc;

use tidelog_proto::api::TopicSelector;
use tidelog_proto::batch::{Compression, DecodeLimits, RecordBatch};
use tidelog_proto::ids::{PartitionId, TopicName};
use tidelog_proto::queue::DLQ_SOURCE;
use tidelog_proto::security::AMQP_TOPIC;
use tokio::time::Instant;

use super::admission::Refusal;
use crate::data_plane::DataPlane;
use crate::data_plane::disk_reserve::Stage;
use crate::partitions::hosted::HostedPartition;

/// The header of a message that has passed a dead-letter exchange.
const AMQP_DEATHS: &str = "amqp-deaths";

/// A leader does not know how much space a full follower has left. So for each stage, it sends full followers at most
/// `1 / FOLLOWER_SHARE` of the reserve.
const FOLLOWER_SHARE: u64 = 16;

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
    let mut reserve = plane.disk_reserve.lock();
    let may_borrow = !needs_loan || reserve.lent_bytes(stage) < plane.config.disk_reserve_bytes / FOLLOWER_SHARE;
    if !may_borrow || shortage.is_some_and(|shortage| !reserve.take(shortage, stage, bytes, Instant::now())) {
        return Err(refusal);
    }
    if needs_loan {
        reserve.lend(partition, stage, bytes);
    }
    Ok(())
}

/// Checks whether a batch starts with a copy for a dead-letter topic.
pub(super) fn is_dead_letter(batch: &RecordBatch, limits: DecodeLimits) -> bool {
    stage_of(batch, limits) == Some(Stage::Copy)
}

/// Returns the stage of a batch that starts with a dead letter; `None` for any other batch. Brokers do not compress
/// dead letters, so a compressed batch need not be read.
fn stage_of(batch: &RecordBatch, limits: DecodeLimits) -> Option<Stage> {
    if batch.header().compression() != Compression::None {
        return None;
    }
    let records = batch.records(limits).ok()?;
    let first = records.views().next()?.ok()?;
    let has = |key: &str| first.headers.clone().any(|header| header.key == key);
    if has(DLQ_SOURCE) { Some(Stage::Copy) } else { has(AMQP_DEATHS).then_some(Stage::Forward) }
}

/// Checks whether this partition holds the AMQP topology. It is writable even on a full disk: consuming and deleting a
/// queue both write to it, and they are how a client frees space.
fn is_topology(plane: &DataPlane, partition: &HostedPartition) -> bool {
    let Ok(topic) = TopicName::new(AMQP_TOPIC).map(TopicSelector::Name) else { return false };
    plane.table.load().partition(&topic, PartitionId::new(0)).is_ok_and(|it| std::ptr::eq(&**it, partition))
}
