//! Writes the records that survive compaction to new segment files.

use std::io;
use std::sync::Arc;

use tidelog_proto::batch::{BatchError, DecodeLimits, Retained, emptied, retain_records};
use tidelog_proto::frame::{Frame, FrameType};
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_proto::segment_header::SEGMENT_HEADER_BYTES;

use super::error::CompactionError;
use super::key_table::KeyTable;
use super::{Aborted, CompactionPlan};
use crate::config::LogConfig;
use crate::continuity::{Density, FrameChain};
use crate::identity::SegmentName;
use crate::index::header::SegmentSummary;
use crate::segment::builder::NewSegment;
use crate::segment::committed_end::CommittedEnd;
use crate::segment::cursor::FrameCursor;
use crate::segment::write_buffer::WriteBuffer;
use crate::segment::{Segment, SegmentContext};

/// Bytes per read.
const READ_BYTES: u64 = 1024 * 1024;

/// The free space of the disk is checked each time that this much was written.
const SPACE_CHECK_BYTES: u64 = 256 * 1024;

/// Statistics of a round of compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionStats {
    /// Records that were superseded by a later record of the same key, or aborted.
    pub superseded_records: u64,
    /// Expired tombstones.
    pub expired_tombstones: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Bytes written.
    pub written_bytes: u64,
}

/// A rewritten segment, durable under its temporary names.
#[derive(Debug)]
pub(crate) struct Output {
    /// The replaced segments, oldest first. The output takes the name of the first.
    pub(crate) sources: Vec<Arc<Segment>>,
    pub(crate) name: SegmentName,
    pub(crate) summary: SegmentSummary,
}

/// Returns a cursor over all frames of a sealed segment below the committed end.
pub(super) fn cursor(segment: &Segment) -> FrameCursor<'_> {
    let committed = CommittedEnd {
        index: RaftIndex::new(u64::MAX),
        segment_base_index: RaftIndex::new(u64::MAX),
        position_bytes: 0,
    };
    let chain = FrameChain::starting_at(segment.base_offset(), segment.base_index());
    let end_bytes = segment.summary.map_or(0, |summary| summary.log_bytes);
    FrameCursor::new(segment, committed, end_bytes, (SEGMENT_HEADER_BYTES as u64, chain), READ_BYTES)
}

/// The second phase of a compaction round: writes the surviving records to new segment files.
pub(super) struct Rewrite<'a> {
    config: &'a LogConfig,
    decode_limits: DecodeLimits,
    now_ms: i64,
    table: &'a KeyTable,
    covered_to: Offset,
    write_buffer: WriteBuffer,
    outputs: Vec<Output>,
    stats: CompactionStats,
    aborted: &'a Aborted,
    free_bytes_min: u64,
    keeps_tombstones: bool,
}

impl<'a> Rewrite<'a> {
    pub(super) fn new(plan: &'a CompactionPlan, table: &'a KeyTable, covered_to: Offset) -> Self {
        let CompactionPlan { config, decode_limits, now_ms, aborted, .. } = plan;
        let decode_limits = *decode_limits;
        let now_ms = *now_ms;
        let write_buffer = WriteBuffer::new();
        let outputs = Vec::new();
        let stats = CompactionStats::default();
        Self {
            config,
            decode_limits,
            now_ms,
            table,
            covered_to,
            write_buffer,
            outputs,
            stats,
            aborted,
            free_bytes_min: plan.free_bytes_min,
            keeps_tombstones: false,
        }
    }

    /// Lets no tombstone expire, because an earlier segment may still have the value that it deletes.
    pub(super) fn keep_tombstones(&mut self) {
        self.keeps_tombstones = true;
    }

    pub(super) fn finish(self) -> (Vec<Output>, CompactionStats) {
        (self.outputs, self.stats)
    }

