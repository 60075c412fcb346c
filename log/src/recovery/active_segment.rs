//! Opens the last segment. After a clean shutdown, the checkpoint records where it ends. Otherwise the whole segment is
//! scanned to find its end.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use crc32fast::Hasher;
use tidelog_proto::ids::RaftIndex;

use super::{OnDamage, OpenError, Opening};
use crate::checkpoint::Checkpoint;
use crate::continuity::{Density, FrameChain};
use crate::damage::{Damage, Fault};
use crate::environment::{OpenMode, StorageFile};
use crate::identity::{LOG_ENDING, SegmentName};
use crate::segment::SegmentIndexes;
use crate::segment::later_frames::{after_damage, committed_end_behind, is_of_newer_release};
use crate::segment::scan::{Scanned, check_header, read_through, rest_is_unwritten, scan_frames};
use crate::segment::tail::SegmentTail;
use crate::view::lookup::index_key;
use crate::writer::ActiveSegment;

/// Bytes per write when recovery rewrites entries that may be only in the page cache.
const WRITE_AGAIN_BYTES: usize = 256 * 1024;

impl Opening {
    /// Opens the last segment without scanning it, if the file and its indexes match the end position recorded in the
    /// checkpoint.
    pub(super) fn open_clean(
        &mut self,
        checkpoint: &Checkpoint,
        name: SegmentName,
    ) -> Result<Option<ActiveSegment>, OpenError> {
        let Some(clean) = checkpoint.clean_end.filter(|clean| clean.last_segment == name) else { return Ok(None) };
        let context = Arc::clone(&self.context);
        let io_error = |error| OpenError::Io { path: context.path(name, LOG_ENDING), error };
        let environment = context.environment.as_ref();
        let Some(summary) = context.sealed_summary(name).map_err(io_error)? else { return Ok(None) };
        let file = environment.open_file(&context.path(name, LOG_ENDING), OpenMode::ReadWrite).map_err(io_error)?;
        let len_bytes = file.len_bytes().map_err(io_error)?;
        let agree = clean.position_bytes == len_bytes
            && summary.log_bytes == len_bytes
            && summary.end_index == checkpoint.durable_end;
        if !agree {
            return Ok(None);
        }
        let Some(indexes) = SegmentIndexes::open(&context, name, &summary, OpenMode::ReadWrite).map_err(io_error)?
        else {
            return Ok(None);
        };
        let last_entry = indexes.offsets.last().map_err(io_error)?;
        let tail = SegmentTail::at_end(context.header(name), &summary, last_entry);
        self.report.clean = true;
        Ok(Some(ActiveSegment::new(file, Arc::new(indexes), tail, len_bytes)))
    }

    /// Reads the last segment to its end, truncates a torn tail, and makes the rest durable.
    pub(super) fn recover(
        &mut self,
        checkpoint: &Checkpoint,
        name: SegmentName,
        previous: FrameChain,
    ) -> Result<ActiveSegment, OpenError> {
        let context = Arc::clone(&self.context);
        let path = context.path(name, LOG_ENDING);
        let io_error = |error| OpenError::Io { path: path.clone(), error };
        let damaged =
            |position_bytes, chain: &FrameChain, fault| Damage::at(path.clone(), position_bytes, chain, fault);
        let file = context.environment.open_file(&path, OpenMode::ReadWrite).map_err(io_error)?;
        let allocated_bytes = file.len_bytes().map_err(io_error)?;
        read_through(file.as_ref(), allocated_bytes).map_err(io_error)?;
        let bytes =
            file.map(allocated_bytes).and_then(|mapping| mapping.bytes(0..allocated_bytes)).map_err(io_error)?;
        let start = FrameChain { next_offset: name.base_offset, next_index: name.base_index, ..previous };
        let header = match check_header(&context, name, &bytes) {
            Err(fault @ Fault::SegmentHeader(_))
                if self.may_pass(&fault) && after_damage(context.seed, &bytes, start, Density::Dense).is_some() =>
            {
                context.header(name)
            }
            checked => checked.map_err(|fault| OpenError::Damaged(damaged(0, &start, fault)))?,
        };
        let indexes = SegmentIndexes::in_memory();
        let Scanned { tail, stop } =
            self.scan(checkpoint, &bytes, SegmentTail::new(header, previous), &indexes).map_err(io_error)?;
        let fault = match stop {
            Some(fault) => self.torn_by(checkpoint, &bytes, &tail, fault).map_err(io_error)?,
            None => Ok(None),
        };
        let ends_early = || Fault::EndsEarly { durable: RaftIndex::new(checkpoint.durable_end.get() - 1) };
        let torn_by = match fault {
            Ok(None) if tail.chain.next_index < checkpoint.durable_end => Err(ends_early()),
            fault => fault,
        }
        .map_err(|fault| OpenError::Damaged(damaged(tail.position_bytes, &tail.chain, fault)))?;
        // All checks for damage have passed, so files may be changed now. Only an I/O error can still fail the
        // recovery.
        self.report.torn_tail = torn_by.map(|fault| *damaged(tail.position_bytes, &tail.chain, fault));
        let last_durable = match checkpoint.durable_end.distance_from(name.base_index) {
            None => None,
            durable => {
                indexes.offsets.last_up_to(index_key(durable), |entry| entry.relative_index.into()).map_err(io_error)?
            }
        };
        let volatile = last_durable.map_or(0, |(_, entry)| u64::from(entry.position_bytes))..tail.position_bytes;
        write_again(file.as_ref(), bytes, volatile, allocated_bytes).map_err(io_error)?;
        indexes.create_files(&context, name).and_then(|()| indexes.write_pending()).map_err(io_error)?;
        // Sync the directory too: the previous process may have crashed before the segment's name was durable.
        context.environment.sync_dir(&context.dir).map_err(|error| self.io_error(error))?;
        self.report.rebuilt_indexes.push(name);
        Ok(ActiveSegment::new(file, Arc::new(indexes), tail, allocated_bytes))
    }

