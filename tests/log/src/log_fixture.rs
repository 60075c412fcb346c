//! Shared parts of the tests of the log.
//!
//! - [`seeds`]: chooses the seeds of a test, and prints the command that reproduces a failure
//! - `compacted`: checks what a compaction removed
//! - [`entry_maker`]: generates random consecutive entries
//! - [`model`]: the expected contents of a log, in plain vectors
//! - [`tracked_log`]: a log on a simulated machine, with its model

mod compacted;
pub(crate) mod entry_maker;
pub(crate) mod model;
pub(crate) mod seeds;
pub(crate) mod tracked_log;

use std::path::Path;
use std::sync::Arc;

use tidelog_log::environment::simulated::SimulatedEnvironment;
use tidelog_log::{Log, LogConfig, LogIdentity, OpenError, SegmentName};
use tidelog_proto::ids::{Offset, PartitionId, RaftIndex, TopicId};

/// The partition that every test log belongs to.
pub(crate) const IDENTITY: LogIdentity =
    LogIdentity { topic_id: TopicId::new(*b"a topic's own id"), partition: PartitionId::new(3) };

/// The directory of a log.
pub(crate) const DIR: &str = "/log";

/// The offset and Raft index at which a test log starts by default.
pub(crate) const ORIGIN: SegmentName = SegmentName { base_offset: Offset::new(0), base_index: RaftIndex::new(0) };

/// Opens the log on a simulated machine. If no log exists, creates one at the offset and Raft index of `start`.
pub(crate) fn open(machine: &SimulatedEnvironment, config: &LogConfig, start: SegmentName) -> Result<Log, OpenError> {
    Log::open_at(Arc::new(machine.clone()), Path::new(DIR), IDENTITY, config.clone(), start)
}
