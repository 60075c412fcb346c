//! Appending frames, and rolling the active segment when it is full or old.
//!
//! Disk blocks are allocated before they are written. Otherwise, on a full disk, a reader that touches a hole in the
//! mapped file would get SIGBUS. Allocations start at 64 KiB and double, so that small partitions do not fill a disk.
//!
//! The files of old segments are not recycled for new segments. Frames are not page-aligned, and before the kernel
//! overwrites part of an uncached page, it reads that page from disk. This would halve the throughput of small batches.

use std::io;

use tidelog_proto::frame::{FRAME_HEADER_BYTES, Frame};
use tidelog_proto::ids::{Offset, RaftIndex};

use super::{ActiveSegment, AppendError, LogWriter, WriteError};
use crate::config::ALLOCATION_BYTES_MIN;
use crate::continuity::{Density, FrameMeta};
use crate::identity::SegmentName;
use crate::index::header::SegmentSummary;
use crate::segment::Segment;
use crate::segment::committed_end::CommittedEnd;

/// The end of a log after an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Offset of the next record.
    pub end_offset: Offset,
    /// Index of the next entry.
    pub end_index: RaftIndex,
}

impl LogWriter {
    /// Appends frames in order. They are visible immediately, and durable after the next sync that starts after this
    /// call.
    ///
    /// All frames are checked before the first one is written. Each must belong to this partition, and must directly
    /// follow the previous frame or the log's end.
    ///
    /// # Errors
    /// If a frame is rejected, nothing is written. If the disk fills up, or descriptors or memory run short, the error
    /// says how many frames were appended. Any other failed write poisons the log.
    pub fn append(&mut self, frames: &[Frame]) -> Result<Appended, AppendError> {
        self.check_not_poisoned()?;
        let metas = self.check(frames)?;
        self.claim().map_err(|error| AppendError::after(0, error))?;

        let mut appended = 0;
        while appended < frames.len() {
            if self.must_roll(&metas[appended]) {
                self.roll().map_err(|error| AppendError::after(appended, error))?;
            }

            let run = self.count_fitting(&metas[appended..]);
            let frames = &frames[appended..appended + run];
            let metas = &metas[appended..appended + run];
            let end_bytes = self.active.tail.position_bytes + metas.iter().map(|meta| meta.frame_bytes).sum::<u64>();
            self.allocate(end_bytes, appended)?;
            let outcome = self.write(frames, metas);
            self.poison_on_error(outcome)?;
            self.publish_end();
            appended += run;
        }

        Ok(Appended { end_offset: self.end_offset(), end_index: self.end_index() })
    }

