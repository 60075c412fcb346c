//! The readers' side of a segment: its memory mapping and its indexes, both opened on demand and kept in the
//! broker's mapping cache.

pub(crate) mod builder;
pub(crate) mod committed_end;
pub(crate) mod cursor;
#[cfg(test)]
mod cursor_tests;
pub(crate) mod later_frames;
mod mapping;
pub(crate) mod scan;
pub(crate) mod tail;
pub(crate) mod takeover;
pub(crate) mod write_buffer;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};
use tidelog_proto::frame::FrameSeed;
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_proto::segment_header::SegmentHeader;

use self::mapping::SegmentMapping;
use crate::environment::mapping_cache::Cached;
use crate::environment::{Environment, Mapping, OpenMode, StorageFile, remove_if_there};
use crate::identity::{LOG_ENDING, LogIdentity, OFFSET_INDEX_ENDING, SEGMENT_ENDINGS, SegmentName, TIME_INDEX_ENDING};
use crate::index::header::{IndexKind, SegmentSummary};
use crate::index::sparse::{OffsetEntry, SparseIndex, TimeEntry, open_header};

/// State shared by all segments of a log.
#[derive(Debug)]
pub(crate) struct SegmentContext {
    pub(crate) environment: Arc<dyn Environment>,
    pub(crate) dir: PathBuf,
    pub(crate) identity: LogIdentity,
    pub(crate) seed: FrameSeed,
    pub(crate) index_interval_bytes: u32,
}

impl SegmentContext {
    pub(crate) fn path(&self, name: SegmentName, ending: &str) -> PathBuf {
        name.path(&self.dir, ending)
    }

    pub(crate) fn header(&self, name: SegmentName) -> SegmentHeader {
        self.identity.segment_header(name)
    }

    /// Returns the summary of a sealed segment from its offset index. `None` if the index has no valid header.
    pub(crate) fn sealed_summary(&self, name: SegmentName) -> io::Result<Option<SegmentSummary>> {
        let environment = self.environment.as_ref();
        let path = self.path(name, OFFSET_INDEX_ENDING);
        let header = open_header(environment, &path, IndexKind::Offset, self.identity, name, OpenMode::Read)?;
        Ok(header.map(|(_, header)| header.summary))
    }
}

/// Both indexes of a segment.
#[derive(Debug)]
pub(crate) struct SegmentIndexes {
    pub(crate) offsets: SparseIndex<OffsetEntry>,
    pub(crate) times: SparseIndex<TimeEntry>,
}

impl SegmentIndexes {
    /// Creates empty indexes without files.
    pub(crate) fn in_memory() -> Self {
        Self { offsets: SparseIndex::in_memory(), times: SparseIndex::in_memory() }
    }

    /// Creates empty index files.
    pub(crate) fn create(context: &SegmentContext, name: SegmentName) -> io::Result<Self> {
        let indexes = Self::in_memory();
        indexes.create_files(context, name)?;
        Ok(indexes)
    }

    /// Creates files for indexes that are in memory.
    pub(crate) fn create_files(&self, context: &SegmentContext, name: SegmentName) -> io::Result<()> {
        let environment = &context.environment;
        self.offsets.create_file(environment, &context.path(name, OFFSET_INDEX_ENDING))?;
        self.times.create_file(environment, &context.path(name, TIME_INDEX_ENDING))
    }

    /// Opens both index files if they are valid and match `summary`. With [`OpenMode::Read`] they are read-only.
    pub(crate) fn open(
        context: &SegmentContext,
        name: SegmentName,
        summary: &SegmentSummary,
        mode: OpenMode,
    ) -> io::Result<Option<Self>> {
        let environment = &context.environment;
        let offset_path = context.path(name, OFFSET_INDEX_ENDING);
        let time_path = context.path(name, TIME_INDEX_ENDING);
        let offsets = SparseIndex::open(environment, &offset_path, context.identity, name, mode)?;
        let times = SparseIndex::open(environment, &time_path, context.identity, name, mode)?;
        let indexes = match (offsets, times) {
            (Some((offsets, offset_header)), Some((times, time_header)))
                if offset_header.summary == *summary
                    && time_header.summary == *summary
                    && time_header.entry_count == offset_header.entry_count =>
            {
                Self { offsets, times }
            }
            _ => return Ok(None),
        };
        let last = indexes.offsets.last()?;
        let lies_within = last.is_none_or(|entry| u64::from(entry.position_bytes) < summary.log_bytes);
        Ok(lies_within.then_some(indexes))
    }

    pub(crate) fn push(&self, (offset_entry, time_entry): (OffsetEntry, TimeEntry)) -> io::Result<()> {
        self.offsets.push(offset_entry)?;
        self.times.push(time_entry)
    }

