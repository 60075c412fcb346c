//! Appends the batch of an idempotent write, unless the partition has it.
//!
//! The log is the only stored state: each such batch carries its ID. Before its first idempotent write, a leader loads
//! the recent IDs from the log. It serves only after it has applied all batches of earlier leaders, so it misses none.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Shared;
use tidelog_log::{ReadError, ReadPlace};
use tidelog_proto::api::{IsolationLevel, v1};
use tidelog_proto::batch::RecordBatch;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{LeaderEpoch, Offset};
use tidelog_raft::tasks::{TaskKind, spawn};
use tidelog_raft::{AppendedBatch, Pending, ProduceError, WholeLog};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::clock::after;
use crate::cold::{ColdChunk, ReadFailure};
use crate::data_plane::DataPlane;
use crate::fetch::locate::{log_error, read_error};
use crate::partitions::hosted::HostedPartition;
use crate::partitions::write_ids::{InFlight, WINDOW, WriteId, WriteIds};

/// A leader loads the IDs from only the newest segments that add up to this size, so that loading ends in bounded time.
const LOADED_BYTES: u64 = 1024 * 1024 * 1024;

/// How many bytes a leader reads in one step while it loads IDs.
const STEP_BYTES: u64 = 8 * 1024 * 1024;

/// How often a partition forgets the IDs of old writes.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// The result of one step of loading.
struct Loaded {
    /// Each ID with the base offset of its batch.
    writes: Vec<(WriteId, Offset)>,
    /// The offsets that are still to be loaded.
    rest: Range<Offset>,
}

/// Appends a valid batch, or returns the outcome of an earlier one with its ID. Cancel safe.
///
/// # Errors
/// `DUPLICATE_SEQUENCE` if the name of the ID was used for other records.
pub(super) async fn append(
    plane: &DataPlane,
    partition: &Arc<HostedPartition>,
    id: WriteId,
    batch: RecordBatch,
) -> Result<Pending, Box<v1::Error>> {
    let mut slot = partition.write_ids.lock().await;
    let ids = current_ids(plane, partition, &mut slot).await?;
    if let Some(first) = first_outcome(ids, id)? {
        return Ok(first);
    }
    let pending = partition.log().append(batch).await.map_err(|error| log_error(plane, partition, &error))?;
    let outcome = pending.shared();
    ids.in_flight.insert(id.name, InFlight { content: id.content, outcome: outcome.clone() });
    let settled = settle(Arc::downgrade(partition), ids.epoch, id, outcome);
    let (answer, answered) = oneshot::channel();
    spawn(TaskKind::Detached, "idempotent write", async move { drop(answer.send(settled.await)) });
    Ok(answered.into())
}

/// Like [`append`], but returns `None` instead of appending.
pub(super) async fn find(
    plane: &DataPlane,
    partition: &Arc<HostedPartition>,
    id: WriteId,
) -> Result<Option<Pending>, Box<v1::Error>> {
    let mut slot = partition.write_ids.lock().await;
    first_outcome(current_ids(plane, partition, &mut slot).await?, id)
}

/// Returns the outcome of the earlier batch with this ID, if there is one.
fn first_outcome(ids: &WriteIds, id: WriteId) -> Result<Option<Pending>, Box<v1::Error>> {
    let (answer, answered) = oneshot::channel();
    if let Some(stored) = ids.find(id.name) {
        check_content(id, stored.content)?;
        drop(answer.send(Ok(AppendedBatch { base_offset: stored.base_offset, is_duplicate: true })));
    } else if let Some(first) = ids.in_flight.get(&id.name) {
        check_content(id, first.content)?;
        let outcome = first.outcome.clone();
        spawn(TaskKind::Detached, "repeated write", async move {
            drop(answer.send(outcome.await.map(|first| AppendedBatch { is_duplicate: true, ..first })));
        });
    } else {
        return Ok(None);
    }
    Ok(Some(answered.into()))
}

fn check_content(id: WriteId, first: u64) -> Result<(), Box<v1::Error>> {
    if id.content == first {
        return Ok(());
    }
    Err(Box::new(v1::Error::new(ErrorCode::DuplicateSequence, "the idempotency key was used for other records")))
}

