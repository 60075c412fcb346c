//! The interface between the log and the machine: time, randomness, threads and files.
//!
//! All code in this crate uses it for clocks, random numbers, threads and files. [`RealEnvironment`] is the real
//! machine. [`simulated`] has a disk with separate live and durable contents and a seeded scheduler, so that every
//! crash, torn write and fault can be reproduced from its seed. That works only if tests control all external inputs.

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::Mutex;

#[cfg(test)]
mod contract_tests;
pub(crate) mod mapping_cache;
mod real;
pub(crate) mod shortage;
pub mod simulated;

pub use mapping_cache::MappingCache;
pub use real::{RealEnvironment, release_with_silent_syncfs};
pub use shortage::Shortage;

pub use crate::mapping::Mapping;

/// How many bytes are written at a time when a range is zeroed.
const ZEROS_BYTES: usize = 256 * 1024;

/// Provides time, randomness, threads and files.
pub trait Environment: fmt::Debug + Send + Sync + 'static {
    /// Returns the wall clock time in milliseconds since the Unix epoch. It may jump in both directions.
    fn now_ms(&self) -> i64;

    /// Returns the time since an arbitrary start. It never decreases.
    fn monotonic(&self) -> Duration;

    /// Returns 64 random bits.
    fn random_u64(&self) -> u64;

    /// Starts a thread that calls [`Task::step`] on `task` until it returns [`Step::Done`].
    ///
    /// # Errors
    /// The thread could not be started.
    fn spawn(&self, name: &str, task: Box<dyn Task>) -> io::Result<Arc<dyn TaskHandle>>;

    /// Returns how many threads can run at the same time.
    fn processors(&self) -> usize {
        1
    }

    /// Calls `work` once with each number below `count`, and returns when all calls have. They overlap if the
    /// environment can run them at the same time.
    fn run_together(&self, count: usize, work: &(dyn Fn(usize) + Sync)) {
        (0..count).for_each(work);
    }

    /// Like [`Environment::run_together`], for jobs that own their data. Threads may be reused for those.
    fn run_overlapping(&self, jobs: Vec<DiskWork>) {
        let jobs: Vec<_> = jobs.into_iter().map(|job| Mutex::new(Some(job))).collect();
        self.run_together(jobs.len(), &|number| {
            let job = jobs[number].lock().take();
            job.into_iter().for_each(|job| job());
        });
    }

    /// Like [`Environment::run_overlapping`], for jobs that create and sync files, and may come in large numbers. These
    /// leave most of the CPU time to other threads that need it. May return before the jobs have ended.
    fn start_paced(&self, jobs: Vec<DiskWork>) {
        self.run_overlapping(jobs);
    }

    /// Opens the file at `path`.
    ///
    /// A new file's name is durable only after [`Environment::sync_dir`] is called on its directory.
    ///
    /// # Errors
    /// See [`OpenMode`]; I/O errors.
    fn open_file(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn StorageFile>>;

    /// Renames a file within its directory. If `to` exists, it is replaced atomically. The rename is durable after
    /// [`Environment::sync_dir`].
    ///
    /// # Errors
    /// I/O errors.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file name. Open files and mappings stay valid. Durable after [`Environment::sync_dir`].
    ///
    /// # Errors
    /// `NotFound` if the name does not exist; I/O errors.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Creates a directory and its parents, each durably. Existing ones are left alone.
    ///
    /// # Errors
    /// I/O errors.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Takes the permissions on a directory from all users but its owner. Returns whether they had any. An environment
    /// without users does nothing.
    ///
    /// # Errors
    /// `PermissionDenied` if another user owns the directory; I/O errors.
    fn restrict_to_owner(&self, _dir: &Path) -> io::Result<bool> {
        Ok(false)
    }

    /// Removes an empty directory. After a crash the empty directory may exist again.
    ///
    /// # Errors
    /// `NotFound` if it does not exist, `DirectoryNotEmpty`; I/O errors.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;

    /// Lists the file names in a directory, sorted, without subdirectories.
    ///
    /// # Errors
    /// `NotFound` if the directory does not exist, `InvalidData` for a name that is not UTF-8.
    fn list_files(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Syncs a directory, so that all creations, renames and removals of files in it are durable.
    ///
    /// # Errors
    /// I/O errors. A failed sync must not be retried: the state of the directory is unknown.
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.open_dir(dir)?.sync()
    }

    /// Opens a directory for later syncs. An operation that opens it before its first change cannot be interrupted by a
    /// lack of file descriptors between that change and the sync.
    ///
    /// # Errors
    /// I/O errors.
    fn open_dir(&self, dir: &Path) -> io::Result<Box<dyn Directory>>;

    /// Returns the cache that bounds the mappings of all logs in this environment.
    fn mapping_cache(&self) -> &MappingCache;

    /// Locks the file at `path`, and creates it if necessary. The lock is held until the returned value is dropped or
    /// the process ends.
    ///
    /// # Errors
    /// `WouldBlock` if the file is already locked.
    fn lock_file(&self, path: &Path) -> io::Result<Box<dyn FileLock>>;

    /// Returns the wall-clock time of the last change to the content or length of the file at `path`, in milliseconds
    /// since the Unix epoch. `None` if that is unknown.
    fn modified_ms(&self, path: &Path) -> Option<i64>;

    /// Returns how many bytes an unprivileged process can still allocate on the file system of `path`.
    ///
    /// # Errors
    /// I/O errors.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;

    /// Returns the capacity in bytes of the file system that holds `path`: the used space plus the available space.
    ///
    /// # Errors
    /// I/O errors.
    fn total_bytes(&self, path: &Path) -> io::Result<u64>;

    /// Opens the file system that holds `dir`, for use with [`Filesystem::sync_all`]. `sync_all` does not report writes
    /// that failed before this call.
    ///
    /// # Errors
    /// I/O errors.
    fn open_filesystem(&self, dir: &Path) -> io::Result<Arc<dyn Filesystem>>;
}