    /// Copies the first `len` entries of both indexes to new index files. Stops early at a damaged entry.
    pub(crate) fn copy(&self, context: &SegmentContext, name: SegmentName, len: usize) -> io::Result<Self> {
        let copy = Self::create(context, name)?;
        let entries = |number| io::Result::Ok(self.offsets.get(number)?.zip(self.times.get(number)?));
        for number in 0..len {
            match entries(number) {
                Ok(Some(entries)) => copy.push(entries)?,
                Ok(None) => break,
                Err(error) if error.kind() == io::ErrorKind::InvalidData => break,
                Err(error) => return Err(error),
            }
        }
        Ok(copy)
    }

    /// Writes buffered entries if they exceed a page, and the disk has room.
    pub(crate) fn write_pending(&self) -> io::Result<()> {
        self.offsets.write_pending()?;
        self.times.write_pending()
    }

    pub(crate) fn cut(&self, len: usize) {
        self.offsets.cut(len);
        self.times.cut(len);
    }

    pub(crate) fn close(&self, identity: LogIdentity, name: SegmentName, summary: SegmentSummary) -> io::Result<()> {
        self.offsets.close(identity, name, summary)?;
        self.times.close(identity, name, summary)
    }
}

/// An active or a sealed segment.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) context: Arc<SegmentContext>,
    pub(crate) name: SegmentName,
    /// Totals of a sealed segment. `None` for the active segment: the [`LogView`](crate::view::LogView) tracks its end.
    pub(crate) summary: Option<SegmentSummary>,
    /// The open file, if the segment is active. A sealed segment is read through its mapping. It keeps its file open
    /// only to stay readable after another file is renamed over it.
    file: RwLock<Option<Arc<dyn StorageFile>>>,
    mapping: SegmentMapping,
    /// The segment's indexes. The lock is held while the index files are checked and rebuilt, so that concurrent
    /// readers do not repeat that work.
    indexes: Mutex<LoadedIndexes>,
    /// Minimum length of the mapping. An active segment is mapped at its full size, so that it needs no remapping as it
    /// grows.
    map_bytes: u64,
    /// The monotonic time at which this process created, sealed or opened the segment.
    pub(crate) known_since: Duration,
}

/// The indexes of a segment, loaded by the first search.
#[derive(Debug, Default)]
struct LoadedIndexes {
    /// Indexes that could not be loaded again: those of the active segment, and of one whose files are being replaced.
    kept: Option<Arc<SegmentIndexes>>,
    /// The indexes of any other segment, until the mapping cache evicts them.
    cached: Option<Cached<Arc<SegmentIndexes>>>,
    /// Whether the segment was removed from the log. If so, files with its name may now belong to another segment.
    is_retired: bool,
}

impl LoadedIndexes {
    fn get(&self) -> Option<Arc<SegmentIndexes>> {
        self.kept.clone().or_else(|| Some(Arc::clone(&self.cached.as_ref()?.get()?.value)))
    }
}

impl Segment {
    /// Creates the active segment, to which the writer appends.
    pub(crate) fn active(
        context: Arc<SegmentContext>,
        name: SegmentName,
        file: Arc<dyn StorageFile>,
        indexes: Arc<SegmentIndexes>,
        map_bytes: u64,
    ) -> Self {
        Self {
            known_since: context.environment.monotonic(),
            context,
            name,
            summary: None,
            file: RwLock::new(Some(file)),
            mapping: SegmentMapping::default(),
            indexes: Mutex::new(LoadedIndexes { kept: Some(indexes), ..LoadedIndexes::default() }),
            map_bytes,
        }
    }

    /// Creates a read-only segment. Opens no file.
    pub(crate) fn sealed(context: &Arc<SegmentContext>, name: SegmentName, summary: SegmentSummary) -> Arc<Self> {
        Arc::new(Self {
            known_since: context.environment.monotonic(),
            context: Arc::clone(context),
            name,
            summary: Some(summary),
            file: RwLock::new(None),
            mapping: SegmentMapping::default(),
            indexes: Mutex::default(),
            map_bytes: summary.log_bytes,
        })
    }

    pub(crate) fn log_path(&self) -> PathBuf {
        self.context.path(self.name, LOG_ENDING)
    }

    pub(crate) fn base_offset(&self) -> Offset {
        self.name.base_offset
    }

    pub(crate) fn base_index(&self) -> RaftIndex {
        self.name.base_index
    }

    /// Returns a range of the segment without copying it. The range must be committed, so that its bytes never change.
    pub(crate) fn slice(&self, range: Range<u64>) -> io::Result<Bytes> {
        self.mapping(&range)?.bytes(range)
    }

    /// Returns whether a range of the segment can be read without waiting for the disk.
    pub(crate) fn is_in_memory(&self, range: Range<u64>) -> bool {
        // Mapping a sealed segment means opening its file, which may wait for the disk.
        let of_active = || self.summary.is_none().then(|| self.mapping(&range).ok())?;
        self.mapping.get(range.end).or_else(of_active).is_some_and(|mapping| mapping.is_in_memory(range))
    }

