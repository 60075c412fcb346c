//! Runs logs with a tiny append journal through several lives of a machine. They are appended to, truncated, reset,
//! closed, abandoned and deleted, while writes and syncs fail. Each life ends with a power loss or a kill. Whenever a log
//! is opened, it must have every acknowledged entry, and none that was removed.
//!
//! `TIDELOG_SEED=n cargo test -p tidelog-log journal_crash_tests` runs one case and prints its trace.
//! `TIDELOG_SEEDS=n` runs this many cases; a full run has 3000.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tidelog_proto::frame::{Frame, FrameStamp, FrameType};
use tidelog_proto::ids::{Offset, RaftIndex, RaftTerm};

use super::test_logs::{DIR, for_each_seed, identity, try_values, values};
use crate::append_journal::missing_records;
use crate::environment::Environment;
use crate::environment::simulated::{CrashPoint, FaultTarget, Rng, SimulatedEnvironment};
use crate::storage::{Completion, Durability, LogHandle, Request, Storage, StorageConfig, outcome};
use crate::{Log, LogConfig, LogIdentity, LogWriter, OpenError, SegmentName, WriteError};

const SEEDS_DEFAULT: u64 = 400;
const LIVES: u32 = 3;

#[test]
fn journaled_entries_survive_every_crash_and_fault() {
    let mut completed = 0;
    for_each_seed(SEEDS_DEFAULT, |seed, is_traced| completed += Case::new(seed, is_traced).run());
    assert!(completed > 0, "no log needed the journal, so nothing was tested");
}

/// A log, and what it may hold when it is next opened.
struct TestedLog {
    identity: LogIdentity,
    handle: Option<LogHandle>,
    /// The value of each index. The log has a range of them.
    values: Vec<u64>,
    /// The log must reach this index.
    acknowledged_end: Arc<AtomicU64>,
    /// The frames claim that the entries below this index are committed and durable.
    committed_end: u64,
    /// Where the log starts if its last reset has taken effect.
    reset_start: u64,
    has_failed: Arc<AtomicBool>,
}

struct Case {
    rng: Rng,
    machine: SimulatedEnvironment,
    config: LogConfig,
    logs: Vec<TestedLog>,
    next_value: u64,
    is_traced: bool,
}

impl Case {
    fn new(seed: u64, is_traced: bool) -> Self {
        let mut rng = Rng::new(seed);
        let machine = SimulatedEnvironment::new(rng.next_u64());
        machine.create_dir_all(Path::new(DIR)).unwrap();
        let config = LogConfig { segment_bytes: [4096, 1 << 20][rng.index(2)], ..LogConfig::default() };
        let logs = (0..=u32::try_from(rng.below(4)).unwrap()).map(|partition| TestedLog::new(identity(partition)));
        Self { rng, machine, config, logs: logs.collect(), next_value: 0, is_traced }
    }

    /// Returns how often a power loss has left a log incomplete.
    fn run(mut self) -> usize {
        let mut incomplete = 0;
        for _ in 0..LIVES {
            self.machine.start_trace();
            self.live();
            self.follow_trace();
            self.machine =
                if self.rng.percent(25) { self.machine.kill() } else { self.machine.crash(self.rng.next_u64()) };
            incomplete += missing_records(&self.machine, Path::new(DIR)).unwrap().len();
        }
        // A log also completes itself, without a storage.
        for log in &mut self.logs {
            let dir = log.identity.dir(Path::new(DIR));
            let opened = Log::open(Arc::new(self.machine.clone()), &dir, log.identity, self.config.clone());
            log.check(values(&opened.unwrap().reader));
        }
        incomplete
    }

    /// Starts the storage, and sends it requests until the machine stops.
    fn live(&mut self) {
        self.logs.iter_mut().for_each(|log| log.handle = None);
        if self.rng.percent(30) {
            self.plan_fault(8);
        }
        if self.rng.percent(50) {
            let point = [CrashPoint::Before, CrashPoint::Torn, CrashPoint::After][self.rng.index(3)];
            let operations_max = [20, 400][self.rng.index(2)];
            self.machine.crash_at(self.machine.operations() + self.rng.below(operations_max), point);
        }
        let Some(storage) = self.start_storage() else { return };
        for _ in 0..self.rng.below(300) {
            if self.machine.is_down() {
                break;
            }
            self.step(&storage);
            self.follow_trace();
        }
        match self.rng.below(6) {
            0 => drop(storage.shutdown()),
            1 | 2 => self.run_until_idle(),
            _ => {}
        }
    }

