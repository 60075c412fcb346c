//! The log of one partition on a local disk: append, sync, read by offset, Raft index and time, truncate, retention,
//! compaction, recovery. Synchronous, without a network.
//!
//! - [`Log::open`] opens or creates a log. It returns the only [`LogWriter`] and a [`LogReader`], which can be cloned.
//! - [`storage`]: threads that own the writers of many logs and sync them together
//! - [`append_journal`]: one file that makes the small appends of many logs durable
//! - [`retention`] selects the segments to delete, [`LogWriter::plan_compaction`] the segments to compact
//! - [`Scrubber`] searches for damage in the background, [`Repair`] replaces damaged bytes with those of another
//!   replica, and [`SegmentImport`] replaces a log by all segments of another replica
//! - [`inspect`] dumps, verifies and exports files offline
//! - [`data_dir`]: locks a data directory for one process
//! - [`environment`]: the real machine, or a simulated one with crashes, torn writes and bit rot from a seed
//!
//! A log stores [`Frame`](tidelog_proto::frame::Frame)s byte for byte. Each frame is one entry of a Raft log and holds
//! a record batch or an internal entry of the leader. `docs/internals/format.md` specifies the formats.
//!
//! ```
//! use std::sync::Arc;
//!
//! use tidelog_log::environment::RealEnvironment;
//! use tidelog_log::{Log, LogConfig, LogIdentity};
//! use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord};
//! use tidelog_proto::frame::{Frame, FrameStamp};
//! use tidelog_proto::ids::{LeaderEpoch, Offset, PartitionId, RaftTerm, TopicId};
//!
//! let data_dir = tempfile::tempdir()?;
//! let identity = LogIdentity { topic_id: TopicId::new([7; 16]), partition: PartitionId::new(0) };
//! let dir = identity.dir(data_dir.path());
//! let mut log = Log::open(Arc::new(RealEnvironment::new()), &dir, identity, LogConfig::default())?;
//!
//! let mut builder = BatchBuilder::new(Compression::Lz4);
//! builder.push(&NewRecord { timestamp: 1_700_000_000_000, value: Some(b"hello"), ..NewRecord::default() })?;
//! let batch = builder.finish()?.assigned(log.writer.end_offset(), LeaderEpoch::new(1))?;
//! let stamp = FrameStamp {
//!     term: RaftTerm::new(1),
//!     index: log.writer.end_index(),
//!     commit_lag: 1,
//!     append_time_ms: 1_700_000_000_001,
//! };
//! log.writer.append(&[Frame::data(identity.seed(), stamp, batch)])?;
//! log.writer.sync()?; // acknowledge only now
//! log.reader.advance_committed(log.writer.end_index())?; // from now on, reads return slices of the mapped file
//!
//! let read = log.reader.read(Offset::new(0), log.reader.log_end_offset(), 1024 * 1024)?;
//! assert_eq!(read.next_offset, Offset::new(1));
//! log.writer.close()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![deny(unsafe_code)]

pub mod append_journal;
mod checkpoint;
mod compaction;
mod config;
mod continuity;
mod damage;
pub mod data_dir;
pub mod environment;
mod identity;
mod index;
pub mod inspect;
mod mapped_file;
mod mapping;
mod reader;
mod recovery;
mod repair;
pub mod retention;
mod segment;
pub mod small_file;
pub mod storage;
mod view;
mod writer;

#[cfg(test)]
mod log_tests;
#[cfg(test)]
mod sample_log;

pub use compaction::{Compaction, CompactionError, CompactionPlan, CompactionRound, CompactionStats};
pub use config::{CleanupPolicy, ConfigError, LogConfig, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};
pub use continuity::{ChainError, SEAL_PAYLOAD};
pub use damage::{Damage, Fault};
pub use identity::{LogIdentity, SegmentName};
pub use index::header::SegmentSummary;
pub use reader::{LogReader, ReadBatches, ReadError, ReadPlace, SegmentInfo, TimestampOffset};
pub use recovery::{Log, OpenError, OpenReport, Salvage};
pub use repair::log_export::{LogPart, LogSource};
pub use repair::scrub::{ScrubError, ScrubStep, Scrubbed, Scrubber};
pub use repair::segment_import::{ImportGuard, SegmentImport};
pub use repair::{Repair, RepairError, RepairedSegment};
pub use retention::ActiveSegment;
pub use small_file::{SmallFileError, SmallFileFault};
pub use writer::{AppendError, Appended, LogWriter, PendingSync, WriteError};
