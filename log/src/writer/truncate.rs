//! Truncates a suffix of uncommitted entries, so that another leader's entries can replace them.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use crc32fast::Hasher;
use tidelog_proto::ids::RaftIndex;

use super::{ActiveSegment, LogWriter, WriteError};
use crate::checkpoint::Checkpoint;
use crate::continuity::{Density, FrameChain};
use crate::damage::{Damage, Fault};
use crate::environment::{Directory, OpenMode};
use crate::segment::cursor::FrameCursor;
use crate::segment::scan::{ScanError, intact_frame};
use crate::segment::tail::SegmentTail;
use crate::segment::{Segment, SegmentIndexes, remove_files};
use crate::view::lookup::{index_key, intact_entry};

/// The truncated bytes are read in pieces of this size, to compute their checksum.
const READ_BYTES: u64 = 256 * 1024;

impl LogWriter {
    /// Removes entry `from` and all later entries. The truncation is durable when the call returns: no later crash
    /// restores a removed entry. Does nothing if `from` is at or past the end.
    ///
    /// No sync of this log may be in flight.
    ///
    /// # Errors
    /// [`WriteError::Committed`] if `from` is below the committed end. That error, a full disk and a shortage leave
    /// all entries in place. Any other failed write or sync poisons the log.
    pub fn truncate_suffix(&mut self, from: RaftIndex) -> Result<(), WriteError> {
        self.check_not_poisoned()?;
        let shared = Arc::clone(&self.shared);
        let guard = shared.truncation_lock.lock();
        let committed_end = self.shared.committed().index;
        if from < committed_end {
            return Err(WriteError::Committed { from, committed_end });
        }
        if from >= self.end_index() {
            return Ok(());
        }

        let number = self.shared.view.load().segment_of_index(from);
        let cut = self.tail_before(number, from)?;

        self.claim()?;
        if self.journal_use.key.is_some() {
            // The journal must not restore the truncated entries, so the log gets a new key. That key also invalidates
            // the journal records of the entries that remain, so those are synced first.
            self.sync()?;
            let checkpoint = Checkpoint { durable_end: from, ..self.checkpoint };
            self.replace_checkpoint_and_key(checkpoint, self.journal_use.new_key())?;
        } else if self.checkpoint.durable_end > from {
            self.replace_checkpoint(Checkpoint { durable_end: from, ..self.checkpoint })?;
        }

        let dir = self.open_dir()?;
        let outcome = self.reopen(number, &cut);
        let reopened = self.poison_unless_transient(outcome)?;
        self.durable_end = self.durable_end.min(from);
        let (dropped, old_end_bytes) = self.publish_cut(number, cut, reopened);

        // Readers no longer see the truncated entries, so the guard can be released before they are erased.
        drop(guard);
        let outcome = self.erase(&dropped, old_end_bytes, dir.as_ref());
        self.poison_on_error(outcome)
    }

    /// Makes segment `number` the active one and ends it at the truncation point. Returns the later segments, which are
    /// to be deleted, and the segment's previous end in bytes.
    fn publish_cut(&mut self, number: usize, cut: Cut, reopened: Option<ActiveSegment>) -> (Vec<Arc<Segment>>, u64) {
        let mut old_end_bytes = self.shared.view.load().segment_bytes(number);
        let dropped: Vec<Arc<Segment>> = self.segments.drain(number + 1..).collect();
        if let Some(reopened) = reopened {
            self.active = reopened;
            self.segments[number] = self.active.for_readers(&self.context, self.segments[number].name, &self.config);
            // Recovery reads an active segment up to the end of its file, so all bytes after the cut must be zeroed.
            old_end_bytes = old_end_bytes.max(self.active.allocated_bytes);
        } else {
            self.active.indexes.cut(cut.index_entries);
            self.active.written_out_bytes = self.active.written_out_bytes.min(cut.tail.position_bytes);
            self.active.covered = cut.tail.mark();
            self.active.tail = cut.tail;
        }

        // Publish the new end before any byte is erased. A read in progress sees that `truncations` has changed, and
        // retries.
        self.truncations += 1;
        self.publish();
        (dropped, old_end_bytes)
    }

    /// Erases the truncated entries from the disk.
    fn erase(&self, dropped: &[Arc<Segment>], old_end_bytes: u64, dir: &dyn Directory) -> io::Result<()> {
        for segment in dropped.iter().rev() {
            segment.retire();
            remove_files(self.context.environment.as_ref(), &self.context.dir, segment.name)?;
        }
        if !dropped.is_empty() {
            dir.sync()?;
        }
        let start_bytes = self.active.tail.position_bytes;
        self.active.file.zero(start_bytes..old_end_bytes)?;
        self.active.file.sync_data()
    }

