//! A run with every kind of step that changes the disk.

use tidelog_log::LogConfig;

use crate::log_fixture::ORIGIN;
use crate::log_fixture::tracked_log::Step::{
    self, AdvanceRaftStart, AdvanceStart, Append, Checkpoint, Commit, CommitSome, Compact, Pass, Read, Reopen, Reset,
    Retain, Roll, Sync, SyncDuringAppends, Truncate,
};
use crate::log_fixture::tracked_log::{Ending, Failure, TrackedLog};

/// The steps of the run. They cover synced appends, segment rolls, truncations within and across segments, new start
/// offsets, retention, compaction, checkpoints and clean shutdowns.
const PARTS: [&[Step]; 11] = [
    &[Append(3), Sync, Commit, Append(5), Sync, Append(4), Truncate, Append(2), Sync, Checkpoint, Commit],
    &[Append(9), Roll, Append(1), Sync, Truncate, Append(5), SyncDuringAppends(3), Commit, AdvanceStart],
    &[Append(4), Sync, Reopen, Append(3), Sync, Commit, Roll, AdvanceRaftStart, Compact(0)],
    &[Append(4), Sync, Truncate],
    &[Append(3), Sync, Commit, Roll, AdvanceRaftStart, Pass(2_000_000), Compact(2), Read, Sync, Reopen, Truncate],
    &[Append(2), Reopen, Checkpoint],
    &[Append(7), Sync, CommitSome, Truncate],
    &[Append(6), Sync, Commit, Retain, AdvanceStart],
    &[Append(2), Sync, Reopen, Reset],
    &[Append(3), Sync, Roll, Reset],
    &[Append(2), Sync],
];

/// Returns all steps.
pub(super) fn steps() -> Vec<Step> {
    PARTS.concat()
}

/// The segment sizes to test: one much smaller than a 4 KiB page, and one that spans several pages.
pub(super) const SEGMENT_BYTES: [u64; 2] = [800, 12_000];

/// Sets up the simulated machine and the model for a run. Does not create the log yet.
pub(super) fn prepare_run(segment_bytes: u64) -> TrackedLog {
    let config = LogConfig {
        segment_bytes,
        index_interval_bytes: 300,
        retention_bytes: Some(3 * segment_bytes),
        min_cleanable_dirty_ratio: 0.0,
        delete_retention_ms: 1_000_000,
        compaction_buffer_bytes: 64 * 1024,
        ..LogConfig::default()
    };
    TrackedLog::new(segment_bytes, config, ORIGIN)
}

/// Runs all steps, and stops at the first failure.
pub(super) fn run_script(tracked: &mut TrackedLog) -> Result<(), Failure> {
    tracked.open(Ending::PowerCut)?;
    tracked.take_all(&steps())
}
