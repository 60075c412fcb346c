//! Writes the append journal. Its two files take turns, and each turn overwrites a file from its start.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crc32fast::Hasher;
use tidelog_proto::ids::RaftIndex;

use super::AppendJournal;
use super::record::{HEADER_BYTES, Marker, RecordHeader};
use crate::checkpoint::JournalKey;
use crate::environment::{Environment, OpenMode, StorageFile, remove_if_there};
use crate::identity::LogIdentity;
use crate::segment::tail::SegmentMark;
use crate::segment::write_buffer::PAGE_BYTES;

/// A file grows by this many zeros at a time, so that few syncs have to store its length and its blocks.
const GROWTH_BYTES: u64 = 256 * 1024;

/// This empty file exists only while a file of the journal does. Alone, it shows that those were deleted.
const WITNESS_FILE: &str = "has-append-journal";

/// Checks whether the files of a journal are gone, although their broker did not remove them.
pub(super) fn are_missing(environment: &dyn Environment, data_dir: &Path) -> bool {
    let names = environment.list_files(data_dir).unwrap_or_default();
    names.iter().any(|name| name == WITNESS_FILE) && names.iter().all(|name| Marker::of_file(name).is_none())
}

/// Counts the turns of the files. The records of a generation are overwritten by the second generation after it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Generation(u64);

impl Generation {
    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The frames of an active segment that are to be copied to the journal.
#[derive(Debug)]
pub(crate) struct SegmentRange {
    pub(crate) file: Arc<dyn StorageFile>,
    pub(crate) identity: LogIdentity,
    pub(crate) key: JournalKey,
    /// The first index of the segment.
    pub(crate) base_index: RaftIndex,
    /// The index after the last frame.
    pub(crate) end_index: RaftIndex,
    pub(crate) start: SegmentMark,
    pub(crate) end: SegmentMark,
}

impl SegmentRange {
    pub(crate) fn frames_bytes(&self) -> u64 {
        self.end.position_bytes - self.start.position_bytes
    }

    /// Returns the space that the range takes in the journal.
    pub(crate) fn record_bytes(&self) -> u64 {
        HEADER_BYTES as u64 + self.frames_bytes()
    }

    /// Adds the record of this range to `buffer`. The frames come from the page cache.
    fn encode(&self, marker: Marker, buffer: &mut Vec<u8>) -> io::Result<()> {
        let record_start = buffer.len();
        buffer.resize(record_start + usize::try_from(self.record_bytes()).map_err(io::Error::other)?, 0);
        let record = &mut buffer[record_start..];
        self.file.read_exact_at(&mut record[HEADER_BYTES..], self.start.position_bytes)?;
        // After a failed write-back, the kernel may have dropped the pages.
        let mut crc = Hasher::new_with_initial(self.start.log_crc);
        crc.update(&record[HEADER_BYTES..]);
        if crc.finalize() != self.end.log_crc {
            let changed = format!("the segment of {} lacks what was written to it", self.identity);
            return Err(io::Error::new(io::ErrorKind::InvalidData, changed));
        }
        let header = RecordHeader {
            identity: self.identity,
            key: self.key,
            base_index: self.base_index,
            end_index: self.end_index,
            position_bytes: u32::try_from(self.start.position_bytes).map_err(io::Error::other)?,
        };
        header.seal(marker, record);
        Ok(())
    }
}

/// The only writer of an append journal.
#[derive(Debug)]
pub(crate) struct JournalFiles {
    journal: AppendJournal,
    /// The file that was written last. Both are created when they are first needed.
    live: Option<JournalFile>,
    previous: Option<JournalFile>,
    /// The records of one group commit.
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct JournalFile {
    marker: Marker,
    file: Arc<dyn StorageFile>,
    generation: Generation,
    /// The end of the records of this generation.
    end_bytes: u64,
    allocated_bytes: u64,
    /// Set by a failed write or sync. The file keeps its records until its next turn, and is then replaced.
    has_failed: bool,
}

impl JournalFiles {
    pub(crate) fn new(journal: AppendJournal) -> Self {
        Self { journal, live: None, previous: None, buffer: Vec::new() }
    }

    /// Copies the ranges to the journal, and syncs it. Returns whether they are durable; if not, the journal keeps the
    /// error for [`AppendJournal::take_failure`].
    ///
    /// The segments of all open logs must have what the generations before the previous one recorded.
    pub(crate) fn append<'a>(
        &mut self,
        generation: Generation,
        ranges: impl Iterator<Item = &'a SegmentRange>,
    ) -> bool {
        match self.try_append(generation, ranges) {
            Ok(()) => true,
            Err(error) => {
                *self.journal.shared.failure.lock() = Some(error);
                false
            }
        }
    }

