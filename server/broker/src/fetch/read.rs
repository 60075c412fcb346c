//! Reads the batches of a partition for a client of either protocol.

use bytes::Bytes;
use tidelog_log::ReadPlace;
use tidelog_proto::api::{IsolationLevel, v1};
use tidelog_proto::batch::{DecodeLimits, RecordBatch};
use tidelog_proto::filter::Filter;
use tidelog_proto::ids::Offset;
use tokio::time::Instant;

use super::locate;
use super::state::{Bounds, Found};
use crate::data_plane::DataPlane;
use crate::partitions::hosted::HostedPartition;

/// Reads batches from the log without copying them. With a filter, skips the batches in which no record matches.
pub fn read_batches(
    plane: &DataPlane,
    partition: &HostedPartition,
    (limit, max_bytes): (Offset, u64),
    place: &mut ReadPlace,
    isolation: IsolationLevel,
    filter: Option<&Filter>,
) -> Result<Found, Box<v1::Error>> {
    let (started_at, from) = (Instant::now(), place.offset());
    let found = partition.read_isolated(isolation, place, limit, max_bytes);
    let bounds = Bounds::of(partition, isolation);
    let (found, has_aborted) =
        found.map_err(|error| locate::read_error(plane, partition, bounds.high_watermark, &error))?;
    let read_count = found.batches.len();
    // Compaction may have removed the last batches of the log, and then no batch takes the client to the end.
    let reached = found.batches.last().map_or(from.get(), |last| last.header().last_offset().get() + 1);
    let ends_in_gap = reached < found.next_offset.get() && found.next_offset >= limit;
    let limits = partition.decode_limits();
    let is_wanted = |batch: &RecordBatch| filter.is_none_or(|filter| has_match(batch, filter, limits));
    let mut records = 0;
    let wanted = found.batches.into_iter().filter(is_wanted);
    let wanted = wanted.inspect(|batch| records += u64::from(batch.header().record_count()));
    let batches: Vec<Bytes> = wanted.map(RecordBatch::into_bytes).collect();
    partition.traffic().fetched(records, batches.iter().map(Bytes::len).sum());
    plane.metrics.batches_filtered((read_count - batches.len()) as u64);
    plane.metrics.read_seconds.observe(started_at.elapsed().as_secs_f64());
    Ok(Found {
        is_filtered: has_aborted || ends_in_gap || batches.len() < read_count,
        batches,
        next_offset: found.next_offset,
        bounds,
    })
}

impl Bounds {
    pub(super) fn of(partition: &HostedPartition, isolation: IsolationLevel) -> Self {
        let log = partition.log();
        // In this order, the last stable offset is at most the high watermark.
        let last_stable_offset = *log.last_stable_offset().borrow();
        let high_watermark = *log.high_watermark().borrow();
        let readable_end = if isolation == IsolationLevel::ReadCommitted { last_stable_offset } else { high_watermark };
        Self { log_start_offset: log.reader().log_start_offset(), last_stable_offset, high_watermark, readable_end }
    }
}

/// Returns whether a batch has a matching record. An undecodable batch or an unreadable value counts as a match, so
/// that the client sees it.
fn has_match(batch: &RecordBatch, filter: &Filter, limits: DecodeLimits) -> bool {
    let Ok(mut records) = batch.records(limits) else { return true };
    records.any(|record| record.map_or(true, |record| filter.checked_matches(&record.view()) != Some(false)))
}
