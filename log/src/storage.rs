//! Group commit: three tasks per data directory write many logs, sync them together, and run each request's completion
//! callback.
//!
//! ```text
//! LogHandle --> Queues --a log's turn--> GroupCommit --a group of syncs--> SyncJob
//!                                          |     ^                            |
//!               completions, in order <----'     `------ their outcomes ------'
//! ```
//!
//! Their threads are interchangeable: each does whatever is needed next. Under low load, a single thread writes,
//! syncs and runs the completions, without waking the others. While one thread syncs, another writes for the next
//! group commit, which starts when that sync has ended. There are no timers and no polling: an idle log costs nothing.
//!
//! - The requests of one log take effect and complete in the order of their submission.
//! - A synced append completes only after a sync has finished that started after the append was written.
//! - For small appends, that is one sync of the [append journal](crate::append_journal), whatever their logs.
//! - The journal has a lane of its own, so these appends wait neither for large ones nor for checkpoints.
//! - A fourth task, the housekeeper, runs rolls and all other work that syncs by itself. Only its own log waits for that.
//! - Logs are served in turn, a limited amount at a time. Group commits and queues are limited in size too.
//! - If the writing thread falls behind, further threads write some of the logs.
//! - Appends with [`Durability::Written`] are flushed to the disk in small pieces while no sync is waiting. They block
//!   their log only if it has a large backlog of unflushed data.
//! - Requests other than appends have exclusive access to the log: a truncation waits for the sync in flight.
//! - A failed write or sync poisons that log: all of its requests fail, and nothing is retried. The other logs
//!   continue.
//!
//! | File | Responsibility |
//! |---|---|
//! | `request`, `handle`, `outcome` | requests and their outcomes |
//! | `queues`, `work` | accept or reject requests, and give each log its turn |
//! | `streak` | detects that only one log is busy |
//! | `group_commit` | schedules writes and completions, and prepares jobs for the disk |
//! | `group_commit/lent_logs`, `housekeeper` | run work that syncs beside the group commits, for the topics in turn |
//! | `group_commit/parallel` | shares a backlog of appends among several threads |
//! | `group_commit/generations` | tracks the room in the journal, and the segments that depend on it |
//! | `owned_log` | the state of one log: its writer and waiting appends |
//! | `sync_job` | selects the next job for the disk and runs it |
//! | `storage_task`, `shared` | the loop of the three threads, and their shared state |
//! | `metrics`, `sync_times` | metrics |
//!
//! ```
//! use std::path::Path;
//! use std::sync::Arc;
//! use tidelog_log::environment::simulated::SimulatedEnvironment;
//! use tidelog_log::storage::{Durability, Storage, StorageConfig, outcome};
//! use tidelog_log::{Log, LogConfig, LogIdentity};
//! use tidelog_proto::frame::{Frame, FrameStamp, FrameType};
//! use tidelog_proto::ids::{Offset, PartitionId, RaftIndex, RaftTerm, TopicId};
//!
//! let machine = SimulatedEnvironment::new(1);
//! let environment = Arc::new(machine.clone());
//! let identity = LogIdentity { topic_id: TopicId::new([1; 16]), partition: PartitionId::new(0) };
//! let log = Log::open(environment.clone(), &identity.dir(Path::new("/data")), identity, LogConfig::default())?;
//! let storage = Storage::start(environment, Path::new("/data"), StorageConfig::default())?;
//! let handle = storage.add(log.writer)?;
//!
//! let stamp = FrameStamp { term: RaftTerm::new(1), index: RaftIndex::new(0), commit_lag: 1, append_time_ms: 0 };
//! let frame = Frame::internal(identity.seed(), FrameType::NoOp, stamp, Offset::new(0), &[])?;
//! let (completion, appended) = outcome();
//! handle.append(vec![frame], Durability::Synced, completion)?;
//! machine.run_until_idle(); // the real environment uses threads
//! assert_eq!(appended.wait().expect("the storage runs")?.end_index, RaftIndex::new(1));
//! storage.shutdown()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod config;
mod error;
mod group_commit;
mod handle;
mod housekeeper;
mod metrics;
mod outcome;
mod owned_log;
mod queues;
mod request;
mod shared;
mod storage_task;
mod streak;
mod sync_job;
mod sync_times;
mod work;

#[cfg(test)]
mod storage_tests;

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

pub use config::StorageConfig;
pub use error::{AddError, ShutdownError, StartError};
pub use handle::{LogHandle, Plug};
pub use metrics::{StorageMetrics, latency_buckets};
pub use outcome::{Outcome, outcome};
pub use request::{Append, Completion, Durability, Exclusive, Request, SubmitError};
pub use streak::Streak;
pub use sync_times::SyncTimes;

