//! Verifies the segments of a log in order.

use std::io;
use std::path::PathBuf;

use tidelog_proto::batch::{BatchError, DecodeLimits, RecordBatch};
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_proto::segment_header::SEGMENT_HEADER_BYTES;

use super::observer::{Observer, Verified};
use super::seals::Seals;
use crate::checkpoint::Checkpoint;
use crate::continuity::{Density, FrameChain};
use crate::damage::Fault;
use crate::identity::{LOG_ENDING, SegmentName};
use crate::inspect::file_window::FileWindow;
use crate::inspect::finding::{Finding, Reason, Severity};
use crate::inspect::log_files::LogFiles;
use crate::inspect::segment_walk::{Found, FoundFrame, SegmentWalk};
use crate::segment::later_frames::SegmentBytes;
use crate::segment::scan::{check_header, density_of};
use crate::segment::tail::SegmentTail;

/// A verification in progress.
pub(super) struct Verification<'a> {
    pub(super) files: &'a LogFiles,
    observer: &'a mut dyn Observer,
    verified: Verified,
    /// The offset, index, term and append time from which the next segment must continue.
    previous: FrameChain,
    /// The file of the current segment.
    path: PathBuf,
    /// Whether part of the current segment is damaged or was skipped. If so, its end and checksum are unreliable.
    is_damaged: bool,
    /// How many bytes of the current segment have been reported to the observer as progress.
    reported_bytes: u64,
}

impl<'a> Verification<'a> {
    pub(super) fn new(files: &'a LogFiles, observer: &'a mut dyn Observer) -> Self {
        let checkpoint = files.sound_checkpoint();
        let place = match (files.segments.first(), checkpoint) {
            (Some(first), _) => (first.base_offset, first.base_index),
            (None, Some(checkpoint)) => (checkpoint.log_start_offset, checkpoint.raft_start),
            (None, None) => (Offset::ZERO, RaftIndex::ZERO),
        };
        let verified = Verified {
            identity: files.context.identity,
            segments: files.segments.len() as u64,
            frames: 0,
            batches: 0,
            records: 0,
            frame_bytes: 0,
            log_start_offset: checkpoint.map(|checkpoint| checkpoint.log_start_offset),
            end_offset: place.0,
            end_index: place.1,
            damages: 0,
            notes: 0,
        };
        let previous = FrameChain::starting_at(place.0, place.1);
        Self { files, observer, verified, previous, path: PathBuf::new(), is_damaged: false, reported_bytes: 0 }
    }

    pub(super) fn run(mut self) -> Verified {
        let files = self.files;
        self.look_at_strays();
        self.check_small_files();
        self.check_start();
        for (number, name) in files.segments.iter().enumerate() {
            if self.observer.is_done() {
                break;
            }
            self.path = files.path(*name, LOG_ENDING);
            let closed_here = |checkpoint: &&Checkpoint| {
                checkpoint.clean_end.is_some_and(|clean_end| clean_end.last_segment == *name)
            };
            match (files.segments.get(number + 1), files.sound_checkpoint().filter(closed_here)) {
                (Some(next), _) => self.check_sealed(*name, *next),
                (None, Some(checkpoint)) => self.check_closed(*name, checkpoint),
                (None, None) => self.check_unsealed(*name),
            }
        }
        self.verified
    }

    /// Checks a segment that is followed by another one.
    fn check_sealed(&mut self, name: SegmentName, next: SegmentName) {
        let mut seals = Seals::open(self.files, name);
        let whole = self.walk_sealed(name, Some(next), &mut seals);
        let mut is_short = false;
        if let Some(walk) = &whole {
            let end = walk.tail().chain;
            is_short = end.next_index < next.base_index || end.next_offset < next.base_offset;
            if is_short {
                self.report_at(walk.tail(), Reason::Segment(Fault::MissingBefore { found: next.base_index }));
            } else if end.next() != (next.base_offset, next.base_index) {
                self.report_at(walk.tail(), Reason::Overlap { next_base_index: next.base_index });
            }
        }
        self.finish_seals(seals, whole.as_ref(), is_short);
        self.previous = FrameChain { next_offset: next.base_offset, next_index: next.base_index, ..self.previous };
    }