    /// Rewrites the first of `segments` to a new file, and merges as many of the following segments into it as
    /// possible. Returns the number of segments rewritten.
    pub(super) fn next_group(&mut self, segments: &[Arc<Segment>]) -> Result<usize, CompactionError> {
        let first = &segments[0];
        let before = self.stats;
        let mut writing = Writing::create(&first.context, first.name)?;
        let mut sources = 0;
        for segment in segments {
            if sources > 0 && !self.joins(&writing, &segments[..sources], segment) {
                break;
            }
            self.rewrite_segment(segment, &mut writing)?;
            sources += 1;
        }
        let removed = self.stats.superseded_records + self.stats.expired_tombstones
            - before.superseded_records
            - before.expired_tombstones;
        let tombstones_since_ms = self.tombstones_since(&segments[..sources]);
        let same_clock = first.summary.is_some_and(|summary| summary.tombstones_since_ms == tombstones_since_ms);
        if removed == 0 && sources == 1 && same_clock {
            writing.segment.discard()?;
            return Ok(sources);
        }
        let summary = writing.finish(&mut self.write_buffer, tombstones_since_ms)?;
        self.stats.written_bytes += summary.log_bytes;
        self.outputs.push(Output { sources: segments[..sources].to_vec(), name: first.name, summary });
        Ok(sources)
    }

    /// Returns whether `segment` can be merged with `sources` into one rewritten segment. The result must fit in one
    /// segment, and the tombstones of all merged segments must have expired: a single segment could not keep their
    /// separate expiry times.
    fn joins(&self, writing: &Writing, sources: &[Arc<Segment>], segment: &Arc<Segment>) -> bool {
        let Some(summary) = segment.summary else { return false };
        let fits = writing.segment.end_bytes() + summary.log_bytes <= self.config.segment_bytes
            && summary
                .end_offset
                .distance_from(writing.segment.name.base_offset)
                .is_some_and(|span| span <= u64::from(u32::MAX))
            && summary
                .end_index
                .distance_from(writing.segment.name.base_index)
                .is_some_and(|span| span <= u64::from(u32::MAX));
        let is_settled = |segment: &Arc<Segment>| {
            segment.base_offset() < self.covered_to
                && segment.summary.is_some_and(|summary| self.tombstones_expire(&summary))
        };
        fits && is_settled(segment) && sources.iter().all(is_settled)
    }

    /// Returns when `delete_retention_ms` starts to run for the segment that replaces `sources`: the time by which
    /// every source had been compacted at least once. Returns `None` if some of their records are still uncompacted.
    fn tombstones_since(&self, sources: &[Arc<Segment>]) -> Option<i64> {
        let since = |segment: &Arc<Segment>| {
            let summary = segment.summary?;
            let is_covered = summary.end_offset <= self.covered_to;
            summary.tombstones_since_ms.or(is_covered.then_some(self.now_ms))
        };
        sources.iter().map(since).collect::<Option<Vec<_>>>().and_then(|times| times.into_iter().max())
    }

    fn tombstones_expire(&self, summary: &SegmentSummary) -> bool {
        let retention_ms = i64::try_from(self.config.delete_retention_ms).unwrap_or(i64::MAX);
        let is_due = |since_ms: i64| since_ms.saturating_add(retention_ms) <= self.now_ms;
        !self.keeps_tombstones && summary.tombstones_since_ms.is_some_and(is_due)
    }

    fn rewrite_segment(&mut self, segment: &Segment, writing: &mut Writing) -> Result<(), CompactionError> {
        let expire = segment.summary.is_some_and(|summary| self.tombstones_expire(&summary));
        let mut cursor = cursor(segment);
        while let Some(meta) = cursor.peek()? {
            let (position_bytes, _) = cursor.position();
            let frame = cursor.take(&meta)?;
            self.stats.read_bytes += meta.frame_bytes;
            let unreadable = |error| CompactionError::Batch { position_bytes, base_offset: meta.base_offset, error };
            let kept = self.kept_of(&frame, expire).map_err(unreadable)?;
            writing.add(&mut self.write_buffer, frame, kept)?;
            writing.check_space(self.free_bytes_min)?;
        }
        Ok(())
    }

