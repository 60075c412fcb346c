//! Shows the segments of a data directory as the append journal would complete them, without changing a file.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::record::Record;
use super::replay::missing_records;
use crate::environment::{
    Directory, Environment, FileLock, Filesystem, Mapping, MappingCache, OpenMode, StorageFile, Task, TaskHandle,
};

/// Returns an environment for [`inspect`](crate::inspect), in which the segments below `data_dir` have all entries of
/// its append journal. They may lack some after a power loss, until their logs are opened.
///
/// # Errors
/// The journal cannot be read.
pub fn overlay(environment: Arc<dyn Environment>, data_dir: &Path) -> io::Result<Arc<dyn Environment>> {
    let missing = missing_records(environment.as_ref(), data_dir)?;
    Ok(if missing.is_empty() { environment } else { Arc::new(Overlay { environment, missing }) })
}

#[derive(Debug)]
struct Overlay {
    environment: Arc<dyn Environment>,
    /// The records that each segment lacks, ordered by position.
    missing: BTreeMap<PathBuf, Vec<Record>>,
}

/// A segment with the records that it lacks. It can only be read by copying.
#[derive(Debug)]
struct CompletedFile {
    file: Arc<dyn StorageFile>,
    missing: Vec<Record>,
}

impl StorageFile for CompletedFile {
    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.file.len_bytes()?.max(self.missing.last().map_or(0, Record::end_bytes)))
    }

    fn read_exact_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()> {
        let end_bytes = position_bytes.saturating_add(buffer.len() as u64);
        if end_bytes > self.len_bytes()? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let distance = |from: u64, to: u64| usize::try_from(to.saturating_sub(from)).unwrap_or(usize::MAX);
        let (stored, beyond) = buffer.split_at_mut(distance(position_bytes, self.file.len_bytes()?.min(end_bytes)));
        if !stored.is_empty() {
            self.file.read_exact_at(stored, position_bytes)?;
        }
        beyond.fill(0);
        let first = self.missing.partition_point(|record| record.end_bytes() <= position_bytes);
        for record in self.missing[first..].iter().take_while(|record| record.start_bytes() < end_bytes) {
            let frames = record.frames.iter().skip(distance(record.start_bytes(), position_bytes));
            let places = buffer.iter_mut().skip(distance(position_bytes, record.start_bytes()));
            places.zip(frames).for_each(|(place, byte)| *place = *byte);
        }
        Ok(())
    }

    fn write_all_at(&self, _bytes: &[u8], _position_bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn allocate(&self, _range: Range<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn set_len(&self, _len_bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn zero(&self, _range: Range<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn prefill(&self, _range: Range<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn write_out(&self, _range: Range<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn map(&self, _len_bytes: u64) -> io::Result<Arc<dyn Mapping>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl Environment for Overlay {
    fn open_file(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn StorageFile>> {
        let file = self.environment.open_file(path, mode)?;
        Ok(match self.missing.get(path) {
            Some(missing) => Arc::new(CompletedFile { file, missing: missing.clone() }),
            None => file,
        })
    }

    fn now_ms(&self) -> i64 {
        self.environment.now_ms()
    }

    fn monotonic(&self) -> Duration {
        self.environment.monotonic()
    }

    fn random_u64(&self) -> u64 {
        self.environment.random_u64()
    }

    fn spawn(&self, name: &str, task: Box<dyn Task>) -> io::Result<Arc<dyn TaskHandle>> {
        self.environment.spawn(name, task)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.environment.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.environment.remove_file(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.environment.create_dir_all(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.environment.remove_dir(path)
    }

    fn list_files(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.environment.list_files(dir)
    }

    fn open_dir(&self, dir: &Path) -> io::Result<Box<dyn Directory>> {
        self.environment.open_dir(dir)
    }

    fn mapping_cache(&self) -> &MappingCache {
        self.environment.mapping_cache()
    }

    fn lock_file(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.environment.lock_file(path)
    }

    fn modified_ms(&self, path: &Path) -> Option<i64> {
        self.environment.modified_ms(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.environment.free_bytes(path)
    }

    fn total_bytes(&self, path: &Path) -> io::Result<u64> {
        self.environment.total_bytes(path)
    }

    fn open_filesystem(&self, dir: &Path) -> io::Result<Arc<dyn Filesystem>> {
        self.environment.open_filesystem(dir)
    }
}
