//! Background search for damage: sealed segments are read again and compared with their checksums.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_proto::segment_header::SEGMENT_HEADER_BYTES;

use crate::continuity::FrameChain;
use crate::damage::{Damage, Fault};
use crate::environment::Shortage;
use crate::index::header::SegmentSummary;
use crate::inspect::file_window::FileWindow;
use crate::inspect::segment_walk::{Found, SegmentWalk};
use crate::reader::LogReader;
use crate::segment::Segment;
use crate::segment::later_frames::SegmentBytes;
use crate::segment::scan::{check_header, density_of};
use crate::view::SharedLog;

/// Reads the sealed segments of an open log repeatedly, in steps of a chosen size, and verifies all checksums,
/// including the checksum over each whole segment. The log stays fully usable meanwhile.
///
/// Only segments below the committed end are read, because the others may still change. They are read by system calls
/// instead of a mapping, so that a bad sector causes an error here instead of a signal elsewhere. The system calls use
/// the page cache, so corruption on disk is found only after the affected page has been evicted.
#[derive(Debug)]
pub struct Scrubber {
    shared: Arc<SharedLog>,
    /// The pass continues with the first segment at or after this index.
    next_index: RaftIndex,
    current: Option<Current>,
    pass: Scrubbed,
}

/// A segment that is being read.
#[derive(Debug)]
struct Current {
    segment: Arc<Segment>,
    summary: SegmentSummary,
    /// The position in the segment; `None` before the first step.
    walk: Option<SegmentWalk>,
}

/// The totals of one [`Scrubber`] pass over all segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Segments that were read to their end or to their first damage.
    pub segments: u64,
    /// Bytes read.
    pub bytes: u64,
    /// Damaged segments.
    pub damaged: u64,
}

/// The result of a step of a [`Scrubber`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScrubStep {
    /// Some bytes were read, and the pass continues.
    Read {
        /// Number of bytes.
        bytes: u64,
    },
    /// A segment is damaged. The next step continues with the segment after it.
    Damaged {
        /// Number of bytes read.
        bytes: u64,
        /// The first damage in the segment.
        damage: Box<Damage>,
    },
    /// The pass is complete. The next step starts another one.
    Finished(Scrubbed),
}

impl LogReader {
    /// Creates a scrubber for this log. Its first step starts a pass.
    #[must_use]
    pub fn scrubber(&self) -> Scrubber {
        self.scrubber_from(RaftIndex::ZERO)
    }

    /// Creates a scrubber whose first pass resumes at an earlier [`Scrubber::position`].
    #[must_use]
    pub fn scrubber_from(&self, position: RaftIndex) -> Scrubber {
        Scrubber { shared: Arc::clone(&self.shared), next_index: position, current: None, pass: Scrubbed::default() }
    }
}

impl Scrubber {
    /// Returns how far the pass has come: every segment that starts below this index is done.
    #[must_use]
    pub fn position(&self) -> RaftIndex {
        self.current.as_ref().map_or(self.next_index, |current| current.segment.base_index())
    }

    /// Checks up to `max_bytes` of frames, and at least one frame. May prefetch up to 1 MiB more.
    ///
    /// # Errors
    /// A segment could not be read. The next step continues with the segment after it, or with the same one after a
    /// [`Shortage`].
    pub fn step(&mut self, max_bytes: u64) -> Result<ScrubStep, ScrubError> {
        let Some(mut current) = self.current.take().or_else(|| self.next_segment()) else {
            self.next_index = RaftIndex::ZERO;
            return Ok(ScrubStep::Finished(std::mem::take(&mut self.pass)));
        };
        let start_bytes = current.position_bytes();
        let outcome = current.read(max_bytes);
        let bytes = current.position_bytes() - start_bytes;
        self.pass.bytes += bytes;
        match outcome {
            Ok(Progress::More) => self.current = Some(current),
            Ok(Progress::End) => self.pass.segments += 1,
            // Retention or compaction has removed the segment meanwhile.
            Ok(Progress::Damaged(_)) | Err(_) if !self.is_in_log(&current.segment) => {}
            Ok(Progress::Damaged(fault)) => {
                self.pass.segments += 1;
                self.pass.damaged += 1;
                let damage = current.damage(fault);
                self.shared.report(&damage);
                return Ok(ScrubStep::Damaged { bytes, damage });
            }
            Err(error) => {
                if Shortage::of(&error).is_some() {
                    self.next_index = current.segment.base_index();
                }
                return Err(current.unreadable(error));
            }
        }
        Ok(ScrubStep::Read { bytes })
    }

