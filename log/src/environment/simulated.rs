//! A simulated machine in memory. All of its random choices follow from one seed.
//!
//! Its disk keeps two versions of each file: the *live* one, which programs read, and the *durable* one, which a sync
//! updates. [`SimulatedEnvironment::crash`] returns the machine after a power loss. Unsynced pages, file lengths and
//! directory changes survive or are lost independently of each other. Pages may be torn between sectors. The
//! environment is cheap: a short test takes microseconds.
//!
//! | File | Responsibility |
//! |---|---|
//! | `machine` | one run of the machine: applies the planned faults to each request |
//! | `system_calls`, `file`, `handle`, `mapping` | the traits of [`crate::environment`] |
//! | `disk` | live and durable names, lengths, pages and blocks, and which of them survive a power loss |
//! | `faults` | crash points, injected errors, operation numbers |
//! | `published` | checks that bytes never change while a reader holds them |
//! | `scheduler` | the order of the tasks |
//! | `rng` | random numbers from the seed |
//!
//! ```
//! use std::path::Path;
//! use tidelog_log::environment::simulated::SimulatedEnvironment;
//! use tidelog_log::environment::{Environment, OpenMode};
//!
//! let machine = SimulatedEnvironment::new(7);
//! machine.create_dir_all(Path::new("/logs"))?;
//! let file = machine.open_file(Path::new("/logs/a"), OpenMode::CreateNew)?;
//! file.write_all_at(b"synced", 0)?;
//! file.sync_data()?;
//! machine.sync_dir(Path::new("/logs"))?;
//! file.write_all_at(b"?", 6)?;
//!
//! for seed in 0..20 {
//!     let found = machine.crash(seed).read_contents(Path::new("/logs/a")).expect("its name was synced");
//!     assert!(found == b"synced" || found == b"synced?" || found == b"synced\0");
//! }
//! # Ok::<(), std::io::Error>(())
//! ```

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

mod disk;
mod faults;
mod file;
mod handle;
mod machine;
mod mapping;
mod published;
mod rng;
mod scheduler;
mod system_calls;

pub use faults::{CrashPoint, FaultTarget};
pub use rng::Rng;

use disk::Disk;
use machine::Machine;

#[cfg(test)]
mod durability_tests;
#[cfg(test)]
mod fault_tests;
#[cfg(test)]
mod file_tests;
#[cfg(test)]
mod task_tests;

/// The initial wall-clock time of a new machine: 2025-01-01. A test can set the clock back by years without underflow.
const FIRST_MS: i64 = 1_735_689_600_000;

/// Time between the end of a run and the next boot.
const RESTART_MS: i64 = 1_000;

/// One run of a simulated machine, from its boot to its end. Clones refer to the same run.
///
/// Tasks hold the environment, and the environment holds its tasks. So a run with unfinished tasks is freed only after
/// [`SimulatedEnvironment::crash`], [`SimulatedEnvironment::kill`] or [`SimulatedEnvironment::power_off`].
#[derive(Clone, Debug)]
pub struct SimulatedEnvironment {
    machine: Arc<Machine>,
}

