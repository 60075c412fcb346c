//! Finds the position in a segment that corresponds to an offset, a Raft index or a timestamp.

use std::io;

use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_proto::segment_header::SEGMENT_HEADER_BYTES;

use crate::continuity::FrameChain;
use crate::index::sparse::OffsetEntry;
use crate::segment::Segment;
use crate::segment::committed_end::CommittedEnd;
use crate::segment::cursor::{FrameCursor, SEEK_BYTES};
use crate::segment::scan::ScanError;
use crate::view::LogView;

/// Returns a cursor in segment number `number`, just before the frame that contains `offset`. If no frame contains it,
/// the cursor stands before the next frame.
pub(crate) fn cursor_at_offset<'a>(
    view: &'a LogView,
    committed: CommittedEnd,
    number: usize,
    offset: Offset,
) -> Result<Option<FrameCursor<'a>>, ScanError> {
    let Some(segment) = view.segments.get(number) else { return Ok(None) };
    let found = segment
        .indexes()?
        .offsets
        .last_up_to(index_key(offset.distance_from(segment.base_offset())), |entry| entry.relative_offset.into());
    let entry = intact_entry(segment, found).map_err(|error| ScanError::io(segment.log_path(), error))?;
    let mut cursor = cursor_at_entry(view, committed, number, entry.map(|(_, entry)| entry));
    cursor.seek_past_damage(|frame| frame.next_offset <= offset, |end| end.next_offset <= offset)?;
    Ok(Some(cursor))
}

/// Returns a cursor in segment number `number`, just before the entry `index`. If that entry is missing, the cursor
/// stands before the next one.
pub(crate) fn cursor_at_index<'a>(
    view: &'a LogView,
    committed: CommittedEnd,
    number: usize,
    index: RaftIndex,
) -> Result<Option<FrameCursor<'a>>, ScanError> {
    let Some(segment) = view.segments.get(number) else { return Ok(None) };
    let entry = entry_before(segment, index)?;
    let mut cursor = cursor_at_entry(view, committed, number, entry);
    cursor.seek_past_damage(|frame| frame.stamp.index < index, |end| end.next_index <= index)?;
    Ok(Some(cursor))
}

/// Returns the position of the entry `index` in segment number `number`, or of the next entry if it is missing. If the
/// offset index points exactly at that entry, as it does after a large frame, the segment is not read.
pub(crate) fn position_of_index(
    view: &LogView,
    committed: CommittedEnd,
    number: usize,
    index: RaftIndex,
) -> Result<u64, ScanError> {
    let segment = &view.segments[number];
    let entry = entry_before(segment, index)?;
    if let Some(exact) = entry.filter(|entry| segment.base_index() + u64::from(entry.relative_index) == index) {
        return Ok(exact.position_bytes.into());
    }
    let cursor = cursor_at_index(view, committed, number, index)?;
    Ok(cursor.map_or(0, |cursor| cursor.position().0))
}

/// Finds the last entry of the segment's offset index that points at or before Raft index `index`.
fn entry_before(segment: &Segment, index: RaftIndex) -> Result<Option<OffsetEntry>, ScanError> {
    let found = segment
        .indexes()?
        .offsets
        .last_up_to(index_key(index.distance_from(segment.base_index())), |entry| entry.relative_index.into());
    let entry = intact_entry(segment, found).map_err(|error| ScanError::io(segment.log_path(), error))?;
    Ok(entry.map(|(_, entry)| entry))
}

/// Returns a cursor in segment number `number` from which to scan for the first record at or after `timestamp`.
pub(crate) fn cursor_at_timestamp<'a>(
    view: &'a LogView,
    committed: CommittedEnd,
    number: usize,
    timestamp: i64,
) -> Result<Option<FrameCursor<'a>>, ScanError> {
    let Some(segment) = view.segments.get(number) else { return Ok(None) };
    let indexes = segment.indexes()?;
    let find = || {
        let Some(earlier) = timestamp.checked_sub(1) else { return Ok(None) };
        let Some((at, time)) = indexes.times.last_up_to(earlier, |entry| entry.max_timestamp)? else {
            return Ok(None);
        };
        let entry = indexes.offsets.get(at)?.filter(|entry| entry.relative_offset == time.relative_offset);
        entry.map(Some).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the two indexes differ"))
    };
    let entry = intact_entry(segment, find()).map_err(|error| ScanError::io(segment.log_path(), error))?;
    Ok(Some(cursor_at_entry(view, committed, number, entry)))
}

/// Converts an offset or Raft index, given relative to the segment's base, to a search key. `None` means that it lies
/// before the base, and becomes 0.
pub(crate) fn index_key(distance: Option<u64>) -> i64 {
    i64::try_from(distance.unwrap_or(0)).unwrap_or(i64::MAX)
}

/// Returns a cursor at an index entry, or before the segment's first frame.
fn cursor_at_entry(
    view: &LogView,
    committed: CommittedEnd,
    number: usize,
    entry: Option<OffsetEntry>,
) -> FrameCursor<'_> {
    let segment = &view.segments[number];
    let base_offset = segment.base_offset();
    let base_index = segment.base_index();
    let cursor_at = |start| FrameCursor::new(segment, committed, view.segment_bytes(number), start, SEEK_BYTES);
    match entry {
        Some(entry) => {
            let offset = base_offset + u64::from(entry.relative_offset);
            let index = base_index + u64::from(entry.relative_index);
            cursor_at((u64::from(entry.position_bytes), FrameChain::starting_at(offset, index))).at_index_entry()
        }
        None => cursor_at((SEGMENT_HEADER_BYTES as u64, FrameChain::starting_at(base_offset, base_index))),
    }
}

/// Returns the result of an index search, or `None` if the search hit a damaged index entry. The caller then scans from
/// the start of the segment, so a damaged index only makes the lookup slower.
///
/// # Errors
/// The index could not be read.
pub(crate) fn intact_entry<T>(segment: &Segment, found: io::Result<Option<T>>) -> io::Result<Option<T>> {
    match found {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            segment.invalidate_indexes();
            Ok(None)
        }
        found => found,
    }
}
