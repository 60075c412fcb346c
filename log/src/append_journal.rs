//! The append journal: one write and one sync make the small appends of many logs durable.
//!
//! Appends are written to their segments as always. A group commit then copies the new bytes of each log into the
//! journal, and syncs only that file. The segments are synced seconds later. After a crash, they are completed from the
//! journal before their logs open.
//!
//! A record states which bytes a segment has at a position, and counts only while the log's checkpoint has the record's
//! key. A log takes a new key before those bytes can change. So records may be replayed in any order and any number of
//! times, and none ever has to be revoked.
//!
//! | File | Responsibility |
//! |---|---|
//! | `record` | the format of records, and the search for them |
//! | `files` | writes the two files, which take turns |
//! | `replay` | completes segments |
//! | `salvage` | chooses the records for a log whose key is lost |
//! | `overlay` | shows offline tools the completed segments |
//!
//! `writer.rs` has the part of each log, and `storage/group_commit/generations.rs` decides when a file is free.

mod files;
mod overlay;
mod record;
mod replay;
mod salvage;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;

pub(crate) use files::{Generation, JournalFiles, SegmentRange};
pub use overlay::overlay;
pub(crate) use replay::complete_log_in;
#[cfg(test)]
pub(crate) use replay::missing_records;

use crate::checkpoint::{Checkpoint, JournalKey};
use crate::environment::Environment;
use crate::identity::LogIdentity;

/// The append journal of one data directory. Clones refer to the same journal.
///
/// A [`Storage`](crate::storage::Storage) owns it. It serves the logs of
/// [`Log::open_journaled`](crate::Log::open_journaled), once it is [enabled](AppendJournal::enable).
#[derive(Clone, Debug)]
pub struct AppendJournal {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    environment: Arc<dyn Environment>,
    data_dir: PathBuf,
    was_missing: bool,
    is_enabled: AtomicBool,
    /// The logs without a writer whose segments may lack acknowledged entries. No file of the journal is overwritten or
    /// removed while there is one.
    stranded: Mutex<BTreeSet<LogIdentity>>,
    /// Held while stranded logs are completed, so that none of them is opened meanwhile.
    completing: Mutex<()>,
    /// The last error that made a group commit sync the segments instead, until it is taken.
    failure: Mutex<Option<io::Error>>,
    written_bytes: Counter,
}

/// Checks whether the log in `dir` has used the journal of its data directory, and has not been closed cleanly since.
/// Returns `false` if its checkpoint cannot be read.
#[must_use]
pub fn is_used_by(environment: &dyn Environment, dir: &Path) -> bool {
    Checkpoint::has_journal_key(environment, dir)
}

impl AppendJournal {
    /// Completes the segments of a data directory from the journal that a crash has left. A log for which that fails is
    /// tried again when it is opened.
    ///
    /// # Errors
    /// The journal cannot be read.
    pub(crate) fn open(environment: Arc<dyn Environment>, data_dir: &Path) -> io::Result<Self> {
        let records = replay::read_records(environment.as_ref(), data_dir)?;
        let failures = replay::complete_logs(environment.as_ref(), data_dir, &records);
        let shared = Shared {
            was_missing: files::are_missing(environment.as_ref(), data_dir),
            environment,
            data_dir: data_dir.to_owned(),
            is_enabled: AtomicBool::new(false),
            stranded: Mutex::new(failures.into_keys().collect()),
            completing: Mutex::new(()),
            failure: Mutex::new(None),
            written_bytes: Counter::default(),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Checks whether the journal of the previous run had been deleted. After a power loss, it had the newest entries.
    #[must_use]
    pub fn was_missing(&self) -> bool {
        self.shared.was_missing
    }

    /// Lets logs use the journal, each from its next checkpoint on. Releases before 0.4.0 cannot open such a log until
    /// it has been closed cleanly.
    pub fn enable(&self) {
        self.shared.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Gives the segment of a log that is not open the entries that only the journal has. Blocks on the disk.
    ///
    /// # Errors
    /// An I/O error. The journal keeps the entries, and the call can be repeated.
    pub fn complete(&self, identity: LogIdentity) -> io::Result<()> {
        if !self.shared.stranded.lock().contains(&identity) {
            return Ok(());
        }
        // The other logs will be opened next, and one reading of the journal serves all.
        self.complete_stranded()?.remove(&identity).map_or(Ok(()), Err)
    }

    /// Returns the last error of the journal since the previous call. Such an error fails no append, because the group
    /// commit syncs the segments instead.
    #[must_use]
    pub fn take_failure(&self) -> Option<io::Error> {
        self.shared.failure.lock().take()
    }

    /// Returns the counter of the bytes that were written to the journal.
    #[must_use]
    pub fn written_bytes(&self) -> &Counter {
        &self.shared.written_bytes
    }

    pub(crate) fn environment(&self) -> &Arc<dyn Environment> {
        &self.shared.environment
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.shared.data_dir
    }

    /// Returns a key that no record has. Returns `None` until the journal is enabled.
    pub(crate) fn new_key(&self) -> Option<JournalKey> {
        self.shared.is_enabled.load(Ordering::Relaxed).then(|| JournalKey(self.shared.environment.random_u64()))
    }

    /// Notes that a writer has ended while only the journal had some of its entries durably.
    pub(crate) fn strand(&self, identity: LogIdentity) {
        self.shared.stranded.lock().insert(identity);
    }

    /// Completes all stranded logs, so that the files may be overwritten. Returns the first error.
    fn release_files(&self) -> io::Result<()> {
        self.complete_stranded()?.pop_first().map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Tries to complete all stranded logs, and returns those that are left.
    fn complete_stranded(&self) -> io::Result<BTreeMap<LogIdentity, io::Error>> {
        let _completing = self.shared.completing.lock();
        let tried = self.shared.stranded.lock().clone();
        let failures = replay::complete_some(self.environment().as_ref(), self.data_dir(), &tried)?;
        self.shared.stranded.lock().retain(|identity| !tried.contains(identity) || failures.contains_key(identity));
        Ok(failures)
    }
}