    /// Returns the part of a frame that compaction keeps. A frame without a batch is kept or removed as a whole.
    fn kept_of(&mut self, frame: &Frame, expire: bool) -> Result<Retained, BatchError> {
        let Some(batch) = frame.batch() else {
            let is_bookkeeping = matches!(
                frame.frame_type(),
                FrameType::NoOp
                    | FrameType::LogStart
                    | FrameType::QueueChange
                    | FrameType::Transaction
                    | FrameType::Tier
            );
            return Ok(if is_bookkeeping { Retained::None } else { Retained::All });
        };
        let header = batch.header();
        if header.is_control() || header.base_offset() >= self.covered_to {
            return Ok(Retained::All);
        }
        if self.aborted.0(&header) {
            self.stats.superseded_records += u64::from(header.record_count());
            return Ok(Retained::None);
        }
        let mut superseded = 0;
        let mut expired = 0;
        let retained = retain_records(&batch, self.decode_limits, |record| {
            let Some(key) = record.key.as_ref().filter(|_| record.offset < self.covered_to) else { return true };
            let is_superseded = self.table.last_offset(key).is_some_and(|last| last > record.offset);
            let is_expired = !is_superseded && expire && record.value.is_none();
            superseded += u64::from(is_superseded);
            expired += u64::from(is_expired);
            !is_superseded && !is_expired
        })?;
        self.stats.superseded_records += superseded;
        self.stats.expired_tombstones += expired;
        // An earlier round may have left an empty batch to preserve a segment's end offset. That batch is obsolete once
        // another frame follows it.
        Ok(if header.record_count() == 0 { Retained::None } else { retained })
    }
}

/// A rewritten segment whose file is not complete yet.
struct Writing {
    segment: NewSegment,
    /// The most recent frame, if compaction dropped it entirely. If it turns out to be the segment's last frame, it is
    /// written without records to preserve the end offset.
    dropped: Option<Frame>,
    /// The length of the file at the last check of the free space.
    checked_bytes: u64,
}

impl Writing {
    fn create(context: &Arc<SegmentContext>, name: SegmentName) -> Result<Self, CompactionError> {
        Ok(Self { segment: NewSegment::create(context, name, Density::Rising)?, dropped: None, checked_bytes: 0 })
    }

    fn add(&mut self, write_buffer: &mut WriteBuffer, frame: Frame, kept: Retained) -> Result<(), CompactionError> {
        let frame = match kept {
            Retained::All => frame,
            Retained::Some(batch) => Frame::data(self.segment.context.seed, frame.stamp(), batch),
            Retained::None => {
                self.dropped = Some(frame);
                return Ok(());
            }
        };
        self.dropped = None;
        Ok(self.segment.write(write_buffer, &frame)?)
    }

    fn check_space(&mut self, free_bytes_min: u64) -> Result<(), CompactionError> {
        if free_bytes_min == 0 || self.segment.end_bytes() < self.checked_bytes + SPACE_CHECK_BYTES {
            return Ok(());
        }
        self.checked_bytes = self.segment.end_bytes();
        let context = &self.segment.context;
        let failed = |error| CompactionError::Io { path: context.dir.clone(), error };
        if context.environment.free_bytes(&context.dir).map_err(failed)? >= free_bytes_min {
            return Ok(());
        }
        Err(failed(io::Error::new(io::ErrorKind::StorageFull, "the disk has no room for one rewritten segment")))
    }

    /// Makes the rewritten segment durable. If its last frame was dropped, first writes that frame without records to
    /// preserve the end offset.
    fn finish(
        mut self,
        write_buffer: &mut WriteBuffer,
        tombstones_since_ms: Option<i64>,
    ) -> Result<SegmentSummary, CompactionError> {
        if let Some(last) = self.dropped.take() {
            let keeps_place = match last.batch() {
                Some(batch) => Frame::data(self.segment.context.seed, last.stamp(), emptied(&batch)),
                None => last,
            };
            self.segment.write(write_buffer, &keeps_place)?;
        }
        Ok(self.segment.finish(tombstones_since_ms)?)
    }
}
