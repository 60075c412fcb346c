//! Small files that keep state between commands.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use crate::error::CommandError;

/// Reads a file; `None` if it does not exist.
pub fn read(path: &Path) -> Result<Option<Vec<u8>>, CommandError> {
    if_exists(fs::read(path)).map_err(CommandError::at(path))
}

/// Replaces a file atomically and durably: writes a temporary file beside it, syncs it and renames it.
pub fn write(path: &Path, bytes: &[u8]) -> Result<(), CommandError> {
    write_with_mode(path, bytes, 0o666)
}

/// Like [`write()`], for a file that only its owner may access.
pub fn write_private(path: &Path, bytes: &[u8]) -> Result<(), CommandError> {
    write_with_mode(path, bytes, 0o600)
}

/// Creates a file that only its owner may access. Fails if the file exists.
pub fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

fn write_with_mode(path: &Path, bytes: &[u8], mode: u32) -> Result<(), CommandError> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}.new", std::process::id()));
    let beside = dir.join(name);
    let write = || {
        fs::create_dir_all(dir)?;
        // A file that exists would keep its mode, and a link would redirect the write.
        if_exists(fs::remove_file(&beside))?;
        let mut file = File::options().write(true).create_new(true).mode(mode).open(&beside)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&beside, path)?;
        File::open(dir)?.sync_all()
    };
    write().map_err(CommandError::at(path))
}

/// Removes a file, if it exists.
pub fn remove(path: &Path) -> Result<(), CommandError> {
    if_exists(fs::remove_file(path)).map(drop).map_err(CommandError::at(path))
}

/// Returns `None` if the operation failed because the file does not exist.
pub fn if_exists<T>(done: io::Result<T>) -> io::Result<Option<T>> {
    match done {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        done => done.map(Some),
    }
}
