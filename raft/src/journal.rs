//! The journal of a broker: the durable Raft state (votes, committed indexes, purge marks) of all its groups.
//!
//! [`Journal::open`] never creates a journal: a broker that lost its votes could vote twice in a term.
//!
//! ```text
//! JournalHandle --> Shared --all pending requests--> JournalTask: one write, one sync, all completions
//! ```
//!
//! Group commit: while one batch of requests is written and synced, new requests join the next batch, so a thousand
//! concurrent votes cost one sync. There are no timers and no polling.
//!
//! - Completed requests survive any crash. Pending requests may survive too, but only whole and in submission order.
//! - A committed index costs no sync: it is written with the next record, or at [`Journal::tick`].
//! - A failed write or sync fails its requests. The next request or tick first writes the whole state to the other file.
//! - One of two files is live. When it is full, the whole state is written to the other, which becomes live.
//!
//! The journal stores any vote it receives. The Raft groups ensure that terms never decrease.
//!
//! | File | Responsibility |
//! |---|---|
//! | `shared` | queue of pending requests |
//! | `task` | group commits and completions |
//! | `writer` | writes, syncs, and the switch to the other file |
//! | `groups` | state of all groups, built from the entries |
//! | `record`, `file_header` | encoding |
//! | `file_scan` | end of a file, and detection of missing durable records |
//! | `recovery` | choice of the live file |
//! | `error` | errors |

mod error;
mod file_header;
mod file_scan;
mod groups;
pub(crate) mod hard_state;
mod record;
mod recovery;
mod shared;
mod task;
mod writer;

#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod damage_tests;
#[cfg(test)]
mod file_scan_tests;
#[cfg(test)]
mod journal_tests;
#[cfg(test)]
mod life_tests;
#[cfg(test)]
mod test_journals;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use tidelog_log::LogIdentity;
use tidelog_log::environment::{Environment, OpenMode};
use tidelog_proto::ids::RaftIndex;

pub use error::{JournalFault, OpenError, SaveError, ShutdownError, SubmitError};

use crate::journal::hard_state::{HardState, PurgeMark, Vote};
use file_header::{FILE_HEADER_BYTES, FileHeader, FileState};
use record::Entry;
use recovery::FILES;
use shared::Shared;
use task::JournalTask;
use writer::JournalWriter;

/// Minimum size of each of the two journal files, enough for about sixteen thousand votes. The space is preallocated,
/// so that the journal can still write on a full disk.
const FILE_BYTES_MIN: u64 = 1024 * 1024;

/// Maximum number of pending requests, not counting those being written. Enough for every Raft group of a large broker
/// to save a vote at once. A full queue takes about a megabyte.
const REQUESTS_MAX: usize = 16 * 1024;

/// The first journal file is created under a temporary name with this extension.
const TEMPORARY_ENDING: &str = "tmp";

/// Size limits of the journal. They are parameters so that tests can lower them.
#[derive(Clone, Copy, Debug)]
struct Limits {
    file_bytes_min: u64,
    requests_max: usize,
}

const LIMITS: Limits = Limits { file_bytes_min: FILE_BYTES_MIN, requests_max: REQUESTS_MAX };

