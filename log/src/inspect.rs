//! Offline inspection of a log's files. It only reads them, and accepts files with any kind of damage.
//!
//! Files are read by copying, because a mapping would raise SIGBUS if a running broker truncated the last segment.
//! Inspection and recovery use the same code to recognize torn writes.
//!
//! [`dump`] shows one file, [`verify`] checks a whole log and reports all damage, and [`export`] writes its batches as
//! a plain Kafka log. None of them changes a file of the log, and memory is bounded by the largest frame.

mod dump;
mod export;
pub(crate) mod file_window;
mod finding;
mod index_fault;
mod index_file;
mod log_files;
pub(crate) mod segment_walk;
mod verify;

#[cfg(test)]
mod dump_tests;
#[cfg(test)]
mod export_tests;
#[cfg(test)]
mod test_logs;
#[cfg(test)]
mod verify_tests;

pub use dump::{Dump, DumpError, IndexDump, IndexItem, SegmentDump, SegmentItem, dump};
pub use export::{ExportError, Exported, Overwrite, export};
pub use finding::{Finding, Reason, Severity};
pub use index_fault::{IndexFault, IndexFileEntry};
pub use verify::{Observer, Verified, VerifyError, segment_file_bytes, verify};

pub use crate::checkpoint::{Checkpoint, CleanEnd};
pub use crate::index::header::{IndexHeader, IndexKind};
pub use crate::index::sparse::{OffsetEntry, TimeEntry};
