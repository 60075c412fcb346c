//! Reading a log by offset, Raft index and time. Readers never wait for the writer.

mod error;
mod place;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tidelog_proto::batch::{DecodeLimits, RecordBatch};
use tidelog_proto::frame::Frame;
use tidelog_proto::ids::{Offset, RaftIndex};

pub use self::error::ReadError;
pub use self::place::ReadPlace;
use crate::continuity::FrameMeta;
use crate::damage::Damage;
use crate::identity::{LogIdentity, SegmentName};
use crate::index::header::SegmentSummary;
use crate::segment::committed_end::CommittedEnd;
use crate::segment::cursor::FrameCursor;
use crate::view::lookup::{cursor_at_index, cursor_at_offset, cursor_at_timestamp, position_of_index};
use crate::view::{DamageListener, LogView, PoisonListener, SharedLog};

/// Reads one partition's log. Clones share all state.
///
/// A read sees the log as it was when the read started. Bytes below the committed end are returned as slices of the
/// mapped segment, without a copy. They stay valid while they are held, regardless of retention, compaction and
/// truncation. All checksums of returned frames are verified.
#[derive(Clone, Debug)]
pub struct LogReader {
    pub(crate) shared: Arc<SharedLog>,
}

/// The result of [`LogReader::read`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadBatches {
    /// Whole batches in order. The first may start before the requested offset.
    pub batches: Vec<RecordBatch>,
    /// The offset for the next read.
    pub next_offset: Offset,
}

/// A record's offset and timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampOffset {
    /// Offset of the record.
    pub offset: Offset,
    /// The record's timestamp, in milliseconds since the epoch.
    pub timestamp: i64,
}

/// A segment, as used by retention and compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The segment's base offset and base index.
    pub name: SegmentName,
    /// The segment's totals; `None` for the active segment.
    pub summary: Option<SegmentSummary>,
    /// Length of the segment's header and frames.
    pub log_bytes: u64,
}

impl LogReader {
    pub(crate) fn new(shared: Arc<SharedLog>) -> Self {
        Self { shared }
    }

    /// Returns the partition of this log.
    #[must_use]
    pub fn identity(&self) -> LogIdentity {
        self.shared.context.identity
    }

    /// Returns the log start offset.
    #[must_use]
    pub fn log_start_offset(&self) -> Offset {
        self.shared.view.load().log_start_offset
    }

    /// Returns the log end offset: the offset of the next record. Records below it may not be durable yet.
    #[must_use]
    pub fn log_end_offset(&self) -> Offset {
        self.shared.view.load().end.offset
    }

    /// Returns the first index that Raft can read. Earlier entries may be deleted or compacted.
    #[must_use]
    pub fn raft_start(&self) -> RaftIndex {
        self.shared.view.load().raft_start
    }

    /// Returns the index of the next entry.
    #[must_use]
    pub fn end_index(&self) -> RaftIndex {
        self.shared.view.load().end.index
    }

    /// Returns the first index that may be uncommitted.
    #[must_use]
    pub fn committed_end(&self) -> RaftIndex {
        self.shared.committed().index
    }

    /// Lists the segments, oldest first. The last one is active.
    #[must_use]
    pub fn segments(&self) -> Vec<SegmentInfo> {
        let view = self.shared.view.load();
        let info = |(number, segment): (usize, &Arc<crate::segment::Segment>)| SegmentInfo {
            name: segment.name,
            summary: segment.summary,
            log_bytes: view.segment_bytes(number),
        };
        view.segments.iter().enumerate().map(info).collect()
    }

    /// Returns the base index of the first segment that starts after entry `index`, if any.
    #[must_use]
    pub fn segment_start_after(&self, index: RaftIndex) -> Option<RaftIndex> {
        let view = self.shared.view.load();
        let number = view.segments.partition_point(|segment| segment.base_index() <= index);
        view.segments.get(number).map(|segment| segment.base_index())
    }