/// A job that mostly waits for the disk.
pub type DiskWork = Box<dyn FnOnce() + Send>;

/// Applies `work`, which waits for the disk, to all items at the same time. Returns the results in their order.
pub(crate) fn map_together<T, R>(environment: &dyn Environment, items: Vec<T>, work: fn(T) -> R) -> Vec<R>
where
    T: Send + 'static,
    R: Send + 'static,
{
    let results: Arc<[Mutex<Option<R>>]> = items.iter().map(|_| Mutex::new(None)).collect();
    let job = |(number, item): (usize, T)| -> DiskWork {
        let results = Arc::clone(&results);
        Box::new(move || *results[number].lock() = Some(work(item)))
    };
    environment.run_overlapping(items.into_iter().enumerate().map(job).collect());
    results.iter().map(|result| result.lock().take().expect("the work has run once for each item")).collect()
}

/// Runs `work` by [`Environment::start_paced`], and waits for its result.
///
/// # Panics
/// If the work has panicked.
pub fn run_paced<T: Send + 'static>(environment: &dyn Environment, work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, result) = mpsc::sync_channel(1);
    // The send cannot fail, because the receiver waits.
    environment.start_paced(vec![Box::new(move || drop(sender.send(work())))]);
    result.recv().expect("the work has not panicked")
}