    /// Checks the last segment of a cleanly closed log.
    fn check_closed(&mut self, name: SegmentName, checkpoint: &Checkpoint) {
        let mut seals = Seals::open(self.files, name);
        let whole = self.walk_sealed(name, None, &mut seals);
        let is_short = whole.as_ref().is_some_and(|walk| self.check_reaches(walk.tail(), checkpoint.durable_end));
        if let (Some(walk), Some(clean), false) = (&whole, checkpoint.clean_end, is_short)
            && (clean.position_bytes, walk.file_bytes()) != (walk.tail().position_bytes, clean.position_bytes)
        {
            let last_segment = clean.last_segment;
            let position_bytes = clean.position_bytes;
            self.report_at(walk.tail(), Reason::CleanEnd { last_segment, position_bytes });
        }
        self.finish_seals(seals, whole.as_ref(), is_short);
    }

    /// Checks the last segment of a log that was not closed. It may have a torn tail above the durable end.
    fn check_unsealed(&mut self, name: SegmentName) {
        if let Some(walk) = self.walk(name, Density::Dense, None) {
            self.check_reaches(walk.tail(), self.durable_end());
        }
    }

    fn durable_end(&self) -> RaftIndex {
        self.files.sound_checkpoint().map_or(RaftIndex::ZERO, |checkpoint| checkpoint.durable_end)
    }

    /// Checks a segment that was synced completely, and so cannot have a torn tail. See [`Verification::walk`].
    fn walk_sealed(&mut self, name: SegmentName, next: Option<SegmentName>, seals: &mut Seals) -> Option<SegmentWalk> {
        let may_be_compacted = || {
            let raft_start = self.files.sound_checkpoint().map(|checkpoint| checkpoint.raft_start);
            next.zip(raft_start).is_some_and(|(next, raft_start)| next.base_index <= raft_start)
        };
        let density = match seals.summary() {
            Some(summary) => density_of(Some(&summary)),
            // Only the index headers record whether a segment was compacted. If they are missing, allow gaps in any
            // segment that compaction could have rewritten.
            None if may_be_compacted() => Density::Rising,
            None => Density::Dense,
        };
        self.walk(name, density, Some(seals))
    }

    /// Checks the header and all frames of a segment. If they are intact, returns the walk, positioned at the segment's
    /// end. `seals` holds the index files of a sealed segment; if it is `None`, a torn tail is allowed.
    fn walk(&mut self, name: SegmentName, density: Density, seals: Option<&mut Seals>) -> Option<SegmentWalk> {
        let mut walk = self.start_walk(name, density)?;
        if let Err(error) = self.walk_frames(&mut walk, seals) {
            self.is_damaged = true;
            self.report_at(walk.tail(), Reason::Unreadable(error));
        }
        self.report_progress(walk.file_bytes());
        self.previous = walk.tail().chain;
        (self.verified.end_offset, self.verified.end_index) = self.previous.next();
        (!self.is_damaged && !self.observer.is_done()).then_some(walk)
    }

    /// Checks the header of a segment. Returns `None` if its frames cannot be checked.
    fn start_walk(&mut self, name: SegmentName, density: Density) -> Option<SegmentWalk> {
        let context = &self.files.context;
        self.reported_bytes = 0;
        let opened = FileWindow::open(context.environment.as_ref(), &self.path).and_then(|mut window| {
            let header = check_header(context, name, &window.at(0, SEGMENT_HEADER_BYTES as u64)?);
            Ok((window, header))
        });
        let (window, fault) = match opened {
            Ok((window, header)) => (Some(window), header.err().map(Reason::Segment)),
            Err(error) => {
                let is_gone = error.kind() == io::ErrorKind::NotFound
                    && matches!(self.files.is_still_there(&self.path), Ok(false));
                (None, Some(if is_gone { Reason::RemovedMeanwhile } else { Reason::Unreadable(error) }))
            }
        };
        self.is_damaged = fault.is_some();
        let is_foreign = matches!(fault, Some(Reason::Segment(Fault::ForeignSegment)));
        if let Some(reason) = fault {
            let start = FrameChain::starting_at(name.base_offset, name.base_index);
            self.report(Finding::at(self.path.clone(), 0, &start, reason));
        }
        // The stored header may be damaged, so derive the header from the segment's name.
        let header = context.header(name);
        window.filter(|_| !is_foreign).map(|window| SegmentWalk::new(window, header, density, self.previous))
    }

