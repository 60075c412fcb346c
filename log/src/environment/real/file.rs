//! A real file, with positioned reads and writes, block allocation and `fdatasync`.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, OnceLock};

use rustix::io::Errno;

use super::platform;
use crate::environment::shortage::is_transient;
use crate::environment::{Mapping, StorageFile, write_zeros};
use crate::mapped_file::{self, MappedFile};

/// How many bytes are written at a time to allocate space on a file system without `fallocate`.
const ALLOCATE_CHUNK_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct RealFile {
    /// The open file. If a mapping is longer than the file, the mapping shares this handle to look up the current file
    /// length.
    file: Arc<File>,
    /// Looked up at its first use.
    device: OnceLock<Option<u64>>,
}

impl RealFile {
    pub(super) fn new(file: File) -> Self {
        Self { file: Arc::new(file), device: OnceLock::new() }
    }

    /// Allocates `range` on a file system without `fallocate`: rewrites the existing bytes and fills the rest with
    /// zeros.
    fn allocate_by_writing(&self, range: &Range<u64>) -> io::Result<()> {
        let mut chunk = vec![0; ALLOCATE_CHUNK_BYTES];
        let mut position_bytes = range.start;
        while position_bytes < range.end {
            let left = usize::try_from(range.end - position_bytes).unwrap_or(usize::MAX);
            let chunk = &mut chunk[..left.min(ALLOCATE_CHUNK_BYTES)];
            chunk.fill(0);
            read_up_to_end(&self.file, chunk, position_bytes)?;
            self.file.write_all_at(chunk, position_bytes)?;
            position_bytes += chunk.len() as u64;
        }
        Ok(())
    }
}

pub(super) fn device_of(file: &File) -> Option<u64> {
    file.metadata().ok().as_ref().map(std::os::unix::fs::MetadataExt::dev)
}

impl StorageFile for RealFile {
    fn device(&self) -> Option<u64> {
        *self.device.get_or_init(|| device_of(&self.file))
    }

    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_exact_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, position_bytes)
    }

    fn write_all_at(&self, bytes: &[u8], position_bytes: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, position_bytes).map_err(no_space_as_storage_full)
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        let len = range.end.checked_sub(range.start).ok_or(io::ErrorKind::InvalidInput)?;
        if len == 0 {
            return Ok(());
        }
        let len_before = self.len_bytes()?;
        let outcome = match platform::allocate(&self.file, range.start, len) {
            Err(Errno::OPNOTSUPP) => self.allocate_by_writing(&range),
            outcome => outcome.map_err(io::Error::from),
        };
        outcome.map_err(|error| {
            // The file system may have extended the file before it ran out of space. Nothing uses the added part, so
            // restore the old length.
            match self.file.set_len(len_before) {
                Ok(()) => no_space_as_storage_full(error),
                Err(unrestored) => unrestored,
            }
        })
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.file.set_len(len_bytes).map_err(no_space_as_storage_full)
    }

    fn zero(&self, range: Range<u64>) -> io::Result<()> {
        let Some(len) = range.end.checked_sub(range.start).filter(|len| *len > 0) else { return Ok(()) };
        match platform::zero(&self.file, range.start, len) {
            Err(Errno::OPNOTSUPP) => write_zeros(self, range),
            outcome => outcome.map_err(|error| no_space_as_storage_full(error.into())),
        }
    }

    fn prefill(&self, range: Range<u64>) -> io::Result<()> {
        if platform::gains_from_prefill(&self.file) { write_zeros(self, range) } else { Ok(()) }
    }

    fn sync_data(&self) -> io::Result<()> {
        super::syncing(|| self.file.sync_data()).map_err(failed_sync)
    }

    fn write_out(&self, range: Range<u64>) -> io::Result<()> {
        mapped_file::write_out(&self.file, &range).map_err(failed_sync)
    }

    fn evict(&self, range: Range<u64>) {
        if let Some(len) = NonZeroU64::new(range.end.saturating_sub(range.start)) {
            platform::evict(&self.file, range.start, len);
        }
    }

    fn map(&self, len_bytes: u64) -> io::Result<Arc<dyn Mapping>> {
        Ok(Arc::new(MappedFile::new(&self.file, len_bytes)?))
    }
}

/// Converts all three out-of-space errors to `StorageFull`: file system full, quota exceeded and file too large.
pub(super) fn no_space_as_storage_full(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => io::Error::new(io::ErrorKind::StorageFull, error),
        _ => error,
    }
}

/// Reads from `position_bytes` until `buffer` is full or the file ends. The rest of `buffer` is unchanged.
fn read_up_to_end(file: &File, mut buffer: &mut [u8], mut position_bytes: u64) -> io::Result<()> {
    while !buffer.is_empty() {
        match file.read_at(buffer, position_bytes) {
            Ok(0) => break,
            Ok(read) => {
                buffer = &mut buffer[read..];
                position_bytes += read as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Converts a full disk or a shortage during a sync to `Other`. Callers retry after those errors, but a failed sync
/// must never be retried.
pub(super) fn failed_sync(error: io::Error) -> io::Error {
    if is_transient(&error) { io::Error::other(error) } else { error }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn allocating_by_writing_keeps_existing_bytes() {
        let file = RealFile::new(tempfile::tempfile().unwrap());
        file.write_all_at(&[7; 100_000], 0).unwrap();
        file.allocate_by_writing(&(10..300_000)).unwrap();
        assert_eq!(file.len_bytes().unwrap(), 300_000);
        let mut content = vec![1; 300_000];
        file.read_exact_at(&mut content, 0).unwrap();
        assert!(content[..100_000].iter().all(|&byte| byte == 7));
        assert!(content[100_000..].iter().all(|&byte| byte == 0));
    }

    #[test]
    fn failed_sync_never_counts_as_passing() {
        for errno in [Errno::NOSPC, Errno::NOMEM, Errno::MFILE, Errno::NFILE] {
            assert!(is_transient(&errno.into()) && !is_transient(&failed_sync(errno.into())), "{errno}");
        }
    }

    #[test]
    fn every_way_to_run_out_of_space_is_storage_full() {
        for errno in [Errno::NOSPC, Errno::DQUOT, Errno::FBIG] {
            assert_eq!(no_space_as_storage_full(errno.into()).kind(), io::ErrorKind::StorageFull);
        }
        assert_eq!(no_space_as_storage_full(Errno::IO.into()).raw_os_error(), Some(Errno::IO.raw_os_error()));
    }
}