    /// Stops the machine after a failed sync of a directory: a real file system then rejects all changes.
    fn follow_trace(&self) {
        for line in self.machine.take_trace() {
            if self.is_traced {
                println!("{line}");
            }
            if line.ends_with("Fail") && line.contains(" sync ") && !line.contains(" sync /") {
                self.machine.power_off();
            }
        }
    }

    fn run_until_idle(&self) {
        while self.machine.run_one() {
            self.follow_trace();
        }
    }

    fn start_storage(&mut self) -> Option<Storage> {
        let config = StorageConfig {
            syncfs_files_min: [None, None, Some(2)][self.rng.index(3)],
            checkpoint_interval_ms: 100,
            // With the small limit, two logs with appends are a backlog that several threads write.
            round_bytes_max: [1 << 20, 1 << 26][self.rng.index(2)],
            ..StorageConfig::default()
        };
        self.machine.set_processors(4);
        // The size of the disk at the start sets that of the journal.
        let capacity_bytes = self.machine.total_bytes(Path::new(DIR)).ok()?;
        self.machine.set_capacity_bytes(128 * (1000 + self.rng.below(20_000)));
        let storage = Storage::start(Arc::new(self.machine.clone()), Path::new(DIR), config);
        self.machine.set_capacity_bytes(capacity_bytes);
        self.machine.set_sync_time(Duration::from_millis(2 * self.rng.below(2)));
        storage.ok()
    }

    fn plan_fault(&mut self, within: u64) {
        let targets = [FaultTarget::Sync, FaultTarget::Sync, FaultTarget::Write, FaultTarget::Read, FaultTarget::Open];
        let at = self.rng.below(within);
        self.machine.fail(targets[self.rng.index(targets.len())], at..at + 1);
    }

    fn step(&mut self, storage: &Storage) {
        let number = self.rng.index(self.logs.len());
        match self.rng.below(100) {
            0..40 => self.ask(storage, number),
            40..43 => {
                self.machine.advance(Duration::from_millis(60));
                storage.tick();
            }
            43 => self.plan_fault(5),
            44..54 => storage.append_journal().enable(),
            54..64 => self.run_until_idle(),
            _ => drop(self.machine.run_one()),
        }
    }

    fn ask(&mut self, storage: &Storage, number: usize) {
        let log = &mut self.logs[number];
        let Some(handle) = log.handle.clone() else {
            // Some logs stay closed while the journal's files take turns.
            if log.values.is_empty() || self.rng.percent(25) {
                self.open(storage, number);
            }
            return;
        };
        if log.has_failed.load(Ordering::Relaxed) {
            return self.end(number, Request::Close);
        }
        match self.rng.below(40) {
            0 | 1 => self.truncate(&handle, number),
            2 => self.reset(&handle, number),
            3 => self.end(number, Request::Close),
            4 => self.end(number, Request::Abandon),
            5 => self.delete(number),
            _ => self.append(&handle, number),
        }
    }

    fn open(&mut self, storage: &Storage, number: usize) {
        let log = &mut self.logs[number];
        match Log::open_journaled(storage.append_journal(), log.identity, self.config.clone()) {
            Ok(opened) => {
                // A planned fault may fail the read.
                if let Ok(found) = try_values(&opened.reader) {
                    log.check(found);
                    log.handle = storage.add(opened.writer).ok();
                }
            }
            Err(OpenError::Io { .. } | OpenError::Write(_)) => {}
            Err(error) => panic!("{}: {error}", log.identity),
        }
    }

    fn append(&mut self, handle: &LogHandle, number: usize) {
        let log = &mut self.logs[number];
        if self.rng.percent(20) {
            log.committed_end = log.acknowledged_end.load(Ordering::Relaxed);
        }
        // The larger sizes move a log between the two lanes.
        let padding = if self.rng.percent(8) { [9000, 40_000][self.rng.index(2)] } else { self.rng.index(600) };
        let frames = (0..self.rng.below(3)).map(|_| {
            self.next_value += 1;
            log.next_frame(self.next_value, padding)
        });
        let frames = frames.collect();
        let durability = if self.rng.percent(90) { Durability::Synced } else { Durability::Written };
        let acknowledged_end = Arc::clone(&log.acknowledged_end);
        let has_failed = Arc::clone(&log.has_failed);
        let submitted = handle.append(frames, durability, move |outcome| match outcome {
            Ok(appended) if durability == Durability::Synced => {
                acknowledged_end.fetch_max(appended.end_index.get(), Ordering::Relaxed);
            }
            Ok(_) => {}
            Err(_) => has_failed.store(true, Ordering::Relaxed),
        });
        log.has_failed.fetch_or(submitted.is_err(), Ordering::Relaxed);
    }