impl SimulatedEnvironment {
    /// Boots a new machine with an empty disk.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self::boot(Disk::new(), Rng::new(seed), FIRST_MS)
    }

    fn boot(disk: Disk, rng: Rng, now_ms: i64) -> Self {
        Self { machine: Arc::new(Machine::boot(disk, rng, now_ms)) }
    }

    // Ways to end a run of the machine.

    /// Cuts the power and returns the machine after the next boot. `seed` decides which unsynced data survives. This
    /// run ends, but `crash` can be called on it again with other seeds to get other outcomes.
    ///
    /// The next run has no open files, locks, tasks or planned faults. Its wall clock is slightly later.
    #[must_use]
    pub fn crash(&self, seed: u64) -> Self {
        self.power_off();
        let state = self.machine.lock();
        let mut rng = Rng::new(seed);
        let disk = state.disk.after_power_loss(rng.next_u64());
        Self::boot(disk, rng, state.now_ms.saturating_add(RESTART_MS))
    }

    /// Kills the process (SIGKILL) but not the machine: the page cache survives.
    #[must_use]
    pub fn kill(&self) -> Self {
        self.power_off();
        let next = self.duplicate();
        next.advance(Duration::from_millis(RESTART_MS.unsigned_abs()));
        next
    }

    /// Ends this run immediately: every later request fails, and tasks are dropped.
    pub fn power_off(&self) {
        self.machine.power_off();
    }

    /// Boots a second machine with a copy of this machine's disk, including unsynced data.
    #[must_use]
    pub fn duplicate(&self) -> Self {
        let state = self.machine.lock();
        let rng = state.program_rng.clone().fork();
        Self::boot(state.disk.clone(), rng, state.now_ms)
    }

    /// Sets the wall clock, which may go back.
    pub fn set_now_ms(&self, now_ms: i64) {
        self.machine.lock().now_ms = now_ms;
    }

    /// Advances both clocks.
    pub fn advance(&self, by: Duration) {
        let mut state = self.machine.lock();
        state.now_ms = state.now_ms.saturating_add(i64::try_from(by.as_millis()).unwrap_or(i64::MAX));
        state.monotonic = state.monotonic.saturating_add(by);
    }

    // Methods that run tasks. Tasks run only inside these methods and `TaskHandle::join`, on the caller's thread.

    /// Runs one step of a ready task. Returns `false` if no task is ready.
    pub fn run_one(&self) -> bool {
        self.machine.run_one()
    }

    /// Polls whether a task is ready to run. This lets an async runtime drive the simulated tasks.
    pub fn poll_ready(&self, context: &Context<'_>) -> Poll<()> {
        self.machine.scheduler.poll_ready(context)
    }

    /// Runs task steps until no task is ready.
    ///
    /// # Panics
    /// If tasks are still ready after ten million steps.
    pub fn run_until_idle(&self) {
        self.machine.run_until(|| false);
    }

    /// Returns how many operations this run has performed, which is also the number of the next operation. An operation
    /// is a create, rename, remove, write, allocation, change of length or sync.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.machine.lock().faults.operations
    }

    /// Schedules a power loss during the operation with this number. That operation and every later request fail.
    ///
    /// # Panics
    /// If that operation has already run.
    pub fn crash_at(&self, operation: u64, point: CrashPoint) {
        self.machine.lock().faults.crash_at(operation, point);
    }

    /// Returns whether the power has failed.
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.machine.lock().faults.down
    }

    /// Makes requests of one kind fail with EIO. `which` counts from the next request: `0..1` fails the next one, and
    /// `2..5` lets two succeed and fails the following three.
    pub fn fail(&self, target: FaultTarget, which: Range<u64>) {
        self.machine.lock().faults.fail(target, &which);
    }

    /// Cancels all planned faults, including the crash point.
    pub fn clear_faults(&self) {
        self.machine.lock().faults.clear();
    }

    /// Sets the size of the disk. If more than that is already in use, the disk counts as full.
    pub fn set_capacity_bytes(&self, capacity_bytes: u64) {
        self.machine.lock().disk.set_capacity_bytes(capacity_bytes);
    }

    /// Sets how long the sync of a file takes on the monotonic clock.
    pub fn set_sync_time(&self, time: Duration) {
        self.machine.lock().sync_time = time;
    }

    /// Sets the result of [`Environment::processors`](super::Environment::processors), which is 1 after a start.
    pub fn set_processors(&self, processors: usize) {
        self.machine.lock().processors = processors;
    }

    /// Sets how many dirty bytes other processes have in the page cache.
    pub fn set_dirty_elsewhere(&self, bytes: u64) {
        self.machine.lock().dirty_elsewhere_bytes = bytes;
    }

    /// Simulates a kernel whose `syncfs` does not report failed writes.
    pub fn silence_syncfs(&self) {
        self.machine.lock().is_syncfs_silent = true;
    }

    /// Simulates files that are linked from another file system, which `syncfs` does not reach.
    #[cfg(test)]
    pub(crate) fn link_files_elsewhere(&self) {
        self.machine.lock().are_files_elsewhere = true;
    }

    // Methods that access the disk directly. They do not count as operations, ignore injected faults, and also work
    // after a power loss.

    /// Lists the paths of all files, sorted.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        self.machine.lock().disk.files()
    }

    /// Returns the live content of a file, if it exists.
    #[must_use]
    pub fn read_contents(&self, path: &Path) -> Option<Vec<u8>> {
        let state = self.machine.lock();
        let inode = state.disk.inode(state.disk.find(path).ok()?);
        let mut contents = vec![0; usize::try_from(inode.len_bytes()).ok()?];
        inode.read(&mut contents, 0);
        Some(contents)
    }

    /// Replaces the live and durable content of a file, and creates it if necessary. Makes all names in its directory
    /// durable.
    ///
    /// # Panics
    /// If the directory does not exist.
    pub fn set_contents(&self, path: &Path, contents: &[u8]) {
        let mut state = self.machine.lock();
        state.disk.set_contents(path, contents).expect("the directory of a damaged file exists");
    }

    /// Flips one bit of a file in its live and durable content.
    ///
    /// # Panics
    /// If the byte or the bit does not exist.
    pub fn flip_bit(&self, path: &Path, position_bytes: u64, bit: u8) {
        let mut state = self.machine.lock();
        let inode = state.disk.find(path).expect("the damaged file exists");
        let inode = state.disk.inode_mut(inode);
        assert!(position_bytes < inode.len_bytes() && bit < 8, "no bit {bit} of byte {position_bytes}");
        inode.flip(position_bytes, 1 << bit);
    }

    /// Starts to record every operation, every failed read and every step of a task.
    pub fn start_trace(&self) {
        self.machine.lock().trace = Some(Vec::new());
    }

    /// Returns the trace lines recorded since the previous call, or since tracing started.
    #[must_use]
    pub fn take_trace(&self) -> Vec<String> {
        self.machine.lock().trace.as_mut().map_or_default(std::mem::take)
    }
}