    /// Returns whether the frames can be appended without rolling the active segment. Assumes that they are valid.
    pub(crate) fn fits_active_segment<'a>(&self, frames: impl Iterator<Item = &'a Frame>) -> bool {
        let metas: Vec<_> = frames.map(FrameMeta::of_frame).collect();
        metas.first().is_none_or(|first| !self.must_roll(first) && self.count_fitting(&metas) == metas.len())
    }

    /// Checks that the frames are intact, belong to this partition, and continue the log. Returns their metadata.
    fn check(&self, frames: &[Frame]) -> Result<Vec<FrameMeta>, AppendError> {
        let mut chain = self.active.tail.chain;
        let mut metas = Vec::with_capacity(frames.len());
        for (number, frame) in frames.iter().enumerate() {
            if !frame.is_sealed_with(self.context.seed) {
                return Err(AppendError::ForeignFrame { frame: number });
            }
            // Recovery would treat a frame with a wrong checksum as a torn write and truncate the log there.
            frame.verify().map_err(|error| AppendError::Frame { frame: number, error })?;
            let meta = FrameMeta::of_frame(frame);
            chain.check(&meta, Density::Dense).map_err(|error| AppendError::Chain { frame: number, error })?;
            chain.advance(&meta);
            metas.push(meta);
        }
        Ok(metas)
    }

    /// Returns whether a frame starts a new segment. The decision uses the entries and not the local clock, so that all
    /// replicas roll at the same entry.
    fn must_roll(&self, frame: &FrameMeta) -> bool {
        let tail = &self.active.tail;
        if tail.is_empty() {
            return false;
        }

        let age_ms =
            tail.first_append_time_ms.map_or(0, |first_ms| frame.stamp.append_time_ms.saturating_sub(first_ms));
        frame.begins_segment
            || tail.position_bytes + frame.frame_bytes > self.roll_limits.bytes
            || u64::try_from(age_ms).is_ok_and(|age_ms| age_ms >= self.roll_limits.ms)
            || !tail.can_hold(frame)
    }

    /// Returns how many of the leading frames fit into the active segment. The result is at least one.
    fn count_fitting(&self, metas: &[FrameMeta]) -> usize {
        let tail = &self.active.tail;
        let mut times = metas.iter().map(|meta| meta.stamp.append_time_ms);
        let first_ms = tail.first_append_time_ms.or_else(|| times.find(|time_ms| *time_ms != 0)).unwrap_or(0);
        let mut end_bytes = tail.position_bytes;
        let fits = |meta: &&FrameMeta| {
            end_bytes += meta.frame_bytes;
            let age_ms = meta.stamp.append_time_ms.saturating_sub(first_ms);
            end_bytes <= self.roll_limits.bytes
                && u64::try_from(age_ms).is_ok_and(|age_ms| age_ms < self.roll_limits.ms)
                && tail.can_hold(meta)
        };

        // A later frame that starts a segment ends the run, even if it would fit.
        let later = metas.iter().skip(1).position(|meta| meta.begins_segment).map_or(metas.len(), |later| later + 1);
        metas[..later].iter().take_while(fits).count().max(1)
    }

    /// Allocates disk blocks for the active segment up to `end_bytes`, and preallocates more if the disk has room.
    fn allocate(&mut self, end_bytes: u64, appended: usize) -> Result<(), AppendError> {
        let allocated = self.active.allocated_bytes;
        if end_bytes <= allocated {
            return Ok(());
        }

        let step = allocated.clamp(ALLOCATION_BYTES_MIN, self.config.allocation_bytes_max);
        let ahead = (allocated + step).min(self.config.segment_bytes);
        // If the disk has no room to preallocate, it may still have room for the frames alone.
        for target in [ahead.max(end_bytes), end_bytes] {
            match self.active.file.allocate(allocated..target) {
                Ok(()) => {
                    self.active.allocated_bytes = target;
                    return Ok(());
                }
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
                Err(error) => {
                    return self
                        .poison_unless_transient(Err(error))
                        .map_err(|error| AppendError::after(appended, error));
                }
            }
        }
        Err(AppendError::DiskFull { appended, needed_bytes: end_bytes - allocated })
    }

    /// Writes frames that fit into the active segment and its allocated space, and adds their index entries.
    fn write(&mut self, frames: &[Frame], metas: &[FrameMeta]) -> io::Result<()> {
        let headers: Vec<[u8; FRAME_HEADER_BYTES]> = frames.iter().map(|frame| frame.header().encode()).collect();
        let pieces = headers.iter().zip(frames).flat_map(|(header, frame)| [header.as_slice(), frame.body().as_ref()]);
        let position_bytes = self.active.tail.position_bytes;
        self.write_buffer.write(self.active.file.as_ref(), position_bytes, pieces)?;

        for ((header, frame), meta) in headers.iter().zip(frames).zip(metas) {
            if let Some(due) = self.active.tail.due_entries(meta, self.config.index_interval_bytes) {
                self.active.indexes.push(due)?;
                self.active.tail.entries_added();
            }
            self.active.tail.advance(meta, &[header, frame.body()]);

            let index = self.end_index();
            let position_bytes = self.active.tail.position_bytes;
            let segment_base_index = self.active_name().base_index;
            self.shared.frame_ends.lock().push(CommittedEnd { index, segment_base_index, position_bytes });
        }
        Ok(())
    }
}

// Rolling: sealing the active segment and starting the next.
impl LogWriter {
    /// Seals the active segment and starts a new one, unless the active segment is empty. All appended entries are then
    /// durable.
    ///
    /// The old segment and its indexes are made durable before the new segment file is renamed into place. So only the
    /// last segment of a log can be torn.
    ///
    /// # Errors
    /// If the disk is full, or descriptors or memory are short, the old segment stays active. Any other failed write or
    /// sync poisons the log.
    pub fn roll(&mut self) -> Result<(), WriteError> {
        self.check_not_poisoned()?;
        if self.active.tail.is_empty() {
            return Ok(());
        }

        self.claim()?;
        let outcome = self.start_next();
        self.poison_unless_transient(outcome)?;
        self.publish();
        Ok(())
    }

    /// Seals the active segment, and creates the next one.
    fn start_next(&mut self) -> io::Result<()> {
        let summary = self.active.tail.summary();
        self.finish_active(summary)?;
        self.durable_end = summary.end_index;

        let name = SegmentName { base_offset: summary.end_offset, base_index: summary.end_index };
        let next = ActiveSegment::create(&self.context, name, self.active.tail.chain)?;
        if let Some(last) = self.segments.last_mut() {
            // Readers open a sealed segment on demand, so that a log with many segments holds few descriptors.
            *last = Segment::sealed(&self.context, last.name, summary);
        }
        self.segments.push(next.for_readers(&self.context, name, &self.config));
        self.active = next;
        Ok(())
    }

    /// Trims the preallocated space off the active segment's file, then syncs the file and its indexes.
    pub(super) fn finish_active(&mut self, summary: SegmentSummary) -> io::Result<()> {
        let name = self.active_name();
        self.active.file.set_len(summary.log_bytes)?;
        self.active.allocated_bytes = summary.log_bytes;
        self.active.file.sync_data()?;
        self.active.indexes.close(self.context.identity, name, summary)
    }
}
