//! A sparse index: sorted 16-byte entries after an [`IndexHeader`], searched through the mapping.
//!
//! A lookup starts with three interpolated probes, as if keys rose evenly, and continues with a binary search. A binary
//! search alone would cause too many cache misses: the index of a 1 GiB segment has up to 262,144 entries. A wrong
//! guess costs time, never correctness.
//!
//! Every segment has two sparse indexes: one maps offsets and Raft indexes to positions, the other timestamps to
//! offsets. The newest entries of an active segment are buffered in memory until they fill a page. An index is a cache.
//! After a crash, an active segment's index is never trusted. A sealed segment's index is trusted only if its header is
//! valid.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use crc32fast::Hasher;
use parking_lot::RwLock;

use crate::environment::shortage::is_transient;
use crate::environment::{Environment, Mapping, OpenMode, StorageFile, open_if_there, remove_if_there};
use crate::identity::{LogIdentity, SegmentName};
use crate::index::file::IndexFile;
use crate::index::header::{INDEX_HEADER_BYTES, IndexHeader, IndexKind, SegmentSummary};

/// Length of an entry of either index.
pub(crate) const ENTRY_BYTES: usize = 16;

/// Position of the checksum in an entry.
const CRC_AT: usize = ENTRY_BYTES - 4;

/// How many entries are buffered before they are written. They fill one page.
const PENDING_MAX: usize = 4096 / ENTRY_BYTES;

/// Number of interpolated probes in a search. If keys rise evenly, the third probe rarely misses the wanted entry by
/// more than a cache line.
const GUESSES: usize = 3;

/// Bytes per read when a whole index is checked.
const CHECK_BYTES: usize = 64 * 1024;

/// An entry of a sparse index.
pub(crate) trait IndexEntry: Copy + Send + Sync {
    /// The index file of these entries.
    const KIND: IndexKind;

    /// Encodes the entry with a checksum in its last four bytes. Without the checksum, a corrupted entry could make a
    /// read start too late and silently skip frames.
    fn encode(self) -> [u8; ENTRY_BYTES];

    /// Decodes an entry without verifying its checksum.
    fn decode(bytes: [u8; ENTRY_BYTES]) -> Self;
}

/// An entry of the offset index: the position of one frame. There is at most one entry per `index_interval_bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetEntry {
    /// Base offset of the frame, relative to the segment's base offset.
    pub relative_offset: u32,
    /// Raft index of the frame, relative to the segment's base index.
    pub relative_index: u32,
    /// Byte position of the frame in the segment file.
    pub position_bytes: u32,
}

impl IndexEntry for OffsetEntry {
    const KIND: IndexKind = IndexKind::Offset;

    fn encode(self) -> [u8; ENTRY_BYTES] {
        let mut bytes = [0; ENTRY_BYTES];
        bytes[0..4].copy_from_slice(&self.relative_offset.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.relative_index.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.position_bytes.to_le_bytes());
        with_crc(bytes)
    }

    fn decode([a, b, c, d, e, f, g, h, i, j, k, l, ..]: [u8; ENTRY_BYTES]) -> Self {
        Self {
            relative_offset: u32::from_le_bytes([a, b, c, d]),
            relative_index: u32::from_le_bytes([e, f, g, h]),
            position_bytes: u32::from_le_bytes([i, j, k, l]),
        }
    }
}

/// An entry of the time index. It holds an offset and the largest timestamp of the records before that offset. The nth
/// time entry describes the same frame as the nth [`OffsetEntry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeEntry {
    /// Largest timestamp of the segment's records below the offset.
    pub max_timestamp: i64,
    /// The offset, relative to the segment's base offset.
    pub relative_offset: u32,
}

impl IndexEntry for TimeEntry {
    const KIND: IndexKind = IndexKind::Time;

    fn encode(self) -> [u8; ENTRY_BYTES] {
        let mut bytes = [0; ENTRY_BYTES];
        bytes[0..8].copy_from_slice(&self.max_timestamp.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.relative_offset.to_le_bytes());
        with_crc(bytes)
    }

    fn decode([a, b, c, d, e, f, g, h, i, j, k, l, ..]: [u8; ENTRY_BYTES]) -> Self {
        Self {
            max_timestamp: i64::from_le_bytes([a, b, c, d, e, f, g, h]),
            relative_offset: u32::from_le_bytes([i, j, k, l]),
        }
    }
}

