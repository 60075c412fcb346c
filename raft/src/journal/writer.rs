//! Writes and syncs the journal, and switches between its two files.

use std::io;
use std::sync::Arc;

use tidelog_log::environment::Environment;

use super::error::SaveError;
use super::file_header::{FILE_BYTES_MAX, FILE_HEADER_BYTES, FileHeader, FileState};
use super::groups::Groups;
use super::record::{Entry, GROUP_STATE_BYTES_MAX, Stamp};
use super::recovery::{JournalFile, Recovered};
use super::shared::Noted;

/// When a file must grow, its new size is this many times the size of the state. The headroom keeps file switches rare,
/// since each switch copies the whole state.
const GROWTH: u64 = 4;

/// Writes both files and holds the state of all groups.
#[derive(Debug)]
pub(super) struct JournalWriter {
    environment: Arc<dyn Environment>,
    file_bytes_min: u64,
    live: JournalFile,
    live_header: FileHeader,
    /// The journal file that is not in use. The next switch overwrites it.
    spare: JournalFile,
    /// The higher of the generation numbers in the two file headers.
    generation: u64,
    /// State in the live file, including records that are not synced yet.
    groups: Groups,
    /// Position and sequence number of the next record.
    position_bytes: u64,
    next_sequence: u64,
    /// All records below this sequence number are durable.
    durable_end: u64,
    /// The `durable_end` stored in the last written record. Records from this number on are not yet marked as durable,
    /// so recovery would mistake damage to them for a torn tail.
    witnessed_end: u64,
    /// Whether a write or sync has failed, so that the content of the live file is unknown. Nothing is appended to
    /// that file any more.
    has_failed: bool,
    /// The header of the spare file, until that file is durably marked as retired. Meanwhile, recovery may use either
    /// file, so neither may change.
    retiring: Option<FileHeader>,
}

impl JournalWriter {
    /// Creates the writer, and copies the recovered state into the spare file. This discards any torn write, and makes
    /// the state durable even if parts of it were only in the page cache.
    pub(super) fn start(
        environment: Arc<dyn Environment>,
        file_bytes_min: u64,
        recovered: Recovered,
    ) -> Result<Self, SaveError> {
        let Recovered { live, live_header, spare, scan, generation } = recovered;
        let mut writer = Self {
            environment,
            file_bytes_min,
            live,
            live_header,
            spare,
            generation,
            groups: Groups::default(),
            position_bytes: 0,
            next_sequence: scan.next_sequence,
            durable_end: 0,
            witnessed_end: 0,
            has_failed: false,
            retiring: None,
        };
        writer.reserve(scan.groups.len())?;
        writer.take_over(scan.groups)?;
        Ok(writer)
    }

    pub(super) fn groups(&self) -> &Groups {
        &self.groups
    }

    /// Makes entries and pending committed indexes durable, with one write and one sync.
    ///
    /// # Errors
    /// See [`SaveError`].
    pub(super) fn save(&mut self, mut entries: Vec<Entry>, mut noted: Noted) -> Result<(), SaveError> {
        for entry in &entries {
            // Drop the pending committed index of a removed group, so that a new group with the same identity does not
            // inherit it.
            if let Entry::Removed(group) = entry {
                noted.remove(group);
            }
        }
        entries.extend(self.news(noted));
        self.append(&entries)?;
        self.sync()
    }

    /// Writes pending committed indexes and `durable_end`. Syncs only if the live file is full, as part of the switch
    /// to the other file.
    ///
    /// # Errors
    /// See [`SaveError`].
    pub(super) fn write_lazily(&mut self, noted: Noted) -> Result<(), SaveError> {
        let mut entries = self.news(noted);
        if entries.is_empty() && self.witnessed_end < self.durable_end {
            entries.push(Entry::Durable);
        }
        self.append(&entries)
    }

    /// Writes and syncs everything that is pending, so that later damage can be distinguished from a torn tail.
    ///
    /// # Errors
    /// See [`SaveError`].
    pub(super) fn close(&mut self, noted: Noted) -> Result<(), SaveError> {
        self.write_lazily(noted)?;
        self.sync()
    }

    /// Filters out committed indexes that are already written.
    fn news(&self, noted: Noted) -> Vec<Entry> {
        let is_news = |group, index| self.groups.get(group).is_none_or(|state| state.committed < Some(index));
        let news = noted.into_iter().filter(|&(group, index)| is_news(group, index));
        news.map(|(group, index)| Entry::Committed(group, index)).collect()
    }

    /// Appends entries to the live file. If it is full, writes the whole state to the other file instead.
    ///
    /// Entries that fail stay in the state, so that the next repair saves them in their order.
    fn append(&mut self, entries: &[Entry]) -> Result<(), SaveError> {
        let appended = self.repair().and_then(|()| self.write(entries));
        if let Err(SaveError::Failed { .. }) = appended {
            self.groups.apply_all(entries);
            self.has_failed = true;
        }
        appended
    }

