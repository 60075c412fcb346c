//! Reads a partition, wherever its records are.
//!
//! A read is synchronous. It needs a chunk from the object store if its records are no longer on the local disk, or are
//! damaged there and were uploaded. Without that chunk it fails with [`ReadFailure::NotLoaded`].
//! [`HostedPartition::read_in`] then downloads the chunk, and reads again.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidelog_log::{ReadBatches, ReadError, ReadPlace, TimestampOffset};
use tidelog_proto::api::IsolationLevel;
use tidelog_proto::frame::Frame;
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_raft::tier::Span;
use tokio::task::JoinSet;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep};

use super::HostedPartition;
use crate::blocking_pool::BlockingPool;
use crate::cold::{ColdChunk, ColdError, Objects, Presence, ReadFailure};

/// A fetch reports a failed download only after this delay, because clients retry at once and would spin.
const FAILURE_DELAY: Duration = Duration::from_millis(250);

/// Lost records never come back, so their alert ends once no reader has met them for this long.
const LOSS_REPORTED: Duration = Duration::from_secs(5 * 60);

/// How many chunks a reader without a share of the cache may read ahead, such as a queue.
const CHUNKS_AHEAD_MAX: usize = 24;

/// Records that a reader could not get from a working store.
#[derive(Debug)]
pub(super) struct Damage {
    offsets: Range<Offset>,
    error: ColdError,
    met_at: Instant,
}

impl HostedPartition {
    /// Returns the first offset on this broker's disk.
    pub fn local_start_offset(&self) -> Offset {
        self.log.reader().log_start_offset()
    }

    /// Reads batches from `place` up to `limit` (exclusive), and never beyond the end of the isolation level. Also
    /// returns whether it has skipped aborted batches. May wait for the disk.
    pub(crate) fn read(
        &self,
        chunk: Option<&ColdChunk>,
        isolation: IsolationLevel,
        place: &mut ReadPlace,
        limit: Offset,
        max_bytes: u64,
    ) -> Result<(ReadBatches, bool), ReadFailure> {
        let from = place.offset();
        let local = match isolation {
            IsolationLevel::ReadCommitted => self.log.read_committed(place, limit, max_bytes),
            IsolationLevel::ReadUncommitted => {
                let readable_end = limit.min(*self.log.high_watermark().borrow());
                self.log.reader().read_on(place, readable_end, max_bytes).map(|read| (read, false))
            }
        };

        let Range { start: offset, end } = match local {
            Err(ReadError::OffsetOutOfRange { offset, log_start_offset: local_start, log_end_offset }) => {
                let log_start_offset = self.log.log_start_offset();
                if !(log_start_offset..local_start).contains(&offset) {
                    return Err(ReadError::OffsetOutOfRange { offset, log_start_offset, log_end_offset }.into());
                }
                offset..local_start
            }
            // Use the uploaded copy of damaged records, unless the read already has a chunk for other offsets. Asking
            // for a second chunk could make `read_in` alternate between the two forever.
            Err(ReadError::Damaged(_))
                if self.is_uploaded(from) && chunk.is_none_or(|it| it.offsets().contains(&from)) =>
            {
                from..from.next()
            }
            local => return Ok(local?),
        };

        let chunk = chunk.filter(|chunk| chunk.offsets().contains(&offset));
        let chunk = chunk.ok_or(ReadFailure::NotLoaded(offset..limit.min(end)))?;
        let (found, has_skipped) = chunk.read(isolation, offset..limit, max_bytes)?;
        *place = ReadPlace::at(found.next_offset);
        Ok((found, has_skipped))
    }

