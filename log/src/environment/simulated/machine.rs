//! One run of a simulated machine. One lock guards its disk, clocks and faults, and another guards its tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::Path;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;

use super::disk::{Disk, InodeId};
use super::faults::{CrashPoint, FaultTarget, Faults, Verdict, machine_is_down};
use super::published::PublishedRanges;
use super::rng::Rng;
use super::scheduler::Scheduler;
use crate::environment::MappingCache;

/// If tasks are still ready after this many steps, the simulation reports a hang.
const STEPS_MAX: u64 = 10_000_000;

/// State shared by all handles of a run.
#[derive(Debug)]
pub(super) struct Machine {
    /// Locked for one request at a time, never while a task steps.
    state: Mutex<State>,
    pub(super) scheduler: Scheduler,
    pub(super) mappings: MappingCache,
}

/// The machine state on which requests operate.
pub(super) struct State {
    pub(super) disk: Disk,
    pub(super) faults: Faults,
    /// Slices of mappings that readers may still hold.
    pub(super) published: BTreeMap<InodeId, PublishedRanges>,
    /// Locked files.
    pub(super) locks: BTreeSet<InodeId>,
    /// How many dirty bytes other processes have in the page cache.
    pub(super) dirty_elsewhere_bytes: u64,
    /// Whether `syncfs` succeeds after a failed write, as on old kernels.
    pub(super) is_syncfs_silent: bool,
    /// Whether the files are on another file system than their data directory.
    pub(super) are_files_elsewhere: bool,
    pub(super) now_ms: i64,
    pub(super) monotonic: Duration,
    /// How far the sync of a file advances `monotonic`.
    pub(super) sync_time: Duration,
    pub(super) processors: usize,
    /// Random numbers for the program. Separate from those for faults, so that a fault does not change the program's
    /// choices.
    pub(super) program_rng: Rng,
    /// Random numbers for the effects of failed requests.
    pub(super) fault_rng: Rng,
    /// One line per request and step; `None` unless the trace was started.
    pub(super) trace: Option<Vec<String>>,
}

impl Machine {
    /// Starts a run with `disk`.
    pub(super) fn boot(mut disk: Disk, mut rng: Rng, now_ms: i64) -> Self {
        disk.close_all();
        let state = State {
            disk,
            faults: Faults::default(),
            published: BTreeMap::new(),
            locks: BTreeSet::new(),
            dirty_elsewhere_bytes: 0,
            is_syncfs_silent: false,
            are_files_elsewhere: false,
            now_ms,
            monotonic: Duration::ZERO,
            sync_time: Duration::ZERO,
            processors: 1,
            program_rng: rng.fork(),
            fault_rng: rng.fork(),
            trace: None,
        };
        Self { state: Mutex::new(state), scheduler: Scheduler::new(rng), mappings: MappingCache::default() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Runs one step of a ready task. Returns `false` if no task is ready.
    pub(super) fn run_one(&self) -> bool {
        let Some(turn) = self.scheduler.next_turn() else { return false };
        self.lock().note(|| format!("step {}", turn.name));
        self.scheduler.step(turn);
        true
    }

    /// Runs task steps until `done` returns true or no task is ready. Returns whether `done` returned true.
    pub(super) fn run_until(&self, done: impl Fn() -> bool) -> bool {
        for _ in 0..STEPS_MAX {
            if done() {
                return true;
            }
            if !self.run_one() {
                return false;
            }
        }
        panic!("tasks are still ready after {STEPS_MAX} steps: {:?}", self.scheduler.unfinished());
    }

    /// Ends the run: later requests fail, and tasks never step again.
    pub(super) fn power_off(&self) {
        self.lock().faults.down = true;
        self.scheduler.end_all();
    }
}

impl State {
    /// Counts an operation and runs it, unless a planned fault prevents that. `text` describes the operation in the
    /// trace.
    ///
    /// # Errors
    /// The error of `apply`, EIO for an injected fault, or a power loss.
    pub(super) fn perform<T>(
        &mut self,
        target: FaultTarget,
        text: impl FnOnce() -> String,
        apply: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> io::Result<T> {
        self.perform_or(target, text, apply, |_| {})
    }

    /// Like [`State::perform`], for an operation that changes the disk even when it fails. `fail` makes those changes.
    pub(super) fn perform_or<T>(
        &mut self,
        target: FaultTarget,
        text: impl FnOnce() -> String,
        apply: impl FnOnce(&mut Self) -> io::Result<T>,
        fail: impl FnOnce(&mut Self),
    ) -> io::Result<T> {
        let verdict = self.faults.admit(target)?;
        let number = self.faults.operations - 1;
        self.note(|| format!("{number} {}: {verdict:?}", text()));
        match verdict {
            Verdict::Proceed => apply(self),
            Verdict::Fail => {
                fail(self);
                Err(Errno::IO.into())
            }
            Verdict::Crash(CrashPoint::Before) => Err(machine_is_down()),
            Verdict::Crash(CrashPoint::Torn) => {
                if target == FaultTarget::Write {
                    fail(self);
                }
                Err(machine_is_down())
            }
            Verdict::Crash(CrashPoint::After) => {
                apply(self)?;
                Err(machine_is_down())
            }
        }
    }

    /// Creates an empty file.
    pub(super) fn create_file(&mut self, path: &Path) -> io::Result<InodeId> {
        self.perform(FaultTarget::Name, || format!("create {}", path.display()), |state| state.disk.create_file(path))
    }

    /// Applies the effects of a failed sync to a file.
    pub(super) fn fail_sync(&mut self, inode: InodeId) {
        self.disk.inode_mut(inode).fail_sync(&mut self.fault_rng);
    }

    /// Checks that no reader holds bytes past the new end of a file.
    ///
    /// # Panics
    /// If a reader holds such bytes. On a real machine, its next access would raise SIGBUS.
    pub(super) fn check_cut(&self, inode: InodeId, path: &Path, len_bytes: u64) {
        if let Some(range) = self.published.get(&inode).and_then(|ranges| ranges.cut_by(len_bytes)) {
            panic!("SIGBUS: {}: truncated to {len_bytes} bytes while a reader holds {range:?}", path.display());
        }
    }

    /// Checks that a write changes no bytes that a reader holds.
    ///
    /// # Panics
    /// If a reader holds such bytes. On a real machine, changing them is undefined behaviour.
    pub(super) fn check_write(&self, inode: InodeId, path: &Path, bytes: &[u8], position_bytes: u64) {
        if let Some(range) = self.published.get(&inode).and_then(|ranges| ranges.changed_by(bytes, position_bytes)) {
            let path = path.display();
            let len = bytes.len();
            panic!(
                "{path}: a write of {len} bytes at {position_bytes} changes published bytes that are held: {range:?}"
            );
        }
    }

    /// Adds a line to the trace if it was started.
    pub(super) fn note(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(line());
        }
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("State").field("now_ms", &self.now_ms).field("faults", &self.faults).finish_non_exhaustive()
    }
}