fn with_crc(mut entry: [u8; ENTRY_BYTES]) -> [u8; ENTRY_BYTES] {
    let crc = crc32fast::hash(&entry[..CRC_AT]);
    entry[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
    entry
}

fn is_sound(entry: &[u8; ENTRY_BYTES]) -> bool {
    entry[CRC_AT..] == crc32fast::hash(&entry[..CRC_AT]).to_le_bytes()
}

/// A sparse index of one segment, with a single writer and any number of concurrent readers.
#[derive(Debug)]
pub(crate) struct SparseIndex<E> {
    /// The file that entries are written to. Unset before [`SparseIndex::create_file`], and for a read-only index,
    /// which needs only its mapping.
    file: OnceLock<IndexFile>,
    /// Readers hold the lock for a binary search, but never during I/O.
    entries: RwLock<Entries<E>>,
}

#[derive(Debug)]
struct Entries<E> {
    /// A memory mapping of the index file. A search replaces it with a larger one if the file has outgrown it.
    mapping: Option<Arc<dyn Mapping>>,
    /// Number of entries in the file. They precede the pending entries.
    written: usize,
    /// Entries that are not in the file yet.
    pending: Vec<E>,
}

impl<E> Entries<E> {
    fn len(&self) -> usize {
        self.written + self.pending.len()
    }
}

impl<E: IndexEntry> SparseIndex<E> {
    /// Creates an empty index without a file.
    pub(crate) fn in_memory() -> Self {
        let entries = Entries { mapping: None, written: 0, pending: Vec::new() };
        Self { file: OnceLock::new(), entries: RwLock::new(entries) }
    }

    /// Creates an empty index in the file at `path`, replacing any existing file.
    ///
    /// # Errors
    /// The file could not be created.
    pub(crate) fn create(environment: &Arc<dyn Environment>, path: &Path) -> io::Result<Self> {
        let index = Self::in_memory();
        index.create_file(environment, path)?;
        Ok(index)
    }

    /// Creates the index's file at `path`. If that replaces a file, open handles of the old file stay valid. The
    /// entries are written once they fill a page, or when the index is closed.
    ///
    /// # Errors
    /// The file could not be created.
    pub(crate) fn create_file(&self, environment: &Arc<dyn Environment>, path: &Path) -> io::Result<()> {
        remove_if_there(environment.as_ref(), path)?;
        environment.open_file(path, OpenMode::CreateNew)?;
        self.file.set(IndexFile::new(environment, path, None)).map_err(|_| io::ErrorKind::AlreadyExists.into())
    }

    /// Opens the index at `path` if its header matches the segment and its entries match the header. With
    /// [`OpenMode::Read`] the index is read-only.
    ///
    /// # Errors
    /// The file could not be read. A missing, foreign or damaged index is `None`, not an error.
    pub(crate) fn open(
        environment: &Arc<dyn Environment>,
        path: &Path,
        identity: LogIdentity,
        name: SegmentName,
        mode: OpenMode,
    ) -> io::Result<Option<(Self, IndexHeader)>> {
        let Some((file, header)) = open_header(environment.as_ref(), path, E::KIND, identity, name, mode)? else {
            return Ok(None);
        };
        let written = header.entry_count as usize;
        if entries_crc(file.as_ref(), written)? != Some(header.entries_crc) {
            return Ok(None);
        }
        if mode != OpenMode::Read && written <= PENDING_MAX {
            let mut bytes = vec![[0; ENTRY_BYTES]; written];
            file.read_exact_at(bytes.as_flattened_mut(), file_bytes(0))?;
            let pending = bytes.into_iter().map(E::decode).collect();
            let entries = RwLock::new(Entries { mapping: None, written: 0, pending });
            return Ok(Some((Self { file: IndexFile::new(environment, path, None).into(), entries }, header)));
        }
        let mapping = Some(file.map(file_bytes(written))?);
        let entries = RwLock::new(Entries { mapping, written, pending: Vec::new() });
        let file =
            if mode == OpenMode::Read { OnceLock::new() } else { IndexFile::new(environment, path, Some(file)).into() };
        Ok(Some((Self { file, entries }, header)))
    }

    /// Adds an entry. Its keys must not be below those of the last entry.
    ///
    /// # Errors
    /// A full page of entries could not be written.
    pub(crate) fn push(&self, entry: E) -> io::Result<()> {
        let is_page = {
            let mut entries = self.entries.write();
            entries.pending.push(entry);
            entries.pending.len() > PENDING_MAX
        };
        if is_page && self.file.get().is_some() { self.write_pending() } else { Ok(()) }
    }

    /// Writes the buffered entries if they exceed a page. Without disk space or a descriptor they stay in memory, at
    /// most until the segment is full.
    ///
    /// # Errors
    /// An I/O error other than these two.
    pub(crate) fn write_pending(&self) -> io::Result<()> {
        if self.entries.read().pending.len() <= PENDING_MAX {
            return Ok(());
        }
        match self.write_all_pending() {
            Err(error) if is_transient(&error) => Ok(()),
            outcome => outcome,
        }
    }

    /// Truncates the index to its first `len` entries.
    pub(crate) fn cut(&self, len: usize) {
        let mut entries = self.entries.write();
        if len < entries.written {
            entries.written = len;
            entries.pending.clear();
        } else {
            let keep = len - entries.written;
            entries.pending.truncate(keep);
        }
    }

    /// Returns the last entry whose `key` is at most `limit`, with its entry number. The entries must be sorted by
    /// `key`.
    ///
    /// # Errors
    /// The file could not be read.
    pub(crate) fn last_up_to(&self, limit: i64, key: impl Fn(&E) -> i64) -> io::Result<Option<(usize, E)>> {
        {
            let entries = self.entries.read();
            if entries.written == 0 || self.is_mapped(&entries) {
                return search(&entries, limit, key);
            }
        }
        let mut entries = self.entries.write();
        if !self.is_mapped(&entries) {
            // Map twice the current size, so that a growing index is mapped a few times instead of once per page.
            entries.mapping = Some(self.file()?.map(file_bytes(entries.written) * 2)?);
        }
        search(&entries, limit, key)
    }

    /// Returns the last entry.
    ///
    /// # Errors
    /// The file could not be read.
    pub(crate) fn last(&self) -> io::Result<Option<E>> {
        let len = self.entries.read().len();
        len.checked_sub(1).map_or(Ok(None), |number| self.get(number))
    }

    /// Returns entry number `number`, or `None` past the end.
    ///
    /// # Errors
    /// The file could not be read.
    pub(crate) fn get(&self, number: usize) -> io::Result<Option<E>> {
        let entries = self.entries.read();
        if let Some(pending) = number.checked_sub(entries.written) {
            return Ok(entries.pending.get(pending).copied());
        }
        let mut bytes = [0; ENTRY_BYTES];
        match entries.mapping.as_ref().filter(|_| self.is_mapped(&entries)) {
            Some(mapping) => mapping.read_exact_at(&mut bytes, file_bytes(number))?,
            None => self.file()?.read_exact_at(&mut bytes, file_bytes(number))?,
        }
        if is_sound(&bytes) { Ok(Some(E::decode(bytes))) } else { Err(changed()) }
    }

    /// Writes the buffered entries and the header, truncates the file after the last entry, and syncs it. If an entry
    /// in the file is damaged, the header is left out, so that the index is rebuilt on demand.
    ///
    /// A small index keeps its entries in memory, and no descriptor. Otherwise, rolls that fail for lack of descriptors
    /// would hold those that all of them need.
    ///
    /// # Errors
    /// A write or the sync failed. The index is then invalid.
    pub(crate) fn close(&self, identity: LogIdentity, name: SegmentName, summary: SegmentSummary) -> io::Result<()> {
        if self.entries.read().pending.len() > PENDING_MAX {
            self.write_all_pending()?;
        }
        let file = self.index_file()?.open_briefly()?;
        self.copy_pending(file.as_ref())?;
        let written = self.entries.read().len();
        let entry_count = u32::try_from(written).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let header = entries_crc(file.as_ref(), written)?.map(|entries_crc| IndexHeader {
            identity,
            name,
            summary,
            entry_count,
            entries_crc,
        });
        file.set_len(file_bytes(written))?;
        file.write_all_at(&header.map_or([0; INDEX_HEADER_BYTES], |header| header.encode(E::KIND)), 0)?;
        file.sync_data()
    }

    /// Returns how many bytes of memory the buffered entries use.
    #[cfg(test)]
    pub(crate) fn pending_bytes(&self) -> usize {
        let entries = self.entries.read();
        entries.pending.capacity() * size_of::<E>()
    }

    fn is_mapped(&self, entries: &Entries<E>) -> bool {
        entries.mapping.as_ref().is_some_and(|mapping| file_bytes(entries.written) <= mapping.len_bytes())
    }

    /// Writes the buffered entries while readers continue to search. There is only one writer.
    fn copy_pending(&self, file: &dyn StorageFile) -> io::Result<()> {
        let (bytes, position_bytes) = {
            let entries = self.entries.read();
            let bytes: Vec<u8> = entries.pending.iter().flat_map(|entry| entry.encode()).collect();
            (bytes, file_bytes(entries.written))
        };
        file.write_all_at(&bytes, position_bytes)
    }

    /// Moves the buffered entries to the file.
    fn write_all_pending(&self) -> io::Result<()> {
        self.copy_pending(self.file()?.as_ref())?;
        let mut entries = self.entries.write();
        entries.written += entries.pending.len();
        // Replace the vector instead of clearing it, to free its memory. It can be large: after recovery, it holds the
        // whole index.
        entries.pending = Vec::new();
        Ok(())
    }

    fn file(&self) -> io::Result<&Arc<dyn StorageFile>> {
        self.index_file()?.open()
    }

    fn index_file(&self) -> io::Result<&IndexFile> {
        self.file.get().ok_or_else(|| io::ErrorKind::PermissionDenied.into())
    }
}

/// Computes the checksum of the first `count` entries in an index file. Returns `None` if one of them is damaged.
fn entries_crc(file: &dyn StorageFile, count: usize) -> io::Result<Option<u32>> {
    let mut crc = Hasher::new();
    let mut buffer = vec![0; CHECK_BYTES.min(count * ENTRY_BYTES)];
    let mut at = INDEX_HEADER_BYTES as u64;
    let end = file_bytes(count);
    while at < end {
        let part = buffer.len().min(usize::try_from(end - at).unwrap_or(usize::MAX));
        file.read_exact_at(&mut buffer[..part], at)?;
        let (entries, _) = buffer[..part].as_chunks::<ENTRY_BYTES>();
        if !entries.iter().all(is_sound) {
            return Ok(None);
        }
        crc.update(&buffer[..part]);
        at += part as u64;
    }
    Ok(Some(crc.finalize()))
}

/// Length of an index file with `count` entries.
fn file_bytes(count: usize) -> u64 {
    (INDEX_HEADER_BYTES + count * ENTRY_BYTES) as u64
}

/// Opens an index file and reads its header. Returns `None` if the file is missing or damaged, belongs to another
/// segment, or does not have the length that its header implies.
pub(crate) fn open_header(
    environment: &dyn Environment,
    path: &Path,
    kind: IndexKind,
    identity: LogIdentity,
    name: SegmentName,
    mode: OpenMode,
) -> io::Result<Option<(Arc<dyn StorageFile>, IndexHeader)>> {
    let Some(file) = open_if_there(environment, path, mode)? else { return Ok(None) };
    let len_bytes = file.len_bytes()?;
    if len_bytes < INDEX_HEADER_BYTES as u64 {
        return Ok(None);
    }
    let mut bytes = [0; INDEX_HEADER_BYTES];
    file.read_exact_at(&mut bytes, 0)?;
    let header = IndexHeader::decode(kind, &bytes).filter(|header| {
        header.identity == identity && header.name == name && file_bytes(header.entry_count as usize) == len_bytes
    });
    Ok(header.map(|header| (file, header)))
}

/// Finds the last entry whose `key` is at most `limit`, among both the entries in the mapped file and those still
/// buffered.
///
/// Most logs grow evenly, so the first probes interpolate the position from the key. The rest is a binary search. A
/// binary search alone would touch many pages that are in no cache.
fn search<E: IndexEntry>(entries: &Entries<E>, limit: i64, key: impl Fn(&E) -> i64) -> io::Result<Option<(usize, E)>> {
    let pending_at = |number: usize| number.checked_sub(entries.written).map(|pending| entries.pending[pending]);
    let stored_at = |number: usize| -> io::Result<[u8; ENTRY_BYTES]> {
        let mapping = entries.mapping.as_ref().ok_or(io::ErrorKind::UnexpectedEof)?;
        let mut bytes = [0; ENTRY_BYTES];
        mapping.read_exact_at(&mut bytes, file_bytes(number))?;
        Ok(bytes)
    };
    let key_at =
        |number| pending_at(number).map_or_else(|| stored_at(number).map(E::decode), Ok).map(|entry| key(&entry));
    let sound_at = |number| match pending_at(number) {
        Some(entry) => Ok(entry),
        None => Some(stored_at(number)?).filter(is_sound).map(E::decode).ok_or_else(changed),
    };
    let Some(last) = entries.len().checked_sub(1) else { return Ok(None) };
    let first_key = key_at(0)?;
    let last_key = key_at(last)?;
    // Estimates how many entries lie between `key` and `limit`, assuming that keys rise evenly.
    let entries_from = |key: i64| {
        let entries = u128::from(limit.abs_diff(key)) * last as u128 / u128::from(last_key.abs_diff(first_key).max(1));
        usize::try_from(entries).unwrap_or(usize::MAX)
    };
    let mut low = 0;
    let mut high = entries.len();
    let mut guess = if limit < first_key { 0 } else { entries_from(first_key).min(last) };
    for probe in 0.. {
        let at = if probe < GUESSES { guess } else { low + (high - low) / 2 };
        let key = key_at(at)?;
        if key <= limit {
            low = at + 1;
        } else {
            high = at;
        }
        if low == high {
            break;
        }
        guess = if key <= limit {
            at.saturating_add(entries_from(key)).clamp(low, high - 1)
        } else {
            at.saturating_sub(entries_from(key)).clamp(low, high - 1)
        };
    }
    // The search did not verify the checksums of the entries it probed. Checking the two entries around `limit` is
    // enough: if they are intact and enclose `limit`, the result is correct.
    if low <= last && key(&sound_at(low)?) <= limit {
        return Err(changed());
    }
    let Some(number) = low.checked_sub(1) else { return Ok(None) };
    let entry = sound_at(number)?;
    if key(&entry) <= limit { Ok(Some((number, entry))) } else { Err(changed()) }
}

fn changed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "an index entry has changed since it was written")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::cell::Cell;

    use proptest::prelude::*;

    use super::*;
    use crate::environment::simulated::SimulatedEnvironment;

    /// Creates an index of `keys`. If there are many keys, all but the last few entries are written to the file.
    fn index_of(keys: &[i64]) -> SparseIndex<TimeEntry> {
        let machine: Arc<dyn Environment> = Arc::new(SimulatedEnvironment::new(1));
        let index = SparseIndex::create(&machine, Path::new("times")).unwrap();
        for (relative_offset, &max_timestamp) in (0..).zip(keys) {
            index.push(TimeEntry { max_timestamp, relative_offset }).unwrap();
        }
        index
    }

    fn found(index: &SparseIndex<TimeEntry>, limit: i64) -> Option<usize> {
        let found = index.last_up_to(limit, |entry| entry.max_timestamp).unwrap();
        found.map(|(number, entry)| {
            assert_eq!(entry.relative_offset as usize, number);
            number
        })
    }

    proptest! {
        /// The result must not depend on the distribution of the keys.
        #[test]
        fn search_matches_a_binary_search(
            mut keys in prop_oneof![
                prop::collection::vec(any::<i64>(), 0..40),
                prop::collection::vec(-5..5_i64, 0..40),
                prop::collection::vec(0..1_000_000_i64, 0..900),
                prop::collection::vec(prop_oneof![Just(i64::MIN), Just(i64::MAX), -9..9_i64], 0..40),
            ],
            other in any::<i64>(),
        ) {
            keys.sort_unstable();
            let index = index_of(&keys);
            let around = keys.iter().flat_map(|key| [key.saturating_sub(1), *key, key.saturating_add(1)]);
            for limit in around.chain([other, i64::MIN, i64::MAX]) {
                let expected = keys.partition_point(|&key| key <= limit).checked_sub(1);
                prop_assert_eq!(found(&index, limit), expected, "limit {}", limit);
            }
        }
    }

    /// Searches for every tenth key, and returns the most entries that any one search probed.
    fn probes_max(keys: &[i64]) -> u32 {
        let index = index_of(keys);
        let probes = |limit| {
            let probes = Cell::new(0);
            let count = |entry: &TimeEntry| {
                probes.set(probes.get() + 1);
                entry.max_timestamp
            };
            index.last_up_to(limit, count).unwrap();
            probes.get()
        };
        keys.iter().step_by(10).map(|&key| probes(key)).max().unwrap()
    }

    #[test]
    fn search_probes_few_entries_if_keys_rise_evenly_and_logarithmically_many_otherwise() {
        // Every search probes four entries at least: the first, the last, and the two around the result.
        let even: Vec<i64> = (0..20_000).map(|number| 1_700_000_000_000 + number * 37).collect();
        assert!(probes_max(&even) <= 7, "{}", probes_max(&even));
        let uneven: Vec<i64> = (0..20_000).map(|number| number * number * number).collect();
        assert!(probes_max(&uneven) <= 4 + 3 + 15, "{}", probes_max(&uneven));
    }
}
