//! Small logs on the simulated machine, for tests.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::sync::Arc;

use tidelog_proto::batch::{BatchBuilder, Compression, DecodeLimits, NewRecord};
use tidelog_proto::frame::{Frame, FrameStamp};
use tidelog_proto::ids::{LeaderEpoch, Offset, PartitionId, RaftIndex, RaftTerm, TopicId};

use crate::environment::Environment;
use crate::environment::simulated::{CrashPoint, SimulatedEnvironment};
use crate::{CleanupPolicy, CompactionStats, Damage, Log, LogConfig, LogIdentity, OpenError};
use crate::{ScrubStep, Scrubbed, Scrubber, SegmentSummary, WriteError};

pub(crate) const IDENTITY: LogIdentity =
    LogIdentity { topic_id: TopicId::new([8; 16]), partition: PartitionId::new(2) };
pub(crate) const DIR: &str = "/log";
pub(crate) const FIRST_SEGMENT: &str = "/log/00000000000000000000-0.log";

/// A sample segment summary in which every field has a different value.
pub(crate) const SUMMARY: SegmentSummary = SegmentSummary {
    end_offset: Offset::new(200),
    end_index: RaftIndex::new(60),
    last_term: RaftTerm::new(5),
    first_append_time_ms: 1_000,
    last_append_time_ms: 2_000,
    max_timestamp: Some(-1),
    is_compacted: true,
    tombstones_since_ms: None,
    log_bytes: 4096,
    log_crc: 0xdead_beef,
};

/// Returns a configuration with small segments that can be compacted at any time.
pub(crate) fn compacting() -> LogConfig {
    LogConfig {
        segment_bytes: 1024,
        index_interval_bytes: 100,
        cleanup_policy: CleanupPolicy::Compact,
        min_cleanable_dirty_ratio: 0.0,
        ..LogConfig::default()
    }
}

pub(crate) fn open(machine: &SimulatedEnvironment, config: LogConfig) -> Result<Log, OpenError> {
    Log::open(Arc::new(machine.clone()), Path::new(DIR), IDENTITY, config)
}

/// Returns the term, index and time for the next entry, with a commit lag that marks no entry as committed.
pub(crate) fn stamp(log: &Log, now_ms: i64) -> FrameStamp {
    FrameStamp {
        term: RaftTerm::new(1),
        index: log.writer.end_index(),
        commit_lag: u32::MAX,
        append_time_ms: now_ms.max(log.writer.last_append_time_ms().unwrap_or(0)),
    }
}

/// Builds the log's next entry from a batch of `records`.
pub(crate) fn entry(log: &Log, now_ms: i64, mut batch: BatchBuilder, records: &[NewRecord<'_>]) -> Frame {
    records.iter().for_each(|record| batch.push(record).unwrap());
    let batch = batch.finish().unwrap().assigned(log.writer.end_offset(), LeaderEpoch::new(1)).unwrap();
    Frame::data(IDENTITY.seed(), stamp(log, now_ms), batch)
}

/// Appends entries with one record each. Their keys repeat.
pub(crate) fn append(log: &mut Log, entries: u64) {
    for _ in 0..entries {
        let key = [u8::try_from(log.writer.end_index().get() % 7).unwrap()];
        let record = NewRecord { key: Some(&key), value: Some(&[7; 30]), ..NewRecord::default() };
        let frame = entry(log, 0, BatchBuilder::new(Compression::None), &[record]);
        log.writer.append(&[frame]).unwrap();
    }
}

/// Syncs and commits everything.
pub(crate) fn commit(log: &mut Log) -> Result<(), WriteError> {
    log.writer.sync()?;
    log.reader.advance_committed(log.writer.end_index()).unwrap();
    Ok(())
}

/// Commits everything, advances the Raft start index to the end, and runs one round of compaction.
pub(crate) fn compact(log: &mut Log, machine: &SimulatedEnvironment) -> Result<Option<CompactionStats>, WriteError> {
    commit(log)?;
    log.writer.advance_start(log.reader.log_start_offset(), log.writer.end_index())?;
    let Some(plan) = log.writer.plan_compaction(machine.now_ms(), DecodeLimits::default()) else { return Ok(None) };
    let compaction = plan.run().map_err(|_| WriteError::Poisoned)?;
    log.writer.install_compaction(compaction).map(Some)
}

/// Runs a scrub pass to its end and returns the damage found.
pub(crate) fn scrub(scrubber: &mut Scrubber, max_bytes: u64) -> (Scrubbed, Vec<Damage>) {
    let mut damages = Vec::new();
    loop {
        match scrubber.step(max_bytes).unwrap() {
            ScrubStep::Read { .. } => {}
            ScrubStep::Damaged { damage, .. } => damages.push(*damage),
            ScrubStep::Finished(scrubbed) => return (scrubbed, damages),
        }
    }
}

/// Changes the contents of a file.
pub(crate) fn change(machine: &SimulatedEnvironment, path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut contents = machine.read_contents(path).unwrap();
    change(&mut contents);
    machine.set_contents(path, &contents);
}

/// Changes a frame to a later version of the format.
pub(crate) fn set_later_version(frame: &mut [u8], is_sound: bool) {
    frame[5] = 2;
    if is_sound {
        let seed = crc32fast::hash(&[&[8; 16][..], &2_u32.to_le_bytes()].concat());
        let mut crc = crc32fast::Hasher::new_with_initial(seed);
        crc.update(&frame[4..]);
        frame[..4].copy_from_slice(&crc.finalize().to_le_bytes());
    }
}

/// Runs `act` and returns every way to crash during it: each of its disk operations, paired with each `CrashPoint`.
pub(crate) fn crashes_during<T>(machine: &SimulatedEnvironment, act: impl FnOnce() -> T) -> Vec<(u64, CrashPoint)> {
    let first = machine.operations();
    drop(act());
    let points = [CrashPoint::Before, CrashPoint::Torn, CrashPoint::After];
    (first..machine.operations()).flat_map(|number| points.map(|point| (number, point))).collect()
}
