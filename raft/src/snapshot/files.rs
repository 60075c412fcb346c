//! Snapshot files of a group. Each holds the applied state as of one entry, and is stored next to the log as
//! `state/{index:020}.state`.
//!
//! A partition writes a snapshot whenever a segment is sealed and when the group is closed. After a restart, at most
//! one segment is replayed. A segment is deleted only after a snapshot covers its entries.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_log::environment::{Environment, run_paced};
use tidelog_log::small_file::{self, SmallFileError, SmallFileKind};
use tidelog_proto::ids::RaftIndex;

const ENDING: &str = "state";

/// The snapshot files of one group.
#[derive(Clone, Debug)]
pub(crate) struct StateFiles {
    environment: Arc<dyn Environment>,
    dir: PathBuf,
}

/// Returns the snapshot directory of the group whose log is in `log_dir`.
pub(crate) fn state_dir(log_dir: &Path) -> PathBuf {
    log_dir.join("state")
}

impl StateFiles {
    /// Opens the snapshot directory of the group whose log is in `log_dir`, and creates it if necessary.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub(crate) fn open(environment: Arc<dyn Environment>, log_dir: &Path) -> io::Result<Self> {
        let dir = state_dir(log_dir);
        environment.create_dir_all(&dir)?;
        Ok(Self { environment, dir })
    }

    /// Lists the indexes of all snapshots, in ascending order.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub(crate) fn list(&self) -> io::Result<Vec<RaftIndex>> {
        let index_of = |name: &String| name.strip_suffix(ENDING)?.strip_suffix('.')?.parse().ok().map(RaftIndex::new);
        let mut indexes: Vec<_> = self.environment.list_files(&self.dir)?.iter().filter_map(index_of).collect();
        indexes.sort_unstable();
        Ok(indexes)
    }

    /// Reads the snapshot at `index`; `None` if there is no such file.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is damaged.
    pub(crate) fn read(&self, index: RaftIndex) -> Result<Option<Vec<u8>>, SmallFileError> {
        small_file::read(self.environment.as_ref(), &self.path(index), SmallFileKind::GroupState)
    }

    /// Returns the first snapshot among `indexes` whose file is not damaged.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(crate) fn first_intact(&self, indexes: Range<RaftIndex>) -> io::Result<Option<RaftIndex>> {
        for index in self.list()?.into_iter().filter(|index| indexes.contains(index)) {
            match self.read(index) {
                Ok(Some(_)) => return Ok(Some(index)),
                Ok(None) => {}
                Err(error) if error.is_damage() => tracing::warn!(%error, "snapshot damaged, using a later one"),
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        Ok(None)
    }

    /// Writes the snapshot at `index`, durably.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(crate) fn write(&self, index: RaftIndex, state: &[u8]) -> io::Result<()> {
        small_file::write(self.environment.as_ref(), &self.path(index), SmallFileKind::GroupState, state)
    }

    /// Like [`StateFiles::write`], for a snapshot that many groups may write at the same time.
    pub(crate) fn write_paced(&self, index: RaftIndex, state: Vec<u8>) -> io::Result<()> {
        let files = self.clone();
        run_paced(self.environment.as_ref(), move || files.write(index, &state))
    }

    /// Removes all snapshots below `index` (exclusive). If a file cannot be removed, skips it; the next call tries
    /// again.
    ///
    /// # Errors
    /// Fails at the end if any file could not be removed.
    pub(crate) fn remove_below(&self, index: RaftIndex) -> io::Result<()> {
        let mut outcome = Ok(());
        for old in self.list()?.into_iter().take_while(|old| *old < index) {
            outcome = self.environment.remove_file(&self.path(old)).and(outcome);
        }
        outcome
    }

    /// Removes the snapshots at `indexes`, durably.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub(crate) fn remove(&self, indexes: impl IntoIterator<Item = RaftIndex>) -> io::Result<()> {
        indexes.into_iter().try_for_each(|index| self.environment.remove_file(&self.path(index)))?;
        self.environment.sync_dir(&self.dir)
    }

    fn path(&self, index: RaftIndex) -> PathBuf {
        self.dir.join(format!("{:020}.{ENDING}", index.get()))
    }
}