    /// Runs `read` on the pool. If it lacks a chunk, downloads that chunk and runs `read` again. `read` must be able to
    /// succeed with a single chunk.
    pub(crate) async fn read_in<T: Send + 'static>(
        self: &Arc<Self>,
        pool: &BlockingPool,
        read: impl FnMut(Option<&ColdChunk>) -> Result<T, ReadFailure> + Send + 'static,
    ) -> Result<T, ReadFailure> {
        self.read_ahead_in(pool, CHUNKS_AHEAD_MAX, read).await
    }

    /// Like [`HostedPartition::read_in`], with a limit for the chunks that are downloaded ahead of the read.
    pub(crate) async fn read_ahead_in<T: Send + 'static>(
        self: &Arc<Self>,
        pool: &BlockingPool,
        chunks_ahead_max: usize,
        mut read: impl FnMut(Option<&ColdChunk>) -> Result<T, ReadFailure> + Send + 'static,
    ) -> Result<T, ReadFailure> {
        let (mut outcome, mut read) = pool.run(move || (read(None), read)).await.ok_or(ColdError::Stopped)?;
        if !matches!(outcome, Err(ReadFailure::NotLoaded(_))) {
            return outcome;
        }

        let partition = Arc::clone(self);
        let pool = pool.clone();
        in_task(async move {
            while let Err(ReadFailure::NotLoaded(offsets)) = outcome {
                let chunk = partition.load(offsets, chunks_ahead_max).await?;
                (outcome, read) = pool.run(move || (read(chunk.as_ref()), read)).await.ok_or(ColdError::Stopped)?;
            }
            outcome
        })
        .await
    }

    /// Checks whether `offset` is only in the object store, or deleted.
    pub fn is_cold(&self, offset: Offset) -> bool {
        offset < self.local_start_offset()
    }

    /// Returns what the cache has of the chunk for an `offset` that is cold. Starts no download.
    pub fn presence(&self, offset: Offset) -> Presence {
        let objects = self.objects().filter(|objects| objects.state.log_start <= offset);
        objects.map_or(Presence::Failed, |objects| objects.presence(offset))
    }

    /// Starts the download that a read at `offset` would wait for, if there is one, so that a fetch can serve its other
    /// partitions meanwhile. The future ends with the download; the read then reports any failure.
    pub fn prefetch(&self, offset: Offset) -> Option<BoxFuture<'static, ()>> {
        let objects = self.objects().filter(|it| (it.state.log_start..self.local_start_offset()).contains(&offset))?;
        if unconstrained(objects.load_offset(offset)).now_or_never().is_some_and(|loaded| loaded.is_ok()) {
            return None;
        }

        let damage = Arc::clone(&self.damage);
        let download = in_task(async move {
            if let Some(error) = objects.reader.bucket.unless_silent(objects.load_offset(offset)).await.err() {
                note_damage(&damage, &error);
                sleep(FAILURE_DELAY).await;
            }
            Ok(())
        });
        Some(download.map(drop).boxed())
    }

    /// Checks whether the download for `offset` has just failed.
    pub fn has_failed_download(&self, offset: Offset) -> bool {
        self.objects()
            .is_some_and(|objects| matches!(unconstrained(objects.load_offset(offset)).now_or_never(), Some(Err(_))))
    }

    /// Returns the entry at `index`; `None` if it is deleted.
    pub(crate) async fn entry(&self, pool: &BlockingPool, index: RaftIndex) -> Result<Option<Frame>, ReadFailure> {
        let reader = self.log.reader().clone();
        match pool.run(move || reader.read_entries(index, index.next(), 1)).await.ok_or(ColdError::Stopped)? {
            Err(ReadError::IndexOutOfRange { .. }) => {}
            local => return Ok(local?.into_iter().next()),
        }

        let Some(objects) = self.objects() else { return Ok(None) };
        let damage = Arc::clone(&self.damage);
        in_task(async move {
            let chunk = objects.load(|span| (span.start.index..span.end.index).contains(&index)).await;
            if matches!(chunk, Err(ColdError::Lost { .. })) {
                return Ok(None);
            }
            Ok(chunk.inspect_err(|error| note_damage(&damage, error))?.and_then(|chunk| chunk.entry(index)))
        })
        .await
    }

    /// Finds the first record below `limit` whose timestamp is `timestamp` or later.
    pub(crate) async fn offset_for_timestamp(
        &self,
        pool: &BlockingPool,
        timestamp: i64,
        limit: Offset,
    ) -> Result<Option<TimestampOffset>, ReadFailure> {
        let reader = self.log.reader().clone();
        let limits = self.decode_limits();
        // The disk is searched first, so that records which leave it meanwhile are found in their objects.
        let search = move || reader.offset_for_timestamp(timestamp, limit, limits);
        let local = pool.run(search).await.ok_or(ColdError::Stopped)??;

        let local_start = self.local_start_offset();
        let Some(objects) = self.objects() else { return Ok(local) };
        let pool = pool.clone();
        let found = in_task(async move {
            let mut from = objects.state.log_start;
            let may_have = |span: &Span, from: Offset| {
                from.max(span.start.offset) < span.end.offset.min(local_start) && span.max_timestamp >= Some(timestamp)
            };
            while let Some(chunk) =
                objects.reader.bucket.unless_silent(objects.load(|span| may_have(span, from))).await?
            {
                let offsets = from..limit;
                from = chunk.offsets().end;
                let search = move || chunk.first_record_since(timestamp, offsets, limits);
                if let Some(found) = pool.run(search).await.ok_or(ColdError::Stopped)?? {
                    return Ok(Some(found));
                }
            }
            let offset = objects.state.covered_end();
            if offset < local_start { Err(ColdError::Unlisted { offset }.into()) } else { Ok(local) }
        })
        .await;

        if let Err(ReadFailure::Cold(error)) = &found {
            note_damage(&self.damage, error);
        }
        found
    }

    /// Returns the damage that a reader has met in the objects, unless its records are deleted.
    pub(crate) fn damage(&self) -> Option<(Range<Offset>, ColdError)> {
        let damage = self.damage.lock();
        let Damage { offsets, error, met_at } = damage.as_deref()?;
        let is_passed = matches!(error, ColdError::Lost { .. }) && met_at.elapsed() >= LOSS_REPORTED;
        (!is_passed && offsets.end > self.log.log_start_offset()).then(|| (offsets.clone(), error.clone()))
    }

    /// Forgets the damage if its object is back.
    pub(crate) async fn recheck_damage(&self) {
        let Some((offsets, ColdError::Unreadable { .. })) = self.damage() else { return };
        let offset = offsets.start.max(self.log.log_start_offset());
        if self.load(offset..offset, 0).await.is_ok() {
            *self.damage.lock() = None;
        }
    }

    /// Loads the chunk of the first of `offsets`; `None` if retention has just deleted it.
    async fn load(&self, offsets: Range<Offset>, chunks_ahead_max: usize) -> Result<Option<ColdChunk>, ColdError> {
        let objects = self.objects().ok_or(ColdError::Unlisted { offset: offsets.start })?;
        let loaded = objects.reader.bucket.unless_silent(objects.load_offset(offsets.start)).await;
        if offsets.start < self.log.log_start_offset() {
            return Ok(None);
        }
        let chunk = loaded.inspect_err(|error| note_damage(&self.damage, error))?;
        if offsets.start == chunk.offsets().start && chunk.offsets().end < offsets.end {
            objects.read_ahead(&chunk, offsets.end, chunks_ahead_max);
        }
        Ok(Some(chunk))
    }

    fn is_uploaded(&self, offset: Offset) -> bool {
        self.objects().is_some_and(|it| (self.log.log_start_offset()..it.state.uploaded.offset).contains(&offset))
    }

    fn objects(&self) -> Option<Objects> {
        let state = self.log.tier().filter(|state| !state.is_copy)?;
        Some(Objects { reader: self.cold.clone()?, partition: self.log.identity().partition, state })
    }
}

fn note_damage(damage: &parking_lot::Mutex<Option<Box<Damage>>>, error: &ColdError) {
    if let ColdError::Unreadable { offsets, .. } | ColdError::Lost { offsets } = error {
        *damage.lock() =
            Some(Box::new(Damage { offsets: offsets.clone(), error: error.clone(), met_at: Instant::now() }));
    }
}

/// Starts `work` in a task that ends when the returned future is dropped. A stream is not polled while its client
/// stalls. Without a task of its own, the download would hold memory of the cache and a turn to download for all that
/// time.
fn in_task<T: Send + 'static>(
    work: impl Future<Output = Result<T, ReadFailure>> + Send + 'static,
) -> BoxFuture<'static, Result<T, ReadFailure>> {
    let mut task = JoinSet::new();
    task.spawn(work);
    async move { task.join_next().await.and_then(Result::ok).ok_or(ColdError::Stopped)? }.boxed()
}