    fn walk_frames(&mut self, walk: &mut SegmentWalk, mut seals: Option<&mut Seals>) -> io::Result<()> {
        let mut durable_end = None;
        while !self.observer.is_done() {
            let found = walk.look()?;
            let fault = match &found {
                Found::Frame(frame) => frame.broken_link.map(Fault::Chain),
                Found::Damage(fault) => Some(fault.clone()),
                Found::Unwritten if seals.is_some() => {
                    let bytes = walk.file_bytes() - walk.tail().position_bytes;
                    self.report_at(walk.tail(), Reason::UnwrittenEnd { bytes });
                    return Ok(());
                }
                Found::Unwritten | Found::End => return Ok(()),
            };
            if let Some(fault) = fault {
                if seals.is_none() && self.is_torn(walk, &fault, &mut durable_end)? {
                    self.report_at(walk.tail(), Reason::TornTail(fault));
                    return Ok(());
                }
                self.is_damaged = true;
                self.report_at(walk.tail(), Reason::Segment(fault));
            }
            match found {
                Found::Frame(frame) => {
                    if let Some(seals) = seals.as_mut().filter(|_| !self.is_damaged) {
                        seals.check_entries_at(walk.tail(), &frame.meta);
                    }
                    self.pass(walk, &frame);
                }
                _ => walk.pass_damage()?,
            }
        }
        Ok(())
    }

    /// Returns whether recovery would treat a fault as a torn write. That depends on which entries were durable, so the
    /// frames after the first fault are searched for evidence. The search covers the rest of the segment, so its result
    /// is cached in `durable_end` for later faults.
    fn is_torn(&self, walk: &mut SegmentWalk, fault: &Fault, durable_end: &mut Option<RaftIndex>) -> io::Result<bool> {
        let durable_end = match durable_end {
            Some(durable_end) => *durable_end,
            None => {
                let committed_end = walk.committed_end_behind()?.unwrap_or(RaftIndex::ZERO);
                *durable_end.insert(committed_end.max(self.durable_end()))
            }
        };
        Ok(walk.tail().chain.next_index >= durable_end && !walk.is_of_newer_release(fault)?)
    }

    /// Counts an intact frame and moves past it.
    fn pass(&mut self, walk: &mut SegmentWalk, found: &FoundFrame) {
        self.verified.frames += 1;
        self.verified.frame_bytes += found.meta.frame_bytes;
        if let Some(batch) = found.frame.batch() {
            self.verified.batches += 1;
            self.verified.records += u64::from(batch.header().record_count());
            if let Err(error) = walk_records(&batch) {
                let index = Some(found.meta.stamp.index);
                let offset = Some(found.meta.base_offset);
                let path = self.path.clone();
                let position_bytes = walk.tail().position_bytes;
                self.report(Finding { path, position_bytes, index, offset, reason: Reason::Records(error) });
            }
        }
        self.observer.passed(&found.frame);
        walk.pass(found);
        self.report_progress(walk.tail().position_bytes);
    }

    /// Reports the progress in the segment to the observer.
    fn report_progress(&mut self, position_bytes: u64) {
        self.observer.read_bytes(position_bytes.saturating_sub(self.reported_bytes));
        self.reported_bytes = position_bytes;
    }

    /// Reports a finding if the log ends before `durable_end`, or before the log start that its checkpoint records.
    /// Returns `true` only in the first case.
    fn check_reaches(&mut self, tail: &SegmentTail, durable_end: RaftIndex) -> bool {
        let end = tail.chain;
        if end.next_index < durable_end {
            self.report_at(tail, Reason::Segment(Fault::EndsEarly { durable: last_before(durable_end) }));
            return true;
        }
        if let Some(checkpoint) = self.files.sound_checkpoint() {
            let log_start_offset = checkpoint.log_start_offset;
            let raft_start = checkpoint.raft_start;
            if end.next_offset < log_start_offset || end.next_index < raft_start {
                self.report_at(tail, Reason::EndsBeforeStart { log_start_offset, raft_start });
            }
        }
        false
    }

    fn finish_seals(&mut self, seals: Seals, whole: Option<&SegmentWalk>, is_short: bool) {
        for finding in seals.finish(whole.map(SegmentWalk::tail), is_short) {
            self.report(finding);
        }
    }

    /// Reports a finding at a position in the current segment.
    fn report_at(&mut self, tail: &SegmentTail, reason: Reason) {
        self.report(Finding::at(self.path.clone(), tail.position_bytes, &tail.chain, reason));
    }

    pub(super) fn report(&mut self, finding: Finding) {
        match finding.reason.severity() {
            Severity::Damage => self.verified.damages += 1,
            Severity::Note => self.verified.notes += 1,
        }
        self.observer.found(finding);
    }
}

/// Decodes every record of a batch.
fn walk_records(batch: &RecordBatch) -> Result<(), BatchError> {
    batch.records(DecodeLimits::default())?.try_for_each(|record| record.map(drop))
}

pub(super) fn last_before(end: RaftIndex) -> RaftIndex {
    RaftIndex::new(end.get().saturating_sub(1))
}