    /// Copies a possibly uncommitted range of the segment. A concurrent truncation can change such bytes, so the caller
    /// must check afterwards that no truncation happened.
    pub(crate) fn copy(&self, range: Range<u64>) -> io::Result<Bytes> {
        let len = usize::try_from(range.end - range.start).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let mut bytes = vec![0; len];
        self.open_file()?.read_exact_at(&mut bytes, range.start)?;
        Ok(bytes.into())
    }

    /// Opens all files of a sealed segment, so that it stays readable after its files are replaced.
    pub(crate) fn pin(&self) -> Result<(), scan::ScanError> {
        let file = self.open_file().map_err(|error| scan::ScanError::io(self.log_path(), error))?;
        *self.file.write() = Some(file);
        self.keep_indexes(self.indexes()?);
        Ok(())
    }

    /// Keeps the indexes loaded, whatever the mapping cache evicts.
    pub(crate) fn keep_indexes(&self, indexes: Arc<SegmentIndexes>) {
        self.loaded_indexes().kept = Some(indexes);
    }

    /// Undoes [`Segment::pin`] and [`Segment::retire`] for a sealed segment that stays in the log after all.
    pub(crate) fn reinstate(&self) {
        *self.file.write() = None;
        *self.loaded_indexes() = LoadedIndexes::default();
    }

    /// Drops the mapping after damage was found in it. The damage may be a page of zeros that stands in for one that
    /// was unreadable only for a moment.
    pub(crate) fn discard_mapping(&self) {
        self.mapping.discard();
    }

    /// Returns the indexes. A sealed segment's indexes are checked on first use, and rebuilt from the log if they are
    /// missing or invalid.
    pub(crate) fn indexes(&self) -> Result<Arc<SegmentIndexes>, scan::ScanError> {
        let io_error = |error| scan::ScanError::io(self.log_path(), error);
        let mut loaded = self.loaded_indexes();
        if let Some(indexes) = loaded.get() {
            return Ok(indexes);
        }
        if loaded.is_retired {
            return Err(io_error(io::ErrorKind::NotFound.into()));
        }
        // Only a sealed segment gets here, because the indexes of the active segment are always loaded.
        let summary = self.summary.ok_or_else(|| io_error(io::ErrorKind::NotFound.into()))?;
        let found = SegmentIndexes::open(&self.context, self.name, &summary, OpenMode::Read).map_err(io_error)?;
        let indexes = match found {
            Some(indexes) => indexes,
            None => scan::rebuild_indexes(self, &summary)?,
        };
        let indexes = Arc::new(indexes);
        loaded.cached = Some(self.context.environment.mapping_cache().insert(Arc::clone(&indexes), 2).0);
        Ok(indexes)
    }

    /// Reports that an index entry was wrong or has changed. The indexes of a sealed segment are then checked again
    /// before the next search.
    pub(crate) fn invalidate_indexes(&self) {
        let mut loaded = self.loaded_indexes();
        if self.summary.is_some() && !loaded.is_retired {
            *loaded = LoadedIndexes::default();
        }
    }

    /// Stops readers with older views from rebuilding the index files, which are about to be deleted.
    pub(crate) fn retire(&self) {
        self.loaded_indexes().is_retired = true;
    }

    fn loaded_indexes(&self) -> MutexGuard<'_, LoadedIndexes> {
        self.indexes.lock()
    }

    /// Opens the file for a single read, without caching it.
    pub(crate) fn open_file(&self) -> io::Result<Arc<dyn StorageFile>> {
        if let Some(file) = self.kept_file() {
            return Ok(file);
        }
        let opened = self.context.environment.open_file(&self.log_path(), OpenMode::Read);
        // Check again: compaction stores an open handle in `self.file` before it replaces the file. If it did so just
        // now, `opened` may be the replacement or an error, so prefer the stored handle.
        self.kept_file().map_or(opened, Ok)
    }

    fn kept_file(&self) -> Option<Arc<dyn StorageFile>> {
        self.file.read().clone()
    }

    fn mapping(&self, range: &Range<u64>) -> io::Result<Arc<dyn Mapping>> {
        let cache = (self.context.environment.mapping_cache(), u64::from(self.summary.is_some()));
        self.mapping.for_reading(range, cache, || self.open_file()?.map(range.end.max(self.map_bytes)))
    }
}

/// Removes the files of a segment, and ignores missing ones. The `.log` file is removed first, so that after a crash
/// recovery recognizes the index files as leftovers.
pub(crate) fn remove_files(environment: &dyn Environment, dir: &Path, name: SegmentName) -> io::Result<()> {
    SEGMENT_ENDINGS.iter().try_for_each(|ending| remove_if_there(environment, &name.path(dir, ending)))
}