use crate::append_journal::{AppendJournal, JournalFiles};
use crate::environment::Environment;
use crate::writer::LogWriter;
use group_commit::GroupCommit;
use housekeeper::Housekeeper;
use queues::Queues;
use shared::{HOUSEKEEPER, Shared, TASKS, TaskId};
use storage_task::{StorageTask, TaskParts};

/// The storage threads of one data directory. They own the writers of its logs.
///
/// Dropping it stops new requests without waiting. The accepted requests are still completed and the logs closed,
/// unless the process ends first. [`Storage::shutdown`] waits for them.
pub struct Storage {
    shared: Arc<Shared>,
    metrics: StorageMetrics,
    journal: AppendJournal,
}

impl Storage {
    /// Starts the storage tasks for the logs in `dir`. All of their files must be on one file system. After a crash, first
    /// completes their segments from the append journal.
    ///
    /// # Errors
    /// A configuration value out of bounds, a directory or a journal that cannot be read, or a thread that cannot be
    /// started.
    pub fn start(environment: Arc<dyn Environment>, dir: &Path, config: StorageConfig) -> Result<Self, StartError> {
        config.validate().map_err(StartError::Config)?;
        let io_error = |error| StartError::Io { dir: dir.to_owned(), error };
        let journal = AppendJournal::open(Arc::clone(&environment), dir).map_err(io_error)?;
        let disk_bytes = environment.total_bytes(dir).map_err(io_error)?;
        let filesystem = environment.open_filesystem(dir).map_err(io_error)?;

        let queues = Queues::new(config.queue_bytes_max, config.queue_requests_max);
        let is_reliable = filesystem.flushes_drive() && filesystem.reports_failed_writes();
        let syncfs_files_min = config.syncfs_files_min.filter(|_| is_reliable);
        let config = StorageConfig { syncfs_files_min, ..config };
        let commit = GroupCommit::new(config, disk_bytes, environment.processors());
        let shared = Arc::new(Shared::new(Arc::clone(&environment), queues, commit));

        let metrics = StorageMetrics::new();
        let parts = TaskParts {
            environment: Arc::clone(&environment),
            shared: Arc::clone(&shared),
            filesystem,
            journal: Arc::new(Mutex::new(JournalFiles::new(journal.clone()))),
            syncfs_files_min,
            metrics: metrics.clone(),
        };
        // If a thread cannot be started, its task is dropped. Dropping any task stops the others.
        for number in 0..TASKS {
            let task = Box::new(StorageTask::new(TaskId(number), parts.clone()));
            let handle = environment.spawn(&format!("storage-{}", number + 1), task).map_err(io_error)?;
            shared.set_task(TaskId(number), handle);
        }
        let housekeeper = Box::new(Housekeeper::new(parts));
        shared.set_task(HOUSEKEEPER, environment.spawn("housekeeper", housekeeper).map_err(io_error)?);

        Ok(Self { shared, metrics, journal })
    }

    /// Returns the append journal of the directory.
    #[must_use]
    pub fn append_journal(&self) -> &AppendJournal {
        &self.journal
    }

    /// Returns the metrics.
    #[must_use]
    pub fn metrics(&self) -> &StorageMetrics {
        &self.metrics
    }

    /// Hands a log's writer over to the storage threads, and returns a handle for submitting requests. The caller keeps
    /// the log's reader.
    ///
    /// # Errors
    /// Returns the writer if the storage thread has stopped.
    pub fn add(&self, writer: LogWriter) -> Result<LogHandle, AddError> {
        let identity = writer.identity();
        let writer = Box::new(writer);
        let mut state = self.shared.lock();
        let Some(key) = state.queues.add() else { return Err(AddError { writer }) };
        state.arriving.push((key, writer));
        self.shared.announce(state);
        Ok(LogHandle::new(Arc::clone(&self.shared), key, identity))
    }

    /// Starts the checkpoints and late syncs that are due. Call it every few seconds, or idle logs may never be checkpointed.
    pub fn tick(&self) {
        self.shared.announce(self.shared.lock());
    }

    /// Rejects new requests, completes the accepted ones, and closes all logs. Blocks until that is done.
    ///
    /// # Errors
    /// The logs that could not be closed.
    pub fn shutdown(self) -> Result<(), ShutdownError> {
        self.stop();
        self.shared.join();
        let closed = self.shared.lock().closed.take();
        match closed {
            Some(failures) if failures.is_empty() => Ok(()),
            Some(failures) => Err(ShutdownError::Logs(failures)),
            None => Err(ShutdownError::Panicked),
        }
    }

    fn stop(&self) {
        let mut state = self.shared.lock();
        state.queues.stop();
        self.shared.announce(state);
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        self.stop();
    }
}

impl fmt::Debug for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Storage").finish_non_exhaustive()
    }
}