    /// Registers `listen` to be called whenever a reader or [`Scrubber`](crate::Scrubber) of this log finds damage.
    /// `listen` runs on the reading thread and must not block. Only the first listener is kept.
    pub fn on_damage(&self, listen: impl Fn(&Damage) + Send + Sync + 'static) {
        self.shared.listener.get_or_init(|| DamageListener(Box::new(listen)));
    }

    /// Registers `listen` to be called with the cause when a failed write or sync poisons the log, even if no request
    /// waits for that write. `listen` runs on the writing thread and must not block. Only the first listener is kept.
    pub fn on_poison(&self, listen: impl Fn(String) + Send + Sync + 'static) {
        self.shared.poison_listener.get_or_init(|| PoisonListener(Box::new(listen)));
    }

    /// Reports damage to the listener of [`LogReader::on_damage`]. Use it for damage found outside of a reader, for
    /// example by a compaction.
    pub fn report_damage(&self, damage: &Damage) {
        self.shared.report(damage);
    }

    /// Marks every entry below `end` as committed, so that it is never truncated. The committed end never decreases,
    /// and is capped at the end of the log.
    ///
    /// # Errors
    /// The position of the entry could not be read.
    pub fn advance_committed(&self, end: RaftIndex) -> Result<(), ReadError> {
        let _guard = self.shared.truncation_lock.lock();
        let view = self.shared.view.load();
        let end = end.min(view.end.index);
        if end <= self.shared.committed().index {
            return Ok(());
        }

        let known = self.shared.frame_ends.lock().take(end);
        let committed = if end == view.end.index {
            let active = view.segments.len() - 1;
            CommittedEnd {
                index: end,
                segment_base_index: view.segments[active].base_index(),
                position_bytes: view.end.active_bytes,
            }
        } else {
            known.map_or_else(|| self.committed_end_before(&view, end), Ok)?
        };
        *self.shared.committed.lock() = committed;
        Ok(())
    }

    /// Reads whole batches, starting with the one that contains `from`, and skips internal entries. Stops before the
    /// first batch that starts at or after `limit`, for example the high watermark. Returns at most `max_bytes`, except
    /// that the first batch may be larger.
    ///
    /// # Errors
    /// [`ReadError::OffsetOutOfRange`] if `from` is below the log start or above the log end. Damage or an I/O error
    /// fails the read only if no batch was read before it.
    pub fn read(&self, from: Offset, limit: Offset, max_bytes: u64) -> Result<ReadBatches, ReadError> {
        self.read_on(&mut ReadPlace::at(from), limit, max_bytes)
    }

    /// Reads like [`LogReader::read`], starting at the position in `place`, and advances `place` past the returned
    /// batches, so that the next read needs no index lookup.
    ///
    /// # Errors
    /// See [`LogReader::read`]. `place` then keeps its offset.
    pub fn read_on(&self, place: &mut ReadPlace, limit: Offset, max_bytes: u64) -> Result<ReadBatches, ReadError> {
        match self.read_at(place, limit, max_bytes) {
            // The cached position may be at a damaged frame that has no records. A lookup by offset skips such a frame,
            // so try again without the position.
            Err(ReadError::Damaged(_)) if place.has_position() => {
                *place = ReadPlace::at(place.offset());
                self.read_at(place, limit, max_bytes)
            }
            read => read,
        }
    }