    /// Opens segment `number` for writing at the truncation point. Returns `None` if it is the active segment. A
    /// failure can cost the segment its index files, which the next reader rebuilds.
    fn reopen(&self, number: usize, cut: &Cut) -> io::Result<Option<ActiveSegment>> {
        let segment = &self.segments[number];
        if segment.summary.is_none() {
            return Ok(None);
        }
        let file = self.context.environment.open_file(&segment.log_path(), OpenMode::ReadWrite)?;
        let allocated_bytes = file.len_bytes()?;

        // A reader with an older view must not rebuild the indexes from the truncated file.
        segment.keep_indexes(Arc::clone(&cut.indexes));
        segment.retire();

        // Copy the remaining index entries to new files, because readers of the previous view may still be searching
        // the old files.
        let indexes = cut.indexes.copy(&self.context, segment.name, cut.index_entries);
        let indexes = Arc::new(indexes.inspect_err(|_| segment.reinstate())?);
        Ok(Some(ActiveSegment::new(file, indexes, cut.tail.clone(), allocated_bytes)))
    }

    /// Reconstructs the state that segment `number` had before entry `from` was appended.
    fn tail_before(&self, number: usize, from: RaftIndex) -> Result<Cut, ScanError> {
        let segment = &self.segments[number];
        let indexes = segment.indexes()?;
        let io_error = |error| ScanError::io(segment.log_path(), error);
        let header = self.context.header(segment.name);
        let before_from = index_key(from.distance_from(segment.base_index())) - 1;
        let whole = match segment.summary {
            Some(summary) => SegmentTail::at_end(header, &summary, None),
            None => self.active.tail.clone(),
        };

        // Find an index entry strictly before `from`. The index stores no term or append time, so at least one frame
        // must be read to get them.
        let find = || match indexes.offsets.last_up_to(before_from, |entry| entry.relative_index.into())? {
            Some((at, entry)) => Ok(indexes.times.get(at)?.map(|time| (at, entry, time))),
            None => Ok(None),
        };
        let before = self.chain_before(number);
        let from_index = intact_entry(segment, find()).map_err(io_error)?.and_then(|(at, entry, time)| {
            let tail = whole.at_entry(entry, Some(time), before);
            // If the frames do not match the index entry, fall back to reading the segment from its start.
            self.walked_to(from, segment, tail, &whole).ok().map(|tail| (tail, at + 1))
        });
        let (mut tail, index_entries) = match from_index {
            Some(found) => found,
            None => (self.walked_to(from, segment, SegmentTail::new(header, before), &whole)?, 0),
        };

        tail.cut_from(&whole, rest_crc(segment, tail.position_bytes..whole.position_bytes).map_err(io_error)?);
        Ok(Cut { tail, indexes, index_entries })
    }

    /// Reads frames and advances `tail` up to entry `from`. `whole` is the segment's state before the truncation.
    fn walked_to(
        &self,
        from: RaftIndex,
        segment: &Segment,
        mut tail: SegmentTail,
        whole: &SegmentTail,
    ) -> Result<SegmentTail, ScanError> {
        while tail.chain.next_index < from {
            self.add_frame_at(segment, &mut tail, whole.position_bytes)?;
        }
        if tail.position_bytes > whole.position_bytes {
            let fault = Fault::Length { expected: tail.position_bytes, found: whole.position_bytes };
            return Err(ScanError::Damaged(Damage::at(segment.log_path(), tail.position_bytes, &tail.chain, fault)));
        }
        Ok(tail)
    }

    fn add_frame_at(&self, segment: &Segment, tail: &mut SegmentTail, end_bytes: u64) -> Result<(), ScanError> {
        let committed = self.shared.committed();
        let position = tail.position_bytes;
        let mut cursor = FrameCursor::new(segment, committed, end_bytes, (position, tail.chain), 1);
        let meta =
            cursor.peek()?.ok_or_else(|| ScanError::io(segment.log_path(), io::ErrorKind::UnexpectedEof.into()))?;
        let bytes = segment
            .copy(position..position + meta.frame_bytes)
            .map_err(|error| ScanError::io(segment.log_path(), error))?;
        match intact_frame(&self.context, &bytes, &tail.chain, Density::Dense) {
            Ok(meta) => tail.advance(&meta, &[&bytes]),
            Err(fault) => return Err(cursor.damaged(fault)),
        }
        Ok(())
    }

    /// Returns the offset, index, term and append time at the start of segment `number`, before its first frame.
    fn chain_before(&self, number: usize) -> FrameChain {
        let name = self.segments[number].name;
        let previous = number.checked_sub(1).and_then(|previous| self.segments[previous].summary);
        previous.map_or(FrameChain::starting_at(name.base_offset, name.base_index), |summary| summary.end())
    }
}

/// The part of a segment that remains after a truncation.
struct Cut {
    tail: SegmentTail,
    /// The segment's indexes before the truncation.
    indexes: Arc<SegmentIndexes>,
    /// Number of index entries that remain.
    index_entries: usize,
}

/// Computes the checksum of the bytes that the truncation will remove.
fn rest_crc(segment: &Segment, range: Range<u64>) -> io::Result<u32> {
    let mut crc = Hasher::new();
    let mut at = range.start;
    while at < range.end {
        let end = range.end.min(at + READ_BYTES);
        crc.update(&segment.copy(at..end)?);
        at = end;
    }
    Ok(crc.finalize())
}
