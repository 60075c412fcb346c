//! Reads files that hold tokens and keys.

use std::fs::{File, Metadata};
use std::io::Read as _;
use std::path::Path;

use tidelog_proto::security::{Secret, SecretFile, SecretFileError};

/// Reads a file that other users cannot access. Blocks on the disk.
pub(crate) fn read(path: &Path) -> Result<Secret, SecretFileError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| {
        (&file).take(SecretFile::BYTES_MAX + 1).read_to_end(&mut bytes)?;
        file.metadata()
    });
    let (mode, owner) = mode_and_owner(&read.map_err(|error| SecretFileError::Io { path: path.to_owned(), error })?);
    SecretFile { path, mode, owner, bytes: &bytes }.secret()
}

#[cfg(unix)]
fn mode_and_owner(metadata: &Metadata) -> (u32, u32) {
    use std::os::unix::fs::MetadataExt as _;
    (metadata.mode(), metadata.uid())
}

/// Other systems have no permission bits to check.
#[cfg(not(unix))]
fn mode_and_owner(_: &Metadata) -> (u32, u32) {
    (0, 0)
}
