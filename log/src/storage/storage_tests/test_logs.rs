//! Logs, frames and outcomes for the tests of storage threads.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::{Arc, Mutex};

use tidelog_proto::frame::{Frame, FrameStamp, FrameType};
use tidelog_proto::ids::{Offset, PartitionId, RaftIndex, RaftTerm, TopicId};

use crate::environment::Environment;
use crate::environment::simulated::SimulatedEnvironment;
use crate::storage::{Durability, LogHandle, Outcome, Storage, StorageConfig, outcome};
use crate::{AppendError, Appended, Log, LogConfig, LogIdentity, LogReader, ReadError};

pub(super) const DIR: &str = "/data";

pub(super) fn identity(partition: u32) -> LogIdentity {
    LogIdentity { topic_id: TopicId::new([3; 16]), partition: PartitionId::new(partition) }
}

pub(super) fn open(environment: Arc<dyn Environment>, partition: u32, segment_bytes: u64) -> Log {
    let config = LogConfig { segment_bytes, index_interval_bytes: 64, ..LogConfig::default() };
    let identity = identity(partition);
    Log::open(environment, &identity.dir(Path::new(DIR)), identity, config).unwrap()
}

/// Starts storage threads with this many logs.
pub(super) fn start(
    machine: &SimulatedEnvironment,
    config: &StorageConfig,
    logs: u32,
    segment_bytes: u64,
) -> (Storage, Vec<(LogHandle, LogReader)>) {
    machine.create_dir_all(Path::new(DIR)).unwrap();
    let storage = Storage::start(Arc::new(machine.clone()), Path::new(DIR), config.clone()).unwrap();
    let handles = (0..logs).map(|partition| {
        let log = open(Arc::new(machine.clone()), partition, segment_bytes);
        (storage.add(log.writer).unwrap(), log.reader)
    });
    let handles = handles.collect();
    machine.run_until_idle();
    (storage, handles)
}

/// Returns an internal entry, which takes no offset. Its payload is `value` plus padding.
pub(super) fn frame(identity: LogIdentity, index: u64, value: u64, padding: usize) -> Frame {
    let stamp = FrameStamp {
        term: RaftTerm::new(1),
        index: RaftIndex::new(index),
        // Mark nothing as committed, so that recovery can learn the durable end only from the checkpoint.
        commit_lag: u32::MAX,
        append_time_ms: 0,
    };
    let mut payload = value.to_le_bytes().to_vec();
    payload.resize(8 + padding, 0xee);
    Frame::internal(identity.seed(), FrameType::NoOp, stamp, Offset::new(0), &payload).unwrap()
}

/// Returns one entry per index. Each entry's value equals its index.
pub(super) fn frames(handle: &LogHandle, indexes: std::ops::Range<u64>) -> Vec<Frame> {
    indexes.map(|index| frame(handle.identity(), index, index, 0)).collect()
}

/// Returns the index of the first entry and the values stored in all entries.
pub(super) fn values(reader: &LogReader) -> (u64, Vec<u64>) {
    try_values(reader).unwrap()
}

/// Like [`values`], on a machine that may fail the read.
pub(super) fn try_values(reader: &LogReader) -> Result<(u64, Vec<u64>), ReadError> {
    let start = reader.raft_start();
    let mut frames = Vec::new();
    // A read that fails halfway returns the entries before the failure.
    while start + (frames.len() as u64) < reader.end_index() {
        frames.extend(reader.read_entries(start + frames.len() as u64, reader.end_index(), u64::MAX)?);
    }
    let value = |frame: &Frame| u64::from_le_bytes(frame.payload().unwrap()[..8].try_into().unwrap());
    Ok((start.get(), frames.iter().map(value).collect()))
}

/// Runs a case for each seed that `TIDELOG_SEED` or `TIDELOG_SEEDS` selects, and prints the seed that fails. The second
/// argument of `case` says whether the seed is the only one.
pub(super) fn for_each_seed(seeds_default: u64, mut case: impl FnMut(u64, bool)) {
    let number = |name| std::env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
    let seeds = match number("TIDELOG_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("TIDELOG_SEEDS").unwrap_or(seeds_default),
    };
    let is_only = seeds.end - seeds.start == 1;
    for seed in seeds {
        if let Err(panic) = std::panic::catch_unwind(AssertUnwindSafe(|| case(seed, is_only))) {
            eprintln!("TIDELOG_SEED={seed} fails");
            std::panic::resume_unwind(panic);
        }
    }
}