    /// Reads batches from `place`, across segments, and advances `place` if the read succeeds.
    fn read_at(&self, place: &mut ReadPlace, limit: Offset, max_bytes: u64) -> Result<ReadBatches, ReadError> {
        let from = place.offset();
        let (found, next) = self.with_view(|view, committed| {
            if from < view.log_start_offset || from > view.end.offset {
                return Err(ReadError::OffsetOutOfRange {
                    offset: from,
                    log_start_offset: view.log_start_offset,
                    log_end_offset: view.end.offset,
                });
            }

            let limit = limit.min(view.end.offset);
            let mut found = ReadBatches { batches: Vec::new(), next_offset: from };
            let mut next = ReadPlace::at(from);
            let mut read_bytes = 0;
            let mut read = || {
                for number in view.segment_of_offset(from)..view.segments.len() {
                    let is_full = !found.batches.is_empty() && read_bytes >= max_bytes;
                    if found.next_offset >= limit || is_full {
                        break;
                    }
                    let known = place.cursor(view, committed, number, found.next_offset);
                    let searched = || cursor_at_offset(view, committed, number, found.next_offset);
                    let Some(mut cursor) = known.map_or_else(searched, |cursor| Ok(Some(cursor)))? else { break };
                    cursor.step(max_bytes.saturating_sub(read_bytes));
                    let full = read_segment(&mut cursor, limit, max_bytes, &mut read_bytes, &mut found);
                    next = ReadPlace::of_cursor(&cursor, view, number);
                    if full? {
                        break;
                    }
                    found.next_offset = found.next_offset.max(view.segment_end_offset(number).min(limit));
                }
                Ok(())
            };

            match read() {
                Err(error) if found.batches.is_empty() => Err(error),
                // If an error follows intact batches, return those batches. The next read starts at the damage and
                // reports it.
                Ok(()) | Err(_) => Ok((found, next)),
            }
        })?;

        *place = if next.offset() == found.next_offset { next } else { ReadPlace::at(found.next_offset) };
        Ok(found)
    }

    /// Sets whether new entries are likely to be read, which is the default. If not, they leave the page cache soon
    /// after their sync.
    pub fn expect_reads(&self, expects_reads: bool) {
        self.shared.expects_reads.store(expects_reads, Ordering::Relaxed);
    }

    /// Returns whether reading `max_bytes` from `place` is known to need only data in memory, and so will not wait for
    /// the disk.
    #[must_use]
    pub fn has_in_memory(&self, place: &ReadPlace, max_bytes: u64) -> bool {
        let committed = self.shared.committed();
        place.is_in_memory(&self.shared.view.load(), committed, max_bytes)
    }

    /// Reads the entries from index `from` (inclusive) to `to` (exclusive), up to `max_bytes` of frames but at least
    /// one.
    ///
    /// # Errors
    /// [`ReadError::IndexOutOfRange`] if `from` is below [`LogReader::raft_start`] or `to` above the end. Damage or an
    /// I/O error fails the read only if no entry was read before it.
    pub fn read_entries(&self, from: RaftIndex, to: RaftIndex, max_bytes: u64) -> Result<Vec<Frame>, ReadError> {
        self.with_view(|view, committed| {
            if from < view.raft_start || to > view.end.index {
                return Err(ReadError::IndexOutOfRange {
                    from,
                    to,
                    raft_start: view.raft_start,
                    end_index: view.end.index,
                });
            }

            let mut frames = Vec::new();
            let mut read_bytes = 0;
            let mut read = || {
                for number in view.segment_of_index(from)..view.segments.len() {
                    let next = frames.last().map_or(from, |last: &Frame| last.stamp().index.next());
                    if next >= to {
                        break;
                    }
                    let Some(mut cursor) = cursor_at_index(view, committed, number, next)? else { break };
                    cursor.step(max_bytes.saturating_sub(read_bytes));
                    let full = read_segment_entries(&mut cursor, to, max_bytes, &mut read_bytes, &mut frames);
                    if full? {
                        break;
                    }
                }
                Ok(())
            };

            match read() {
                Err(error) if frames.is_empty() => Err(error),
                // If an error follows intact entries, return those entries. The next read starts at the damage and
                // reports it.
                Ok(()) | Err(_) => Ok(frames),
            }
        })
    }