    /// Removes the files. All logs must be closed.
    ///
    /// # Errors
    /// An I/O error. The next start replays the files that are left.
    pub(crate) fn remove(&mut self) -> io::Result<()> {
        self.journal.release_files()?;
        self.live = None;
        self.previous = None;
        self.remove_all_but_live()
    }

    fn try_append<'a>(
        &mut self,
        generation: Generation,
        ranges: impl Iterator<Item = &'a SegmentRange>,
    ) -> io::Result<()> {
        // A group commit of the other lane may have begun a later generation. Its file is overwritten later, too.
        if self.live.as_ref().is_none_or(|live| live.generation < generation) {
            self.begin(generation)?;
        }
        let Some(live) = self.live.as_mut().filter(|live| !live.has_failed) else {
            return Err(io::Error::other("an earlier write or sync of the journal failed"));
        };
        self.buffer.clear();
        for range in ranges.filter(|range| range.frames_bytes() > 0) {
            range.encode(live.marker, &mut self.buffer)?;
        }
        let records_bytes = self.buffer.len() as u64;
        live.append(&mut self.buffer).inspect_err(|_| live.has_failed = true)?;
        self.journal.shared.written_bytes.inc_by(records_bytes);
        Ok(())
    }

    /// Gives the other file its turn.
    fn begin(&mut self, generation: Generation) -> io::Result<()> {
        self.journal.release_files()?;
        let next = match self.previous.take().filter(|previous| !previous.has_failed) {
            Some(previous) => JournalFile { generation, end_bytes: 0, ..previous },
            None => {
                self.remove_all_but_live()?;
                self.create(generation)?
            }
        };
        self.previous = self.live.replace(next);
        Ok(())
    }

    fn create(&self, generation: Generation) -> io::Result<JournalFile> {
        let environment = self.journal.environment();
        let marker = Marker(environment.random_u64());
        let file = environment.open_file(&self.journal.data_dir().join(marker.file_name()), OpenMode::CreateNew)?;
        environment.sync_dir(self.journal.data_dir())?;
        if self.live.is_none() {
            environment.open_file(&self.journal.data_dir().join(WITNESS_FILE), OpenMode::CreateEmpty)?;
            environment.sync_dir(self.journal.data_dir())?;
        }
        Ok(JournalFile { marker, file, generation, end_bytes: 0, allocated_bytes: 0, has_failed: false })
    }

    /// Removes the files that have failed or that an earlier process has left. They do no harm if they reappear after a
    /// crash, so the directory is not synced.
    fn remove_all_but_live(&self) -> io::Result<()> {
        let environment = self.journal.environment().as_ref();
        let live = self.live.as_ref().map(|live| live.marker);
        let names = environment.list_files(self.journal.data_dir())?;
        if live.is_none() && names.iter().any(|name| name == WITNESS_FILE) {
            remove_if_there(environment, &self.journal.data_dir().join(WITNESS_FILE))?;
            environment.sync_dir(self.journal.data_dir())?;
        }
        for name in names {
            if Marker::of_file(&name).is_some_and(|marker| Some(marker) != live) {
                remove_if_there(environment, &self.journal.data_dir().join(name))?;
            }
        }
        Ok(())
    }
}

impl JournalFile {
    /// Writes and syncs `records`, to which it adds padding.
    fn append(&mut self, records: &mut Vec<u8>) -> io::Result<()> {
        let end_bytes = self.end_bytes + records.len() as u64;
        // The kernel would read a page from the disk before it overwrites a part of it.
        let padded_bytes = end_bytes.next_multiple_of(PAGE_BYTES as u64);
        records.resize(usize::try_from(padded_bytes - self.end_bytes).map_err(io::Error::other)?, 0);
        if padded_bytes > self.allocated_bytes {
            let grown_bytes = padded_bytes + GROWTH_BYTES.min(padded_bytes);
            self.file.allocate(self.allocated_bytes..grown_bytes)?;
            self.file.prefill(padded_bytes..grown_bytes)?;
            self.allocated_bytes = grown_bytes;
        }
        self.file.write_all_at(records, self.end_bytes)?;
        self.file.sync_data()?;
        self.end_bytes = end_bytes;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::environment::simulated::SimulatedEnvironment;

    /// The two lanes prepare their group commits in one order, and may run them in the other.
    #[test]
    fn older_generation_writes_to_the_live_file() {
        let machine = SimulatedEnvironment::new(1);
        machine.create_dir_all(Path::new("/data")).unwrap();
        let mut files = JournalFiles::new(AppendJournal::open(Arc::new(machine), Path::new("/data")).unwrap());
        let mut marker_after = |generation| {
            assert!(files.append(Generation(generation), std::iter::empty()));
            files.live.as_ref().unwrap().marker
        };
        let [first, second, late] = [0, 1, 0].map(&mut marker_after);
        assert!(first != second && late == second);
    }
}