/// Remembers the order of completions.
#[derive(Clone, Debug, Default)]
pub(super) struct Record(Arc<Mutex<Vec<(u64, bool)>>>);

impl Record {
    /// Returns a completion callback that records `number` and whether the request succeeded.
    pub(super) fn note<T, E>(&self, number: u64) -> impl FnOnce(Result<T, E>) + Send + 'static {
        let notes = Arc::clone(&self.0);
        move |outcome| notes.lock().unwrap().push((number, outcome.is_ok()))
    }

    pub(super) fn take(&self) -> Vec<(u64, bool)> {
        std::mem::take(&mut self.0.lock().unwrap())
    }

    pub(super) fn all_ok(&self) -> bool {
        self.0.lock().unwrap().iter().all(|(_, ok)| *ok)
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().unwrap().len()
    }
}

pub(super) const SEGMENT_BYTES: u64 = 1 << 20;

/// Returns a configuration that disables `syncfs` and makes checkpoints very rare.
pub(super) fn config() -> StorageConfig {
    StorageConfig { syncfs_files_min: None, checkpoint_interval_ms: 1_000_000, ..StorageConfig::default() }
}

pub(super) fn one_log(machine: &SimulatedEnvironment, config: &StorageConfig) -> (Storage, LogHandle, LogReader) {
    let (storage, mut logs) = start(machine, config, 1, SEGMENT_BYTES);
    let (handle, reader) = logs.remove(0);
    (storage, handle, reader)
}

pub(super) fn append(
    handle: &LogHandle,
    indexes: std::ops::Range<u64>,
    durability: Durability,
) -> Outcome<Appended, AppendError> {
    let (completion, appended) = outcome();
    handle.append(frames(handle, indexes), durability, completion).unwrap();
    appended
}

pub(super) fn synced(handle: &LogHandle, indexes: std::ops::Range<u64>) -> Outcome<Appended, AppendError> {
    append(handle, indexes, Durability::Synced)
}

/// Runs all tasks and returns the result of an append, which must have succeeded.
pub(super) fn done(machine: &SimulatedEnvironment, appended: Outcome<Appended, AppendError>) -> Appended {
    machine.run_until_idle();
    appended.try_take().unwrap().unwrap()
}

/// Returns the [`values`] of the first log after a power loss.
pub(super) fn values_after_crash(machine: &SimulatedEnvironment, seed: u64) -> (u64, Vec<u64>) {
    values(&open(Arc::new(machine.crash(seed)), 0, SEGMENT_BYTES).reader)
}

/// Checks that every append has succeeded.
pub(super) fn all_ok(outcomes: impl IntoIterator<Item = Outcome<Appended, AppendError>>) {
    for appended in outcomes {
        appended.try_take().unwrap().unwrap();
    }
}

/// Runs task steps until a condition holds.
pub(super) fn run_until(machine: &SimulatedEnvironment, happened: impl Fn() -> bool) {
    while !happened() {
        assert!(machine.run_one(), "no task is ready before the condition holds");
    }
}

/// Runs task steps until a task has taken the next sync but not started it.
pub(super) fn run_until_taken(machine: &SimulatedEnvironment, storage: &Storage) {
    machine.start_trace();
    run_until(machine, || storage.shared.lock().is_syncing());
}

pub(super) fn syncs_of(trace: &[String], partition: u32) -> usize {
    let log = identity(partition).dir(Path::new(DIR)).join("00000000000000000000-0.log");
    trace.iter().filter(|line| line.contains(&format!(" sync {}:", log.display()))).count()
}

/// Runs `count` task steps.
pub(super) fn steps(machine: &SimulatedEnvironment, count: u64) {
    for _ in 0..count {
        machine.run_one();
    }
}

/// Appends entry `index`. When that is synced, appends entry `index + in_flight`, and so on until an append fails.
pub(super) fn append_on(handle: LogHandle, index: u64, in_flight: u64) {
    let frames = frames(&handle, index..index + 1);
    let next = handle.clone();
    // Ignore a rejected append, which is expected once the machine stops.
    let _ = handle.append(frames, Durability::Synced, move |outcome| {
        if outcome.is_ok() {
            append_on(next, index + in_flight, in_flight);
        }
    });
}