/// Durably creates an empty journal in a data directory. Call it only for a new directory: a journal that is missing
/// later means that votes were lost.
///
/// # Errors
/// `AlreadyExists` if there is a journal or a part of one. Other errors can be retried.
pub fn create(environment: &dyn Environment, dir: &Path) -> io::Result<()> {
    if environment.list_files(dir)?.iter().any(|name| FILES.contains(&name.as_str())) {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    let header = FileHeader {
        state: FileState::Live,
        generation: 1,
        salt: environment.random_u64(),
        first_sequence: 1,
        base_end_bytes: FILE_HEADER_BYTES as u64,
    };
    let path = dir.join(FILES[0]);
    let temporary = dir.join(format!("{}.{TEMPORARY_ENDING}", FILES[0]));
    let file = environment.open_file(&temporary, OpenMode::CreateEmpty)?;
    file.write_all_at(&header.encode(), 0)?;
    file.sync_data()?;
    environment.rename(&temporary, &path)?;
    environment.sync_dir(dir)
}

/// Renames the files of a damaged journal, and creates an empty one. Every vote is lost.
///
/// # Errors
/// An I/O error. The call can be repeated.
pub(crate) fn replace(environment: &dyn Environment, dir: &Path) -> io::Result<()> {
    for name in environment.list_files(dir)?.iter().filter(|name| FILES.contains(&name.as_str())) {
        environment.rename(&dir.join(name), &dir.join(format!("{name}.lost")))?;
    }
    create(environment, dir)
}

/// The journal of one data directory. The caller holds the directory's lock.
///
/// Dropping it rejects new requests and does not wait. Accepted requests still complete, unless the process exits
/// first. [`Journal::shutdown`] waits.
pub struct Journal {
    shared: Arc<Shared>,
}

impl Journal {
    /// Opens the journal in a data directory and starts its task. Returns the durable state of every group.
    ///
    /// # Errors
    /// Fails if the journal is missing, damaged or from a later release, or on an I/O error; see
    /// [`OpenError::counts_as_wiped`].
    pub fn open(
        environment: Arc<dyn Environment>,
        dir: &Path,
    ) -> Result<(Self, BTreeMap<LogIdentity, HardState>), OpenError> {
        Self::open_with(environment, dir, LIMITS)
    }

    fn open_with(
        environment: Arc<dyn Environment>,
        dir: &Path,
        limits: Limits,
    ) -> Result<(Self, BTreeMap<LogIdentity, HardState>), OpenError> {
        let recovered = recovery::recover(environment.as_ref(), dir)?;
        let writer = JournalWriter::start(Arc::clone(&environment), limits.file_bytes_min, recovered);
        let writer = writer.map_err(|error| match error {
            SaveError::NoSpace { .. } => recovery::io_error(dir)(io::ErrorKind::StorageFull.into()),
            SaveError::Failed { path, error } => OpenError::Io { path, error },
        })?;
        let groups = writer.groups().clone().into_map();
        let shared = Arc::new(Shared::new(limits.requests_max));
        let task = JournalTask::new(Arc::clone(&shared), writer);
        let task = environment.spawn("journal", Box::new(task)).map_err(recovery::io_error(dir))?;
        shared.task.get_or_init(|| task);
        Ok((Self { shared }, groups))
    }

    /// Returns a handle for submitting requests.
    #[must_use]
    pub fn handle(&self) -> JournalHandle {
        JournalHandle { shared: Arc::clone(&self.shared) }
    }

    /// Triggers a write of the pending committed indexes. Call it about every second. The write is synced only if it
    /// causes a switch to the other journal file.
    ///
    /// The write also marks earlier records as durable. If one of them is damaged later, recovery does not mistake the
    /// damage for a torn write.
    pub fn tick(&self) {
        self.shared.tick();
    }

    /// Rejects new requests, saves the accepted ones, and waits for them.
    ///
    /// # Errors
    /// Fails if the last records cannot be written.
    pub fn shutdown(self) -> Result<(), ShutdownError> {
        self.shared.close();
        if let Some(task) = self.shared.task.get() {
            task.join();
        }
        let ended = self.shared.lock().ended.clone();
        ended.ok_or(ShutdownError::Panicked)?.map_err(ShutdownError::Save)
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.shared.close();
    }
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journal").finish_non_exhaustive()
    }
}

/// Submits requests to the journal. Clones share the same journal.
///
/// No method blocks. Requests take effect and complete in the order of submission. A request's completion callback runs
/// on the journal's thread once the request is durable or has failed. The callback must neither block nor panic. It is
/// dropped without running if the request is rejected or the journal's task ends.
#[derive(Clone)]
pub struct JournalHandle {
    shared: Arc<Shared>,
}

impl JournalHandle {
    /// Saves the vote of a group, replacing the previous one.
    ///
    /// # Errors
    /// Fails if the request is rejected.
    pub fn save_vote(
        &self,
        group: LogIdentity,
        vote: Vote,
        completion: impl FnOnce(Result<(), SaveError>) + Send + 'static,
    ) -> Result<(), SubmitError> {
        self.shared.submit(Entry::Vote(group, vote), Box::new(completion))
    }

    /// Saves a group's purge mark (the last entry purged from its log), replacing the previous mark.
    ///
    /// # Errors
    /// Fails if the request is rejected.
    pub fn save_purged(
        &self,
        group: LogIdentity,
        purged: PurgeMark,
        completion: impl FnOnce(Result<(), SaveError>) + Send + 'static,
    ) -> Result<(), SubmitError> {
        self.shared.submit(Entry::Purged(group, purged), Box::new(completion))
    }

    /// Removes the state of a group, including its committed index. Idempotent.
    ///
    /// # Errors
    /// Fails if the request is rejected.
    pub fn remove(
        &self,
        group: LogIdentity,
        completion: impl FnOnce(Result<(), SaveError>) + Send + 'static,
    ) -> Result<(), SubmitError> {
        self.shared.submit(Entry::Removed(group), Box::new(completion))
    }

    /// Records the committed index of a group in memory, to be written later. After a crash, recovery returns this
    /// index or an earlier one. Ignored if the group has neither a vote nor a purge mark.
    pub fn note_committed(&self, group: LogIdentity, index: RaftIndex) {
        self.shared.note_committed(group, index);
    }
}

impl fmt::Debug for JournalHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JournalHandle").finish_non_exhaustive()
    }
}
