//! Exclusive use of a broker's data directory.

use std::io;
use std::path::{Path, PathBuf};

use crate::environment::{Environment, FileLock, OpenMode};

const LOCK_FILE: &str = "lock";

/// A data directory that is locked for this process until the value is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Released when dropped, or by the operating system when the process ends.
    _lock: Box<dyn FileLock>,
}

impl DataDir {
    /// Creates the directory if it does not exist, and locks it.
    ///
    /// # Errors
    /// Another process holds the lock, or an I/O error.
    pub fn open(environment: &dyn Environment, path: &Path) -> Result<Self, DataDirError> {
        let io_error = |error| DataDirError::Io { path: path.to_owned(), error };
        environment.create_dir_all(path).map_err(io_error)?;
        match environment.lock_file(&path.join(LOCK_FILE)) {
            Ok(lock) => Ok(Self { path: path.to_owned(), _lock: lock }),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(DataDirError::InUse { path: path.to_owned() })
            }
            Err(error) => Err(io_error(error)),
        }
    }

    /// Checks without blocking whether another process uses the directory at `path`. Takes the lock briefly if it is
    /// free, and creates nothing.
    ///
    /// # Errors
    /// An I/O error.
    pub fn is_in_use(environment: &dyn Environment, path: &Path) -> io::Result<bool> {
        let lock_file = path.join(LOCK_FILE);
        let locked = environment.open_file(&lock_file, OpenMode::Read).and_then(|_| environment.lock_file(&lock_file));
        match locked {
            Ok(_) => Ok(false),
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound => Ok(false),
                io::ErrorKind::WouldBlock => Ok(true),
                _ => Err(error),
            },
        }
    }

    /// Returns the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// A data directory that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process has locked the directory.
    #[error("{path}: the data directory is used by another process")]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// An I/O error.
    #[error("{path}: {error}")]
    Io {
        /// The directory.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::environment::simulated::SimulatedEnvironment;

    #[test]
    fn directory_is_in_use_while_it_is_locked() {
        let machine = SimulatedEnvironment::new(1);
        let path = Path::new("/data");
        assert!(!DataDir::is_in_use(&machine, path).unwrap());
        assert!(machine.files().is_empty(), "the check creates nothing");
        let held = DataDir::open(&machine, path).unwrap();
        assert!(DataDir::is_in_use(&machine, path).unwrap());
        assert!(matches!(DataDir::open(&machine, path), Err(DataDirError::InUse { .. })));
        drop(held);
        assert!(!DataDir::is_in_use(&machine, path).unwrap());
        drop(DataDir::open(&machine, path).unwrap());
    }
}
