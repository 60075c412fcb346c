//! The findings of an inspection, with their exact position.

use std::fmt;
use std::io;
use std::path::PathBuf;

use tidelog_proto::batch::BatchError;
use tidelog_proto::ids::{Offset, RaftIndex};

use super::index_fault::IndexFault;
use crate::continuity::FrameChain;
use crate::damage::{Damage, Fault};
use crate::identity::{LogIdentity, SegmentName};
use crate::small_file::SmallFileFault;

/// Something that an inspection found in a log's directory: either damage or a harmless note.
#[derive(Debug)]
pub struct Finding {
    /// The file, or the directory if a file is missing.
    pub path: PathBuf,
    /// Position in the file at which the affected bytes start.
    pub position_bytes: u64,
    /// The affected Raft index, if any: for a damaged frame, the index expected there.
    pub index: Option<RaftIndex>,
    /// The affected offset, if any: for a damaged frame, the offset expected there.
    pub offset: Option<Offset>,
    /// The kind of the finding.
    pub reason: Reason,
}

/// The severity of a [`Finding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// Bytes are damaged or missing.
    Damage,
    /// The finding is harmless. It can occur in an intact log, for example after a crash.
    Note,
}

/// The kind of a [`Finding`].
#[derive(Debug, thiserror::Error)]
pub enum Reason {
    // Damage to the log's content.
    /// Bytes of a segment are damaged or missing.
    #[error("{0}")]
    Segment(Fault),
    /// The records of an intact batch cannot be decoded.
    #[error("the records cannot be decoded: {0}")]
    Records(BatchError),
    /// The next segment repeats entries of this one.
    #[error("the segment ends here but the next one starts at raft index {next_base_index}")]
    Overlap {
        /// The first index of the next segment.
        next_base_index: RaftIndex,
    },
    /// There are segments but no checkpoint, so the durable end is unknown.
    #[error("the checkpoint is missing, so the durable end is unknown")]
    CheckpointMissing,
    /// The checkpoint, or the manifest of a compaction, is damaged.
    #[error("{0}")]
    SmallFile(SmallFileFault),
    /// The checkpoint belongs to another partition.
    #[error("the checkpoint belongs to {found}")]
    ForeignCheckpoint {
        /// The other partition.
        found: LogIdentity,
    },
    /// The log's end differs from the end that the checkpoint recorded at the clean shutdown.
    #[error("the log was closed at byte {position_bytes} of {last_segment}.log, but that is not its end")]
    CleanEnd {
        /// The last segment according to the checkpoint.
        last_segment: SegmentName,
        /// The end position of the last segment according to the checkpoint.
        position_bytes: u64,
    },
    /// The log ends before the start offset or start index recorded in its checkpoint.
    #[error("the log ends here but starts at offset {log_start_offset} and raft index {raft_start}")]
    EndsBeforeStart {
        /// First offset that is kept, according to the checkpoint.
        log_start_offset: Offset,
        /// First index that is kept, according to the checkpoint.
        raft_start: RaftIndex,
    },
    /// A compacted segment awaits installation, but its length differs from the length in its manifest.
    #[error("the compacted segment has {file_bytes} bytes but its manifest says {log_bytes}")]
    WaitingLength {
        /// Length according to the manifest.
        log_bytes: u64,
        /// Length of the file.
        file_bytes: u64,
    },
    /// An I/O error.
    #[error("cannot be read: {0}")]
    Unreadable(io::Error),

    // Damage to files that can be rebuilt from the segments.
    /// An index file is damaged, missing or not written yet. A missing or unwritten index does not count as damage.
    #[error("{0}")]
    Index(IndexFault),

    // Harmless findings (`Severity::Note`).
    /// An unfinished write that was never acknowledged. It is truncated when the log is opened.
    #[error("torn tail, truncated when the log is opened: {0}")]
    TornTail(Fault),
    /// The file of a sealed segment has zeros after its last frame.
    #[error("{bytes} unwritten bytes follow the last frame")]
    UnwrittenEnd {
        /// Number of zero bytes.
        bytes: u64,
    },
    /// A file left behind by an interrupted operation. It is removed when the log is opened.
    #[error("left over from an interrupted step, removed when the log is opened")]
    LeftOver,
    /// A file that does not belong to a log. It is left alone.
    #[error("unknown file, left alone")]
    UnknownFile,
    /// An interrupted installation of compacted segments. Opening the log finishes it. The inspection covers the
    /// segments as they will be after the installation.
    #[error("an interrupted compaction, finished when the log is opened")]
    SwapPending,
    /// The file was removed during the inspection: the log is in use.
    #[error("removed during the inspection: the log is in use")]
    RemovedMeanwhile,
}

impl Reason {
    /// Returns the severity.
    #[must_use]
    pub fn severity(&self) -> Severity {
        match self {
            Self::Segment(_)
            | Self::Records(_)
            | Self::Overlap { .. }
            | Self::CheckpointMissing
            | Self::SmallFile(_)
            | Self::ForeignCheckpoint { .. }
            | Self::CleanEnd { .. }
            | Self::EndsBeforeStart { .. }
            | Self::WaitingLength { .. }
            | Self::Unreadable(_) => Severity::Damage,
            Self::Index(IndexFault::NotSealed | IndexFault::Missing) => Severity::Note,
            Self::Index(_) => Severity::Damage,
            Self::TornTail(_)
            | Self::UnwrittenEnd { .. }
            | Self::LeftOver
            | Self::UnknownFile
            | Self::SwapPending
            | Self::RemovedMeanwhile => Severity::Note,
        }
    }

    /// Returns whether records may be lost or wrong. This is false for a damaged index, which can be rebuilt from its
    /// segment.
    #[must_use]
    pub fn concerns_records(&self) -> bool {
        self.severity() == Severity::Damage && !matches!(self, Self::Index(_))
    }
}

impl Finding {
    /// Creates a finding about a file, without a Raft index or offset.
    pub(super) fn in_file(path: PathBuf, position_bytes: u64, reason: Reason) -> Self {
        Self { path, position_bytes, index: None, offset: None, reason }
    }

    /// Creates a finding about a position in a segment. `chain` holds the Raft index and the offset that were expected
    /// there.
    pub(super) fn at(path: PathBuf, position_bytes: u64, chain: &FrameChain, reason: Reason) -> Self {
        Self { path, position_bytes, index: Some(chain.next_index), offset: Some(chain.next_offset), reason }
    }
}

impl From<Damage> for Finding {
    fn from(damage: Damage) -> Self {
        let Damage { path, position_bytes, index, offset, fault } = damage;
        Self { path, position_bytes, index: Some(index), offset: Some(offset), reason: Reason::Segment(fault) }
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Damage => "damage",
            Self::Note => "note",
        })
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, position_bytes, index, offset, reason } = self;
        write!(f, "{} at byte {position_bytes}", path.display())?;
        match (index, offset) {
            (Some(index), Some(offset)) => write!(f, " (raft index {index}, offset {offset})")?,
            (Some(index), None) => write!(f, " (raft index {index})")?,
            (None, Some(offset)) => write!(f, " (offset {offset})")?,
            (None, None) => {}
        }
        write!(f, ": {reason}")
    }
}