    /// Scans the frames up to the first fault that must not be passed. A torn write is one: it ends the log.
    fn scan(
        &self,
        checkpoint: &Checkpoint,
        bytes: &Bytes,
        mut tail: SegmentTail,
        indexes: &SegmentIndexes,
    ) -> io::Result<Scanned> {
        loop {
            let scanned = scan_frames(&self.context, bytes, tail, Density::Dense, Some(indexes))?;
            let Some(fault) = scanned.stop.clone().filter(|fault| self.may_pass(fault)) else { return Ok(scanned) };
            if !matches!(self.torn_by(checkpoint, bytes, &scanned.tail, fault)?, Err(Fault::Frame(_))) {
                return Ok(scanned);
            }
            let rest = bytes.slice(usize::try_from(scanned.tail.position_bytes).map_err(io::Error::other)?..);
            let found = after_damage(self.context.seed, &rest, scanned.tail.chain, Density::Dense);
            let Some((skipped_bytes, chain)) = found else { return Ok(scanned) };
            tail = scanned.tail;
            tail.position_bytes += skipped_bytes;
            tail.chain = chain;
        }
    }

    fn may_pass(&self, fault: &Fault) -> bool {
        self.on_damage == OnDamage::Pass && !fault.is_of_later_release()
    }

    /// Classifies the bytes after the last intact frame. The inner result is `Ok(None)` if they were never written, and
    /// `Ok(Some(_))` for a torn write. It is `Err` if they must not be truncated: a damaged durable entry, or a frame
    /// of a later release.
    fn torn_by(
        &self,
        checkpoint: &Checkpoint,
        bytes: &Bytes,
        tail: &SegmentTail,
        fault: Fault,
    ) -> io::Result<Result<Option<Fault>, Fault>> {
        let seed = self.context.seed;
        let position_bytes = tail.position_bytes;
        if let Fault::Frame(error) = &fault
            && is_of_newer_release(seed, &mut bytes.clone(), position_bytes, &fault)?
        {
            return Ok(Err(Fault::LaterRelease(*error)));
        }
        if rest_is_unwritten(bytes, position_bytes) {
            return Ok(Ok(None));
        }
        let mark = committed_end_behind(seed, &mut bytes.clone(), position_bytes, tail.chain.next_index)?;
        let durable_end = mark.unwrap_or(RaftIndex::ZERO).max(checkpoint.durable_end);
        Ok(if tail.chain.next_index < durable_end { Err(fault) } else { Ok(Some(fault)) })
    }
}

/// Rewrites and syncs `volatile`, the byte range of a segment that may not be on disk, and zeros the file after it.
///
/// The writes of the previous process may be in the page cache only. After a failed sync, the kernel even marks such
/// pages as clean, so that no later sync writes them. So everything above the durable end of the checkpoint is written
/// again.
fn write_again(file: &dyn StorageFile, bytes: Bytes, volatile: Range<u64>, allocated_bytes: u64) -> io::Result<()> {
    let expected_crc = part_of(&bytes, &volatile).map(crc32fast::hash);
    // The slice must be dropped before its bytes are overwritten.
    drop(bytes);
    let mut crc = Hasher::new();
    let mut buffer = vec![0; WRITE_AGAIN_BYTES];
    let mut position_bytes = volatile.start;
    while position_bytes < volatile.end {
        let left = usize::try_from(volatile.end - position_bytes).unwrap_or(usize::MAX);
        let part = &mut buffer[..left.min(WRITE_AGAIN_BYTES)];
        file.read_exact_at(part, position_bytes)?;
        crc.update(part);
        file.write_all_at(part, position_bytes)?;
        position_bytes += part.len() as u64;
    }
    if Some(crc.finalize()) != expected_crc {
        let changed = "the segment changed between two reads: memory and disk differ";
        return Err(io::Error::new(io::ErrorKind::InvalidData, changed));
    }
    file.zero(volatile.end..allocated_bytes)?;
    file.sync_data()
}

fn part_of<'a>(bytes: &'a [u8], range: &Range<u64>) -> Option<&'a [u8]> {
    bytes.get(usize::try_from(range.start).ok()?..usize::try_from(range.end).ok()?)
}
