//! The file of a writable index. It is opened for the first write, so that a small segment holds no descriptor for it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use crate::environment::{Environment, OpenMode, StorageFile, open_if_there};

#[derive(Debug)]
pub(super) struct IndexFile {
    environment: Arc<dyn Environment>,
    path: PathBuf,
    handle: OnceLock<Arc<dyn StorageFile>>,
}

impl IndexFile {
    pub(super) fn new(environment: &Arc<dyn Environment>, path: &Path, handle: Option<Arc<dyn StorageFile>>) -> Self {
        let handle = handle.map_or_default(OnceLock::from);
        Self { environment: Arc::clone(environment), path: path.to_owned(), handle }
    }

    /// Returns the open file. Creates it if it is missing: until the first call, all entries are in memory.
    pub(super) fn open(&self) -> io::Result<&Arc<dyn StorageFile>> {
        if let Some(handle) = self.handle.get() {
            return Ok(handle);
        }
        let handle = self.open_briefly()?;
        Ok(self.handle.get_or_init(|| handle))
    }

    /// Like [`IndexFile::open`], but a file that was not open closes again when the result is dropped.
    pub(super) fn open_briefly(&self) -> io::Result<Arc<dyn StorageFile>> {
        if let Some(handle) = self.handle.get() {
            return Ok(Arc::clone(handle));
        }
        match open_if_there(self.environment.as_ref(), &self.path, OpenMode::ReadWrite)? {
            Some(handle) => Ok(handle),
            None => self.environment.open_file(&self.path, OpenMode::CreateNew),
        }
    }
}