    /// Runs `change` after all earlier requests. Returns whether they and the change have succeeded.
    fn change(
        &self,
        handle: &LogHandle,
        number: usize,
        change: impl FnOnce(&mut LogWriter) -> Result<(), WriteError> + Send + 'static,
    ) -> bool {
        let (completion, changed) = outcome();
        drop(handle.with_writer(move |writer| completion(change(writer))));
        self.run_until_idle();
        let has_failed = &self.logs[number].has_failed;
        has_failed.fetch_or(!matches!(changed.try_take(), Some(Ok(()))), Ordering::Relaxed);
        !has_failed.load(Ordering::Relaxed)
    }

    fn truncate(&mut self, handle: &LogHandle, number: usize) {
        let log = &self.logs[number];
        let from = log.committed_end + self.rng.below(log.end_index() - log.committed_end + 1);
        let is_done = self.change(handle, number, move |writer| writer.truncate_suffix(RaftIndex::new(from)));
        let log = &mut self.logs[number];
        log.acknowledged_end.fetch_min(from, Ordering::Relaxed);
        if is_done {
            log.values.truncate(usize::try_from(from).unwrap());
        }
    }

    fn reset(&mut self, handle: &LogHandle, number: usize) {
        let end_index = self.logs[number].end_index();
        let start = SegmentName { base_offset: Offset::ZERO, base_index: RaftIndex::new(end_index) };
        let is_done = self.change(handle, number, move |writer| writer.reset_to(start));
        let log = &mut self.logs[number];
        log.reset_start = end_index;
        if is_done {
            log.acknowledged_end.store(end_index, Ordering::Relaxed);
            log.committed_end = end_index;
        }
    }

    fn end(&mut self, number: usize, request: fn(Completion<(), WriteError>) -> Request) {
        if let Some(handle) = self.logs[number].handle.take() {
            drop(handle.submit(request(Box::new(drop))));
            self.run_until_idle();
        }
    }

    /// Deletes a log, so that a new one with the same identity meets its records.
    fn delete(&mut self, number: usize) {
        self.end(number, Request::Abandon);
        if self.machine.is_down() {
            return;
        }
        self.machine.clear_faults();
        let log = &mut self.logs[number];
        let dir = log.identity.dir(Path::new(DIR));
        for name in self.machine.list_files(&dir).unwrap() {
            self.machine.remove_file(&dir.join(name)).unwrap();
        }
        self.machine.sync_dir(&dir).unwrap();
        *log = TestedLog::new(log.identity);
    }
}

impl TestedLog {
    fn new(identity: LogIdentity) -> Self {
        Self {
            identity,
            handle: None,
            values: Vec::new(),
            acknowledged_end: Arc::default(),
            committed_end: 0,
            reset_start: 0,
            has_failed: Arc::default(),
        }
    }

    fn end_index(&self) -> u64 {
        self.values.len() as u64
    }

    fn next_frame(&mut self, value: u64, padding: usize) -> Frame {
        let stamp = FrameStamp {
            term: RaftTerm::new(1),
            index: RaftIndex::new(self.end_index()),
            commit_lag: u32::try_from(self.end_index() + 1 - self.committed_end).unwrap(),
            append_time_ms: 0,
        };
        self.values.push(value);
        let mut payload = value.to_le_bytes().to_vec();
        payload.resize(8 + padding, 0xee);
        Frame::internal(self.identity.seed(), FrameType::NoOp, stamp, Offset::ZERO, &payload).unwrap()
    }

    /// Compares the [`values`] of a log that was just opened with the requests, and then expects all that it has.
    fn check(&mut self, (start, found): (u64, Vec<u64>)) {
        let end = start + found.len() as u64;
        let acknowledged_end = self.acknowledged_end.swap(end, Ordering::Relaxed);
        assert!(start <= self.reset_start, "{} starts at {start}", self.identity);
        assert!(end >= acknowledged_end, "{} ends at {end} instead of {acknowledged_end}", self.identity);
        let range = usize::try_from(start).unwrap()..usize::try_from(end).unwrap();
        assert_eq!(Some(found.as_slice()), self.values.get(range.clone()), "{} from {start}", self.identity);
        self.values.truncate(range.end);
        self.committed_end = self.committed_end.max(start);
        self.has_failed.store(false, Ordering::Relaxed);
    }
}