/// Opens a file if it exists.
///
/// # Errors
/// Any I/O error but that of a missing file.
pub fn open_if_there(
    environment: &dyn Environment,
    path: &Path,
    mode: OpenMode,
) -> io::Result<Option<Arc<dyn StorageFile>>> {
    match environment.open_file(path, mode) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

/// Removes a file name if it exists.
///
/// # Errors
/// Any I/O error but that of a missing file.
pub fn remove_if_there(environment: &dyn Environment, path: &Path) -> io::Result<()> {
    match environment.remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Overwrites a range with zeros by ordinary writes.
fn write_zeros(file: &dyn StorageFile, range: Range<u64>) -> io::Result<()> {
    let len = usize::try_from(range.end.saturating_sub(range.start)).unwrap_or(usize::MAX);
    let zeros = vec![0; len.min(ZEROS_BYTES)];
    let mut at = range.start;
    while at < range.end {
        let part = zeros.len().min(usize::try_from(range.end - at).unwrap_or(usize::MAX));
        file.write_all_at(&zeros[..part], at)?;
        at += part as u64;
    }
    Ok(())
}

/// The access mode of [`Environment::open_file`], and how it treats existing and missing files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Read only. `NotFound` if the file does not exist.
    Read,
    /// Read and write. `NotFound` if the file does not exist.
    ReadWrite,
    /// Read and write a new file. `AlreadyExists` if the file exists.
    CreateNew,
    /// Read and write. Truncates the file to zero if it exists, and creates it otherwise. Never used on a file that may
    /// be mapped.
    CreateEmpty,
}

/// An open file. It has no cursor: every read and write names its position.
pub trait StorageFile: fmt::Debug + Send + Sync {
    /// Returns the length in bytes, including allocated space.
    ///
    /// # Errors
    /// I/O errors.
    fn len_bytes(&self) -> io::Result<u64>;

    /// Identifies the file system of the file, like [`Filesystem::device`].
    fn device(&self) -> Option<u64> {
        Some(0)
    }

    /// Fills `buffer` from `position_bytes` on.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file is too short; I/O errors.
    fn read_exact_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()>;

    /// Writes the whole of `bytes` at `position_bytes`. Durable after [`StorageFile::sync_data`].
    ///
    /// # Errors
    /// After an error any part of `bytes` may have been written.
    fn write_all_at(&self, bytes: &[u8], position_bytes: u64) -> io::Result<()>;

    /// Allocates blocks for `range` and extends the file to the end of the range. Unwritten parts read as zeros.
    ///
    /// # Errors
    /// `StorageFull` if there is no space. The length is then unchanged.
    fn allocate(&self, range: Range<u64>) -> io::Result<()>;

    /// Truncates or extends the file. The caller must not truncate bytes that a reader may access through a mapping.
    ///
    /// # Errors
    /// I/O errors.
    fn set_len(&self, len_bytes: u64) -> io::Result<()>;

    /// Overwrites an allocated range with zeros. It stays allocated, and the length does not change.
    ///
    /// # Errors
    /// See [`StorageFile::write_all_at`].
    fn zero(&self, range: Range<u64>) -> io::Result<()>;

    /// Writes zeros to an allocated range that reads as zeros already, so that later syncs of the range need not update
    /// the file's metadata. Does nothing on a file system that gains nothing from it.
    ///
    /// # Errors
    /// See [`StorageFile::write_all_at`].
    fn prefill(&self, range: Range<u64>) -> io::Result<()>;

    /// Makes all writes and the length durable (`fdatasync`).
    ///
    /// # Errors
    /// I/O errors, but never `StorageFull` or a [`Shortage`]. A failed sync must not be retried: everything written
    /// since the last successful sync may be lost.
    fn sync_data(&self) -> io::Result<()>;

    /// Waits until the writes to a range are on the disk, so that the next [`StorageFile::sync_data`] has less to
    /// write. Only `sync_data` makes the writes durable.
    ///
    /// # Errors
    /// See [`StorageFile::sync_data`].
    fn write_out(&self, range: Range<u64>) -> io::Result<()>;

    /// Advises the kernel to drop a synced range from the page cache. Its content does not change.
    fn evict(&self, _range: Range<u64>) {}

    /// Maps the first `len_bytes` for reading. The mapping may be longer than the file, but only bytes below the end of
    /// the file may be accessed.
    ///
    /// # Errors
    /// I/O errors.
    fn map(&self, len_bytes: u64) -> io::Result<Arc<dyn Mapping>>;
}

/// An open directory.
pub trait Directory: fmt::Debug + Send + Sync {
    /// Syncs the directory, like [`Environment::sync_dir`].
    ///
    /// # Errors
    /// I/O errors, but never a [`Shortage`]. A failed sync must not be retried.
    fn sync(&self) -> io::Result<()>;
}

/// A whole file system that can be synced in one call.
pub trait Filesystem: fmt::Debug + Send + Sync {
    /// Identifies the file system; `None` if that fails. The default suits an environment that has only one.
    fn device(&self) -> Option<u64> {
        Some(0)
    }

    /// Returns whether [`Filesystem::sync_all`] always flushes the drive's cache.
    fn flushes_drive(&self) -> bool;

    /// Returns whether [`Filesystem::sync_all`] reports failed writes. If not, a successful `sync_all` does not prove
    /// that the data is durable.
    fn reports_failed_writes(&self) -> bool;

    /// Returns the number of dirty bytes in the page cache, or `None` if it is unknown. The number may be slightly out
    /// of date, and may include other file systems.
    fn dirty_bytes(&self) -> Option<u64>;

    /// Makes every file of the file system durable (`syncfs`).
    ///
    /// # Errors
    /// Any write-back error since the last call or since the file system was opened. Each error is reported only once.
    fn sync_all(&self) -> io::Result<()>;
}

/// A held file lock. Dropping it releases the lock.
pub trait FileLock: fmt::Debug + Send + Sync {}

/// Background work that is split into steps, so that a simulation can interleave tasks in an order chosen by its seed.
pub trait Task: Send {
    /// Does a bounded amount of work.
    fn step(&mut self) -> Step;
}

/// What the thread does after a step of a [`Task`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Step again immediately.
    Again,
    /// Step again after [`TaskHandle::wake`], even if that call arrived while this step was running.
    Wait,
    /// Do not step again. The thread ends.
    Done,
}

/// A running [`Task`].
pub trait TaskHandle: fmt::Debug + Send + Sync {
    /// Makes a waiting task step again. Never blocks. If the task is in the middle of a step, the wake-up is not lost.
    fn wake(&self);

    /// Waits until the task is done.
    fn join(&self);
}
