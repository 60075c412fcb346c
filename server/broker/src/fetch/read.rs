//! Reads the batches of a partition for a client of either protocol.

use std::sync::Arc;

use bytes::Bytes;
use tidelog_log::ReadPlace;
use tidelog_proto::api::{IsolationLevel, v1};
use tidelog_proto::batch::{DecodeLimits, RecordBatch};
use tidelog_proto::filter::Filter;
use tidelog_proto::ids::Offset;
use tokio::time::Instant;

use super::locate;
use super::state::{Bounds, Found};
use crate::cold::{ColdChunk, ReadFailure};
use crate::data_plane::DataPlane;
use crate::partitions::hosted::HostedPartition;

/// A read for a client.
#[derive(Clone, Debug)]
pub struct BatchRead {
    /// The offset at which the read stops, exclusive.
    pub limit: Offset,
    pub max_bytes: u64,
    pub isolation: IsolationLevel,
    /// Skips the batches in which no record matches.
    pub filter: Option<Arc<Filter>>,
    /// How many chunks may be downloaded ahead, if the records are in the object store.
    pub chunks_ahead: usize,
}

impl BatchRead {
    /// Reads on the calling thread if the data is in memory and there is no filter, which would decompress batches.
    /// Otherwise, and after any error, returns `None`: the caller then uses [`BatchRead::run`], which reports errors.
    pub fn try_now(&self, plane: &DataPlane, partition: &HostedPartition, place: &mut ReadPlace) -> Option<Found> {
        if self.filter.is_some() || !partition.log().reader().has_in_memory(place, self.max_bytes) {
            return None;
        }
        read_batches(plane, partition, None, self, place).ok()
    }

    /// Reads on the blocking pool, after any download. Also returns where the next read starts.
    pub async fn run(
        self,
        plane: &Arc<DataPlane>,
        partition: &Arc<HostedPartition>,
        mut place: ReadPlace,
    ) -> Result<(Found, ReadPlace), Box<v1::Error>> {
        let own_plane = Arc::clone(plane);
        let own_partition = Arc::clone(partition);
        let found = partition.read_ahead_in(&plane.blocking, self.chunks_ahead, move |chunk| {
            let found = read_batches(&own_plane, &own_partition, chunk, &self, &mut place)?;
            if let Some(chunk) = chunk {
                chunk.note_progress(found.next_offset);
            }
            Ok((found, place.clone()))
        });
        found.await.map_err(|error| {
            let high_watermark = *partition.log().high_watermark().borrow();
            locate::read_error(plane, partition, high_watermark, &error)
        })
    }
}

fn read_batches(
    plane: &DataPlane,
    partition: &HostedPartition,
    chunk: Option<&ColdChunk>,
    read: &BatchRead,
    place: &mut ReadPlace,
) -> Result<Found, ReadFailure> {
    let BatchRead { limit, max_bytes, isolation, .. } = *read;
    let filter = read.filter.as_deref();
    let started_at = Instant::now();
    let from = place.offset();
    let (found, has_aborted) = partition.read(chunk, isolation, place, limit, max_bytes)?;
    let bounds = Bounds::of(partition, isolation);

    let read_count = found.batches.len();
    // Compaction may have removed the last batches of the log. No batch then moves the client to the end, so the
    // response must carry the next offset.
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
        // Read the last stable offset first. Both only rise, so it then cannot exceed the high watermark.
        let last_stable_offset = *log.last_stable_offset().borrow();
        let high_watermark = *log.high_watermark().borrow();
        let readable_end = if isolation == IsolationLevel::ReadCommitted { last_stable_offset } else { high_watermark };
        Self { log_start_offset: log.log_start_offset(), last_stable_offset, high_watermark, readable_end }
    }
}

/// Returns whether a batch has a matching record. An undecodable batch or an unreadable value counts as a match, so
/// that the client sees it.
fn has_match(batch: &RecordBatch, filter: &Filter, limits: DecodeLimits) -> bool {
    let Ok(mut records) = batch.records(limits) else { return true };
    records.any(|record| record.map_or(true, |record| filter.checked_matches(&record.view()) != Some(false)))
}