    /// Finds the first record below `limit` whose timestamp is `timestamp` or later, if any.
    ///
    /// # Errors
    /// Damage and I/O errors.
    pub fn offset_for_timestamp(
        &self,
        timestamp: i64,
        limit: Offset,
        decode_limits: DecodeLimits,
    ) -> Result<Option<TimestampOffset>, ReadError> {
        self.with_view(|view, committed| {
            for number in view.segment_of_offset(view.log_start_offset)..view.segments.len() {
                let max_timestamp = view.segments[number].summary.map(|summary| summary.max_timestamp);
                if max_timestamp.is_some_and(|max| max.is_none_or(|max| max < timestamp)) {
                    continue;
                }
                let Some(mut cursor) = cursor_at_timestamp(view, committed, number, timestamp)? else { break };
                let range = view.log_start_offset..limit.min(view.end.offset);
                let found = first_record_since(&mut cursor, timestamp, range, decode_limits)?;
                if found.is_some() {
                    return Ok(found);
                }
            }
            Ok(None)
        })
    }

    /// Returns the append time of the first record at or after `offset`, by the leader's clock, in milliseconds since
    /// the epoch. Returns `None` if there is no record below `limit`. An offset below the log start counts as the log
    /// start. A time in the future, from a leader whose clock was ahead, is replaced by an estimate.
    ///
    /// # Errors
    /// Damage and I/O errors.
    pub fn append_time_ms(&self, offset: Offset, limit: Offset) -> Result<Option<i64>, ReadError> {
        self.with_view(|view, committed| {
            let frame = frame_at_offset(view, committed, offset, limit)?;
            Ok(frame.map(|frame| self.estimated_append_time_ms(&frame)))
        })
    }

    /// Like [`LogReader::append_time_ms`], but returns the time as it is stored, even if that lies in the future.
    ///
    /// # Errors
    /// Damage and I/O errors.
    pub fn stored_append_time_ms(&self, offset: Offset, limit: Offset) -> Result<Option<i64>, ReadError> {
        self.with_view(|view, committed| {
            Ok(frame_at_offset(view, committed, offset, limit)?.map(|frame| frame.stamp.append_time_ms))
        })
    }

    /// Returns the append time stored in the frame that holds the log's last record; `None` if there is no record.
    ///
    /// # Errors
    /// Damage and I/O errors.
    pub(crate) fn last_record_append_time_ms(&self) -> Result<Option<i64>, ReadError> {
        self.with_view(|view, committed| {
            let last = Offset::new(view.end.offset.get().saturating_sub(1));
            Ok(frame_at_offset(view, committed, last, view.end.offset)?.map(|frame| frame.stamp.append_time_ms))
        })
    }

    /// Runs `read` on the current view. Retries if a concurrent truncation or deletion interfered with it.
    pub(crate) fn with_view<T>(
        &self,
        read: impl Fn(&LogView, CommittedEnd) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        loop {
            // Load the committed end before the view. Committed entries are never truncated, so an older committed end
            // is still valid for a newer view.
            let committed = self.shared.committed();
            let view = self.shared.view.load();
            let outcome = read(&view, committed);

            let now = self.shared.view.load();
            let truncated = now.truncations != view.truncations;
            let replaced = !Arc::ptr_eq(&now.segments, &view.segments);
            match outcome {
                // Only a truncation changes bytes and index entries that a read may be using.
                Ok(found) if !truncated => return Ok(found),
                Err(error) if !(truncated || (replaced && error.is_about_files())) => {
                    if let ReadError::Damaged(damage) = &error {
                        self.shared.report(damage);
                    }
                    return Err(error);
                }
                _ => {}
            }
        }
    }

    /// Finds the byte position at which the entries below `end` end.
    fn committed_end_before(&self, view: &LogView, end: RaftIndex) -> Result<CommittedEnd, ReadError> {
        let number = view.segment_of_index(RaftIndex::new(end.get().saturating_sub(1)));
        let committed = self.shared.committed();
        // The end of a sealed segment is known without a read, so the committed end can pass a damaged last frame.
        let ends_segment = view.segments.get(number + 1).is_some_and(|next| next.base_index() == end);
        let position_bytes =
            if ends_segment { view.segment_bytes(number) } else { position_of_index(view, committed, number, end)? };
        Ok(CommittedEnd { index: end, segment_base_index: view.segments[number].base_index(), position_bytes })
    }
}

