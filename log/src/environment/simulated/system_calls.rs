//! The system calls of a simulated machine.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;

use super::SimulatedEnvironment;
use super::faults::FaultTarget;
use super::file::SimulatedFile;
use super::handle::Handle;
use super::machine::{Machine, State};
use super::scheduler::TaskId;
use crate::environment::{
    Directory, Environment, FileLock, Filesystem, MappingCache, OpenMode, StorageFile, Task, TaskHandle,
};

impl Environment for SimulatedEnvironment {
    fn now_ms(&self) -> i64 {
        self.machine.lock().now_ms
    }

    fn monotonic(&self) -> Duration {
        self.machine.lock().monotonic
    }

    fn random_u64(&self) -> u64 {
        self.machine.lock().program_rng.next_u64()
    }

    fn spawn(&self, name: &str, task: Box<dyn Task>) -> io::Result<Arc<dyn TaskHandle>> {
        self.machine.lock().faults.check_power()?;
        let id = self.machine.scheduler.spawn(name, task);
        Ok(Arc::new(SimulatedTask { machine: Arc::clone(&self.machine), id }))
    }

    /// Runs the calls one after another, but all from the same time on the clock.
    fn run_together(&self, count: usize, work: &(dyn Fn(usize) + Sync)) {
        let begun = self.monotonic();
        let ends = (0..count).map(|number| {
            work(number);
            std::mem::replace(&mut self.machine.lock().monotonic, begun)
        });
        let ended = ends.max().unwrap_or(begun);
        self.machine.lock().monotonic = ended;
    }

    fn processors(&self) -> usize {
        self.machine.lock().processors
    }

    fn open_file(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn StorageFile>> {
        let mut state = self.machine.lock();
        state.faults.acquire(FaultTarget::Open, Errno::MFILE)?;
        let existing = match (state.disk.find(path), mode) {
            (Ok(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Err(error), OpenMode::CreateNew | OpenMode::CreateEmpty) if error.kind() == io::ErrorKind::NotFound => {
                None
            }
            (found, _) => Some(found?),
        };
        let inode = match (existing, mode) {
            (Some(inode), OpenMode::CreateEmpty) => {
                state.check_cut(inode, path, 0);
                let text = || format!("set length {} 0", path.display());
                state.perform(FaultTarget::Resize, text, |state| {
                    state.disk.inode_mut(inode).set_len(0);
                    Ok(inode)
                })?
            }
            (Some(inode), _) => inode,
            (None, _) => state.create_file(path)?,
        };
        if existing.is_none() {
            let now_ms = state.now_ms;
            state.disk.inode_mut(inode).modified_ms = now_ms;
        }
        let writable = mode != OpenMode::Read;
        Ok(Arc::new(SimulatedFile::open(&self.machine, &mut state, inode, path.to_owned(), writable)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let text = || format!("rename {} to {}", from.display(), to.display());
        self.machine.lock().perform(FaultTarget::Name, text, |state| state.disk.rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let text = || format!("remove {}", path.display());
        self.machine.lock().perform(FaultTarget::Name, text, |state| state.disk.remove_file(path))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.machine.lock();
        state.faults.check_power()?;
        let missing: Vec<&Path> = path.ancestors().take_while(|dir| !state.disk.has_directory(dir)).collect();
        for path in missing.into_iter().rev() {
            let text = || format!("create directory {}", path.display());
            state.perform(FaultTarget::Name, text, |state| state.disk.create_directory(path))?;
        }
        Ok(())
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        let text = || format!("remove directory {}", path.display());
        self.machine.lock().perform(FaultTarget::Name, text, |state| state.disk.remove_directory(path))
    }

    fn list_files(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.machine.lock();
        state.faults.check_power()?;
        Ok(state.disk.directory(dir)?.names().map(str::to_owned).collect())
    }

    fn open_dir(&self, dir: &Path) -> io::Result<Box<dyn Directory>> {
        self.machine.lock().faults.acquire(FaultTarget::Open, Errno::MFILE)?;
        Ok(Box::new(SimulatedDirectory { machine: Arc::clone(&self.machine), path: dir.to_owned() }))
    }

    fn mapping_cache(&self) -> &MappingCache {
        &self.machine.mappings
    }

    fn lock_file(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let mut state = self.machine.lock();
        state.faults.check_power()?;
        let inode = match state.disk.find(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => state.create_file(path)?,
            found => found?,
        };
        if !state.locks.insert(inode) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimulatedLock { handle: Handle::open(&self.machine, &mut state, inode, path.to_owned()) }))
    }

    fn modified_ms(&self, path: &Path) -> Option<i64> {
        let state = self.machine.lock();
        Some(state.disk.inode(state.disk.find(path).ok()?).modified_ms)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let state = self.machine.lock();
        state.faults.check_power()?;
        if !state.disk.has_directory(path) {
            state.disk.find(path)?;
        }
        Ok(state.disk.free_bytes())
    }

    fn total_bytes(&self, path: &Path) -> io::Result<u64> {
        let state = self.machine.lock();
        state.faults.check_power()?;
        state.disk.directory(path)?;
        Ok(state.disk.capacity_bytes())
    }

    fn open_filesystem(&self, dir: &Path) -> io::Result<Arc<dyn Filesystem>> {
        let state = self.machine.lock();
        state.faults.check_power()?;
        state.disk.directory(dir)?;
        Ok(Arc::new(SimulatedFilesystem { machine: Arc::clone(&self.machine) }))
    }
}

#[derive(Debug)]
struct SimulatedDirectory {
    machine: Arc<Machine>,
    path: PathBuf,
}

impl Directory for SimulatedDirectory {
    fn sync(&self) -> io::Result<()> {
        self.machine.lock().perform_or(
            FaultTarget::Sync,
            || format!("sync directory {}", self.path.display()),
            |state| state.disk.sync_directory(&self.path),
            |state| state.disk.fail_sync_directory(&self.path),
        )
    }
}

/// The only file system of a simulated machine.
#[derive(Debug)]
struct SimulatedFilesystem {
    machine: Arc<Machine>,
}

impl Filesystem for SimulatedFilesystem {
    fn device(&self) -> Option<u64> {
        Some(self.machine.lock().are_files_elsewhere.into())
    }

    fn flushes_drive(&self) -> bool {
        true
    }

    fn reports_failed_writes(&self) -> bool {
        !self.machine.lock().is_syncfs_silent
    }

    fn dirty_bytes(&self) -> Option<u64> {
        Some(self.machine.lock().dirty_elsewhere_bytes)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.machine.lock().perform_or(
            FaultTarget::Sync,
            || "sync all".to_owned(),
            |state| {
                if !state.are_files_elsewhere {
                    state.disk.sync_all();
                }
                Ok(())
            },
            |State { disk, fault_rng, .. }| disk.fail_sync_all(fault_rng),
        )
    }
}

/// A held file lock.
#[derive(Debug)]
struct SimulatedLock {
    handle: Handle,
}

impl FileLock for SimulatedLock {}

impl Drop for SimulatedLock {
    fn drop(&mut self) {
        self.handle.machine.lock().locks.remove(&self.handle.inode);
    }
}

#[derive(Debug)]
struct SimulatedTask {
    machine: Arc<Machine>,
    id: TaskId,
}

impl TaskHandle for SimulatedTask {
    fn wake(&self) {
        self.machine.scheduler.wake(self.id);
    }

    fn join(&self) {
        let scheduler = &self.machine.scheduler;
        let done = self.machine.run_until(|| scheduler.is_done(self.id));
        assert!(done, "deadlock: nothing is ready, and these tasks wait: {:?}", scheduler.unfinished());
    }
}
