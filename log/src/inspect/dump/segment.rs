//! Showing the frames of a segment.

use std::io;
use std::path::{Path, PathBuf};

use tidelog_proto::frame::Frame;
use tidelog_proto::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader, SegmentHeaderError};

use super::error::DumpError;
use crate::continuity::{Density, FrameChain};
use crate::damage::Fault;
use crate::identity::{LOG_ENDING, LogIdentity, SegmentName};
use crate::inspect::file_window::FileWindow;
use crate::inspect::finding::{Finding, Reason};
use crate::inspect::segment_walk::{Found, FoundFrame, SegmentWalk};
use crate::segment::later_frames::SegmentBytes;

/// The frames of one segment file, in order.
///
/// Frames with a wrong checksum are reported and skipped. Offsets and indexes must increase, but gaps are accepted,
/// because the segment file alone does not show whether it was compacted.
#[derive(Debug)]
pub struct SegmentDump {
    path: PathBuf,
    header: SegmentHeader,
    walk: SegmentWalk,
    /// An item to return before the next frame is read.
    pending: Option<Pending>,
    is_done: bool,
}

#[derive(Debug)]
enum Pending {
    /// The segment header is damaged, and the damage is not reported yet. The dump uses a header derived from the
    /// file's path.
    Header(SegmentHeaderError),
    /// A frame that is inconsistent with the previous frame. The iterator has already returned the finding, and returns
    /// the frame itself next.
    Frame(FoundFrame),
}

/// An item of a segment file.
#[derive(Debug)]
pub enum SegmentItem {
    /// A frame with valid checksums.
    Frame {
        /// The frame's position in the file.
        position_bytes: u64,
        /// The frame.
        frame: Frame,
    },
    /// A fault of the file.
    Finding(Finding),
    /// Zeros up to the end of the file: allocated but never written.
    Unwritten {
        /// Position in the file at which the zeros start.
        position_bytes: u64,
        /// Number of zero bytes.
        bytes: u64,
    },
}

impl SegmentDump {
    pub(super) fn new(mut window: FileWindow, path: &Path) -> Result<Self, DumpError> {
        let io_error = |error| DumpError::Io { path: path.to_owned(), error };
        let start = window.at(0, SEGMENT_HEADER_BYTES as u64).map_err(io_error)?;
        let (header, pending) = match SegmentHeader::decode(&start) {
            Ok(header) => (header, None),
            Err(error) => {
                let nameless = || DumpError::SegmentHeader { path: path.to_owned(), error };
                (header_by_path(path).ok_or_else(nameless)?, Some(Pending::Header(error)))
            }
        };
        let previous = FrameChain::starting_at(header.base_offset, header.base_index);
        let walk = SegmentWalk::new(window, header, Density::Rising, previous);
        Ok(Self { path: path.to_owned(), header, walk, pending, is_done: false })
    }

    /// Returns the segment's header. If it is damaged, returns a header derived from the file's path.
    #[must_use]
    pub fn header(&self) -> &SegmentHeader {
        &self.header
    }

    /// Returns the length of the file.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.walk.file_bytes()
    }

    fn next_item(&mut self) -> io::Result<Option<SegmentItem>> {
        match self.pending.take() {
            Some(Pending::Header(error)) => return Ok(Some(self.finding(0, Fault::SegmentHeader(error)))),
            Some(Pending::Frame(found)) => return Ok(Some(self.pass(found))),
            None => {}
        }
        let position_bytes = self.walk.tail().position_bytes;
        Ok(match self.walk.look()? {
            Found::Frame(found) => Some(match found.broken_link {
                Some(error) => {
                    self.pending = Some(Pending::Frame(found));
                    self.finding(position_bytes, Fault::Chain(error))
                }
                None => self.pass(found),
            }),
            Found::Damage(fault) => {
                let finding = self.finding(position_bytes, fault);
                self.walk.pass_damage()?;
                Some(finding)
            }
            Found::Unwritten => {
                self.is_done = true;
                Some(SegmentItem::Unwritten { position_bytes, bytes: self.walk.file_bytes() - position_bytes })
            }
            Found::End => None,
        })
    }

    fn pass(&mut self, found: FoundFrame) -> SegmentItem {
        let position_bytes = self.walk.tail().position_bytes;
        self.walk.pass(&found);
        SegmentItem::Frame { position_bytes, frame: found.frame }
    }

    fn finding(&self, position_bytes: u64, fault: Fault) -> SegmentItem {
        let path = self.path.clone();
        let chain = &self.walk.tail().chain;
        SegmentItem::Finding(Finding::at(path, position_bytes, chain, Reason::Segment(fault)))
    }
}

impl Iterator for SegmentDump {
    type Item = Result<SegmentItem, DumpError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_done {
            return None;
        }
        match self.next_item() {
            Ok(item) => item.map(Ok),
            Err(error) => {
                self.is_done = true;
                Some(Err(DumpError::Io { path: self.path.clone(), error }))
            }
        }
    }
}

/// Derives a segment's header from its path.
fn header_by_path(path: &Path) -> Option<SegmentHeader> {
    let name = SegmentName::parse_log(&format!("{}.{LOG_ENDING}", path.file_stem()?.to_str()?))?;
    Some(LogIdentity::of_dir(path.parent()?)?.segment_header(name))
}