/// Returns the IDs, once they are complete for the current epoch. If this is cancelled, the next call continues.
async fn current_ids<'a>(
    plane: &DataPlane,
    partition: &Arc<HostedPartition>,
    slot: &'a mut Option<Box<WriteIds>>,
) -> Result<&'a mut WriteIds, Box<v1::Error>> {
    let empty = |epoch| WriteIds::new(epoch, plane.write_id_total.clone());
    let ids = slot.get_or_insert_with(|| {
        spawn(TaskKind::Detached, "expire idempotency keys", expire(Arc::downgrade(partition)));
        Box::new(empty(partition.log().leadership().borrow().epoch))
    });
    loop {
        let leadership = *partition.log().leadership().borrow();
        if !leadership.is_serving {
            return Err(log_error(plane, partition, &ProduceError::NotLeader(leadership)));
        }
        if ids.epoch != leadership.epoch {
            **ids = empty(leadership.epoch);
        }
        if ids.unloaded.as_ref().is_some_and(Range::is_empty) {
            return Ok(ids);
        }

        let hosted = Arc::clone(partition);
        let end = *partition.log().high_watermark().borrow();
        let now_ms = plane.now_ms();
        let unloaded = ids.unloaded.clone();
        let step = move |chunk: Option<&ColdChunk>| match unloaded.clone() {
            Some(offsets) => load(&hosted, chunk, offsets),
            None => Ok(Loaded { writes: Vec::new(), rest: window_start(&hosted.log().whole_log(), end, now_ms)?..end }),
        };
        let loaded = partition.read_in(&plane.blocking, step).await;
        // After an error, the next call starts over. By then, a damaged batch may be too old to be loaded, and then no
        // longer stops the writes.
        ids.unloaded = None;
        let loaded = loaded.map_err(|error| read_error(plane, partition, end, &error))?;

        for (id, base_offset) in loaded.writes {
            ids.remember(id, base_offset);
        }
        ids.unloaded = Some(loaded.rest);
    }
}

/// Returns the first offset whose writes a leader loads.
fn window_start(log: &WholeLog, end: Offset, now_ms: i64) -> Result<Offset, ReadError> {
    let reader = &log.local;
    let local_start = reader.log_start_offset();
    let mut low = local_start.get();
    let mut bytes = 0;
    for segment in reader.segments().iter().rev() {
        bytes += segment.log_bytes;
        if bytes >= LOADED_BYTES {
            low = low.max(segment.name.base_offset.get());
            break;
        }
    }

    // Search for the first record that was appended within the window.
    let mut high = end.get();
    while low < high {
        let middle = low.midpoint(high);
        if reader.append_time_ms(Offset::new(middle), end)?.is_some_and(|ms| after(ms, WINDOW) < now_ms) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }

    // If the window reaches beyond the local log, extend it by whole objects.
    let mut start = Offset::new(low);
    let objects = log.tier.iter().flat_map(|tier| tier.rows.iter().rev()).map(|row| row.span);
    for span in objects.filter(|span| span.start.offset < local_start) {
        if start > local_start || bytes >= LOADED_BYTES || after(span.last_append_ms, WINDOW) < now_ms {
            break;
        }
        bytes += span.bytes;
        start = span.start.offset;
    }
    Ok(start)
}

fn load(partition: &HostedPartition, chunk: Option<&ColdChunk>, offsets: Range<Offset>) -> Result<Loaded, ReadFailure> {
    let mut place = ReadPlace::at(offsets.start.max(partition.log().log_start_offset()));
    let (read, _) = partition.read(chunk, IsolationLevel::ReadUncommitted, &mut place, offsets.end, STEP_BYTES)?;
    let marked = read.batches.iter().filter(|batch| batch.header().has_write_mark());
    let writes = marked.filter_map(|batch| Some((WriteId::of(batch)?, batch.header().base_offset())));
    Ok(Loaded { writes: writes.collect(), rest: read.next_offset..offsets.end })
}

/// Waits for the outcome of a write, and records it.
async fn settle(
    partition: Weak<HostedPartition>,
    epoch: LeaderEpoch,
    id: WriteId,
    outcome: Shared<Pending>,
) -> Result<AppendedBatch, ProduceError> {
    let outcome = outcome.await;
    // A write that may be stored stays in flight, so its retries fail until the next leader has read the log.
    if outcome != Err(ProduceError::Stopped)
        && let Some(partition) = partition.upgrade()
        && let Some(ids) = partition.write_ids.lock().await.as_mut().filter(|ids| ids.epoch == epoch)
    {
        ids.in_flight.remove(&id.name);
        if let Ok(appended) = &outcome {
            ids.remember(id, appended.base_offset);
        }
    }
    outcome
}

/// Forgets old writes, until none is left or their epoch has ended.
async fn expire(partition: Weak<HostedPartition>) {
    loop {
        sleep(EXPIRY_INTERVAL).await;
        let Some(partition) = partition.upgrade() else { return };
        let mut slot = partition.write_ids.lock().await;
        let Some(ids) = slot.as_mut() else { return };
        ids.expire();
        if ids.is_empty() || ids.epoch != partition.log().leadership().borrow().epoch {
            *slot = None;
            return;
        }
    }
}