    /// Returns the next sealed segment below the committed end.
    fn next_segment(&mut self) -> Option<Current> {
        // Load the committed end before the view. Committed entries are never truncated, so an older committed end is
        // still valid for a newer view.
        let committed = self.shared.committed();
        let view = self.shared.view.load();
        let segment = view.segments.get(view.segments.partition_point(|done| done.base_index() < self.next_index))?;
        let summary = segment.summary.filter(|summary| committed.covers(segment, summary.log_bytes))?;
        self.next_index = segment.base_index().next();
        Some(Current { segment: Arc::clone(segment), summary, walk: None })
    }

    fn is_in_log(&self, segment: &Arc<Segment>) -> bool {
        self.shared.view.load().segments.iter().any(|kept| Arc::ptr_eq(kept, segment))
    }
}

/// The result of checking the next part of a segment.
enum Progress {
    More,
    /// The end of the segment was reached, and the segment is intact.
    End,
    /// A fault at the current position.
    Damaged(Fault),
}

impl Current {
    fn read(&mut self, max_bytes: u64) -> io::Result<Progress> {
        let log_bytes = self.summary.log_bytes;
        let walk = match &mut self.walk {
            Some(walk) => walk,
            None => match open(&self.segment, &self.summary)? {
                Ok(walk) => self.walk.insert(walk),
                Err(fault) => return Ok(Progress::Damaged(fault)),
            },
        };
        walk.read_at_once(max_bytes);
        let start_bytes = walk.tail().position_bytes;
        loop {
            let read_bytes = walk.tail().position_bytes - start_bytes;
            match walk.look()? {
                Found::Frame(found) => {
                    if read_bytes > 0 && read_bytes + found.meta.frame_bytes > max_bytes {
                        return Ok(Progress::More);
                    }
                    if let Some(error) = found.broken_link {
                        return Ok(Progress::Damaged(Fault::Chain(error)));
                    }
                    walk.pass(&found);
                }
                Found::Damage(fault) => return Ok(Progress::Damaged(fault)),
                Found::End if walk.tail().position_bytes == log_bytes => break,
                Found::Unwritten | Found::End => {
                    let durable = RaftIndex::new(self.summary.end_index.get().saturating_sub(1));
                    return Ok(Progress::Damaged(Fault::EndsEarly { durable }));
                }
            }
        }
        let stored = self.summary.log_crc;
        let computed = walk.tail().summary().log_crc;
        if stored == computed {
            return Ok(Progress::End);
        }
        Ok(Progress::Damaged(Fault::SealedChecksum { stored, computed }))
    }

    fn position_bytes(&self) -> u64 {
        self.walk.as_ref().map_or(SEGMENT_HEADER_BYTES as u64, |walk| walk.tail().position_bytes)
    }

    fn start(&self) -> (u64, FrameChain) {
        (0, FrameChain::starting_at(self.segment.base_offset(), self.segment.base_index()))
    }

    /// Returns the current byte position, and the index and offset expected there.
    fn position(&self) -> (u64, FrameChain) {
        self.walk.as_ref().map_or_else(|| self.start(), |walk| (walk.tail().position_bytes, walk.tail().chain))
    }

    fn damage(&self, fault: Fault) -> Box<Damage> {
        // A wrong checksum over the whole segment does not locate the damage, so report it at the segment's start.
        let is_everywhere = matches!(fault, Fault::SealedChecksum { .. });
        let (position_bytes, chain) = if is_everywhere { self.start() } else { self.position() };
        Damage::at(self.segment.log_path(), position_bytes, &chain, fault)
    }

    fn unreadable(&self, error: io::Error) -> ScrubError {
        let (position_bytes, FrameChain { next_index: index, next_offset: offset, .. }) = self.position();
        ScrubError { path: self.segment.log_path(), position_bytes, index, offset, error }
    }
}

/// Opens a segment after checking its header.
fn open(segment: &Segment, summary: &SegmentSummary) -> io::Result<Result<SegmentWalk, Fault>> {
    let mut window = FileWindow::of_file(segment.open_file()?, summary.log_bytes)?;
    let start = window.at(0, SEGMENT_HEADER_BYTES as u64)?;
    let previous = FrameChain::starting_at(segment.base_offset(), segment.base_index());
    Ok(check_header(&segment.context, segment.name, &start)
        .map(|header| SegmentWalk::new(window, header, density_of(Some(summary)), previous)))
}

/// A segment that could not be read.
#[derive(Debug, thiserror::Error)]
#[error("{path} from byte {position_bytes} on (raft index {index}, offset {offset}): {error}")]
pub struct ScrubError {
    /// The segment file.
    pub path: PathBuf,
    /// The first byte that could not be read.
    pub position_bytes: u64,
    /// The first Raft index that could not be read.
    pub index: RaftIndex,
    /// The first offset that could not be read.
    pub offset: Offset,
    /// The I/O error.
    pub error: io::Error,
}

impl ScrubError {
    /// Returns whether reading again may succeed.
    #[must_use]
    pub fn retriable(&self) -> bool {
        true
    }
}