/// Finds the frame of the first record at or after `offset` and below `limit`.
fn frame_at_offset(
    view: &LogView,
    committed: CommittedEnd,
    offset: Offset,
    limit: Offset,
) -> Result<Option<FrameMeta>, ReadError> {
    let offset = offset.max(view.log_start_offset);
    let limit = limit.min(view.end.offset);
    if offset >= limit {
        return Ok(None);
    }
    for number in view.segment_of_offset(offset)..view.segments.len() {
        let Some(mut cursor) = cursor_at_offset(view, committed, number, offset)? else { break };
        if let Some(frame) = cursor.seek(|frame| frame.next_offset <= offset)? {
            return Ok(Some(frame).filter(|frame| frame.base_offset < limit));
        }
    }
    Ok(None)
}

/// Reads batches of one segment into `found`. Returns whether the limit or `max_bytes` is reached.
fn read_segment(
    cursor: &mut FrameCursor<'_>,
    limit: Offset,
    max_bytes: u64,
    read_bytes: &mut u64,
    found: &mut ReadBatches,
) -> Result<bool, ReadError> {
    while let Some(meta) = cursor.peek()? {
        if meta.base_offset >= limit {
            // The previous batch may extend past `limit`, and `next_offset` must not move back into it.
            found.next_offset = found.next_offset.max(limit);
            return Ok(true);
        }
        // An internal entry has no records, and so no offsets.
        if meta.next_offset == meta.base_offset {
            cursor.skip(&meta);
            continue;
        }
        if !found.batches.is_empty() && *read_bytes + meta.frame_bytes > max_bytes {
            return Ok(true);
        }
        found.batches.extend(cursor.take(&meta)?.batch());
        *read_bytes += meta.frame_bytes;
        found.next_offset = meta.next_offset;
    }
    Ok(false)
}

/// Reads entries of one segment into `frames`. Returns whether `to` or `max_bytes` is reached.
pub(crate) fn read_segment_entries(
    cursor: &mut FrameCursor<'_>,
    to: RaftIndex,
    max_bytes: u64,
    read_bytes: &mut u64,
    frames: &mut Vec<Frame>,
) -> Result<bool, ReadError> {
    while let Some(meta) = cursor.peek()? {
        let full = !frames.is_empty() && *read_bytes + meta.frame_bytes > max_bytes;
        if meta.stamp.index >= to || full {
            return Ok(true);
        }
        frames.push(cursor.take(&meta)?);
        *read_bytes += meta.frame_bytes;
    }
    Ok(false)
}

/// Scans from the cursor for the first record that is in `range` and not older than `timestamp`.
fn first_record_since(
    cursor: &mut FrameCursor<'_>,
    timestamp: i64,
    range: std::ops::Range<Offset>,
    decode_limits: DecodeLimits,
) -> Result<Option<TimestampOffset>, ReadError> {
    let passed =
        |frame: &FrameMeta| frame.next_offset <= range.start || frame.max_timestamp.is_none_or(|max| max < timestamp);
    while let Some(meta) = cursor.seek(passed)? {
        if meta.base_offset >= range.end {
            return Ok(None);
        }

        let (position_bytes, _) = cursor.position();
        let frame = cursor.take(&meta)?;
        let Some(batch) = frame.batch() else { continue };
        let unreadable = |error| ReadError::Batch { position_bytes, base_offset: meta.base_offset, error };
        for record in batch.records(decode_limits).map_err(unreadable)? {
            let record = record.map_err(unreadable)?;
            if record.timestamp >= timestamp && range.contains(&record.offset) {
                return Ok(Some(TimestampOffset { offset: record.offset, timestamp: record.timestamp }));
            }
        }
    }
    Ok(None)
}