    /// After a failure, writes the whole state to the other file. A failed sync is never simply repeated, because the
    /// kernel may have dropped the unsynced data.
    fn repair(&mut self) -> Result<(), SaveError> {
        if self.has_failed {
            self.retire()?;
            self.reserve(self.groups.len())?;
            self.take_over(self.groups.clone())?;
            self.has_failed = false;
        }
        Ok(())
    }

    fn write(&mut self, entries: &[Entry]) -> Result<(), SaveError> {
        if entries.is_empty() {
            return Ok(());
        }
        self.reserve(self.groups.len() + self.groups.count_new(entries))?;
        let bytes = self.encode(entries, self.live_header, self.durable_end);
        if self.position_bytes + bytes.len() as u64 > self.live.len_bytes {
            let mut groups = self.groups.clone();
            groups.apply_all(entries);
            return self.take_over(groups);
        }
        self.live.write(&bytes, self.position_bytes)?;
        self.position_bytes += bytes.len() as u64;
        self.next_sequence += entries.len() as u64;
        self.witnessed_end = self.durable_end;
        self.groups.apply_all(entries);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), SaveError> {
        if self.durable_end < self.next_sequence {
            self.live.sync().inspect_err(|_| self.has_failed = true)?;
            self.durable_end = self.next_sequence;
        }
        Ok(())
    }

    fn encode(&self, entries: &[Entry], header: FileHeader, durable_end: u64) -> Vec<u8> {
        let seed = header.seed();
        let mut bytes = Vec::new();
        for (sequence, entry) in (self.next_sequence..).zip(entries) {
            entry.encode_into(Stamp { sequence, durable_end }, seed, &mut bytes);
        }
        bytes
    }

    /// Writes the whole state into the spare file and makes it the live one.
    ///
    /// Recovery uses the old file until that file is durably marked as retired, and the new file afterwards.
    fn take_over(&mut self, groups: Groups) -> Result<(), SaveError> {
        let mut header = FileHeader {
            state: FileState::Live,
            generation: self.generation + 1,
            salt: self.environment.random_u64(),
            first_sequence: self.next_sequence,
            base_end_bytes: 0,
        };
        let entries = groups.entries();
        let records = self.encode(&entries, header, self.next_sequence);
        header.base_end_bytes = (FILE_HEADER_BYTES + records.len()) as u64;
        let bytes = [header.encode().as_slice(), &records].concat();
        assert!(bytes.len() as u64 <= self.spare.len_bytes, "a state of {} bytes does not fit", bytes.len());

        self.spare.write(&bytes, 0)?;
        self.spare.sync()?;

        self.retiring = Some(self.live_header);
        std::mem::swap(&mut self.live, &mut self.spare);
        self.live_header = header;
        self.generation = header.generation;
        self.groups = groups;
        self.position_bytes = header.base_end_bytes;
        self.next_sequence += entries.len() as u64;
        self.durable_end = self.next_sequence;
        self.witnessed_end = self.next_sequence;
        self.retire()
    }

    /// Durably marks the former live file as retired, unless that is done.
    fn retire(&mut self) -> Result<(), SaveError> {
        if let Some(header) = self.retiring {
            self.spare.write(&FileHeader { state: FileState::Retired, ..header }.encode(), 0)?;
            self.spare.sync()?;
            self.retiring = None;
        }
        Ok(())
    }

    /// Preallocates enough space in both files for `groups` groups, plus headroom if the files have to grow. When the
    /// disk is full, existing groups can therefore still save their votes, and only new groups are rejected.
    fn reserve(&mut self, groups: usize) -> Result<(), SaveError> {
        let needed_bytes = FILE_HEADER_BYTES as u64 + groups as u64 * GROUP_STATE_BYTES_MAX;
        if needed_bytes <= self.live.len_bytes.min(self.spare.len_bytes) {
            return Ok(());
        }
        let no_space = SaveError::NoSpace { needed_bytes };
        if needed_bytes > FILE_BYTES_MAX {
            return Err(no_space);
        }
        let wanted = (needed_bytes * GROWTH).max(self.file_bytes_min).min(FILE_BYTES_MAX);
        for file in [&mut self.live, &mut self.spare] {
            match file.extend(wanted) {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => return Err(no_space),
                extended => extended.map_err(|error| file.failed(error))?,
            }
        }
        Ok(())
    }
}

impl JournalFile {
    fn extend(&mut self, len_bytes: u64) -> io::Result<()> {
        if self.len_bytes < len_bytes {
            self.file.allocate(self.len_bytes..len_bytes)?;
            self.len_bytes = len_bytes;
        }
        Ok(())
    }

    fn write(&self, bytes: &[u8], position_bytes: u64) -> Result<(), SaveError> {
        self.file.write_all_at(bytes, position_bytes).map_err(|error| self.failed(error))
    }

    fn sync(&self) -> Result<(), SaveError> {
        self.file.sync_data().map_err(|error| self.failed(error))
    }

    fn failed(&self, error: io::Error) -> SaveError {
        SaveError::Failed { path: self.path.clone(), error: Arc::new(error) }
    }
}
