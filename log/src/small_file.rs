//! Small files that are replaced as a whole, by writing a temporary file and renaming it. They all share one versioned
//! format with a checksum.
//!
//! Layout, little-endian: `magic [8] | kind u16 | version u16 | payload_len u32 | payload | crc u32`. The crc32fast
//! covers everything before it.

use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};

use crate::environment::{Environment, OpenMode, open_if_there};
use crate::identity::TEMPORARY_ENDING;

const MAGIC: &[u8; 8] = b"TLSMALL1";
/// The format version of all kinds of small files.
pub(crate) const VERSION: u16 = 1;
/// The version of a checkpoint with a journal key. Releases before 0.4.0 then refuse it as too new, not as damaged.
pub(crate) const KEYED_CHECKPOINT_VERSION: u16 = 2;
const HEADER_BYTES: usize = 16;
const CRC_BYTES: usize = 4;

/// Largest payload.
pub const PAYLOAD_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Identifies what a small metadata file contains. The number is stored in the file's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SmallFileKind {
    /// Where a log starts, and up to where it is durable.
    Checkpoint = 1,
    /// The source segments of a compaction, and their replacements.
    CompactionManifest = 2,
    /// The applied state of a Raft group up to an entry.
    GroupState = 3,
    /// The broker that a data directory belongs to.
    DirectoryIdentity = 4,
    /// How many times a broker has started with this data directory.
    BootCounter = 5,
    /// The addresses of the cluster's brokers.
    AddressBook = 6,
    /// The segments that a log imports from another replica.
    Takeover = 7,
    /// How far the scrubber has come in its pass over all logs.
    ScrubPosition = 8,
    /// The marks by which brokers recognize an older copy of a data directory.
    DirectoryMarks = 9,
    /// The latest periods in which a broker could not use its object store.
    StoreOutages = 10,
    /// The periods in which the cluster did not run.
    LostTime = 11,
}

/// Replaces the file at `path`. When it returns `Ok`, the new content is durable. After an error or a crash, the file
/// holds either the old or the new content; after a [`Shortage`](crate::environment::Shortage), the old one.
///
/// # Errors
/// `FileTooLarge` for a payload above [`PAYLOAD_BYTES_MAX`], and I/O errors. A failed sync is not retried.
pub fn write(environment: &dyn Environment, path: &Path, kind: SmallFileKind, payload: &[u8]) -> io::Result<()> {
    write_version(environment, path, kind, VERSION, payload)
}

/// Like [`write()`], with this format version.
pub(crate) fn write_version(
    environment: &dyn Environment,
    path: &Path,
    kind: SmallFileKind,
    version: u16,
    payload: &[u8],
) -> io::Result<()> {
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let dir = environment.open_dir(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
    let temporary = path.with_extension(TEMPORARY_ENDING);
    let file = environment.open_file(&temporary, OpenMode::CreateEmpty)?;
    file.write_all_at(&encode(kind, version, payload), 0)?;
    file.sync_data()?;
    environment.rename(&temporary, path)?;
    dir.sync()
}

/// Reads the file at `path`. Returns `None` if it does not exist.
///
/// # Errors
/// An I/O error, or a file that is not in the format that [`write()`] produces for this kind.
pub fn read(
    environment: &dyn Environment,
    path: &Path,
    kind: SmallFileKind,
) -> Result<Option<Vec<u8>>, SmallFileError> {
    let io_error = |error| SmallFileError::Io { path: path.to_owned(), error };
    let Some(file) = open_if_there(environment, path, OpenMode::Read).map_err(io_error)? else { return Ok(None) };
    let len_bytes = file.len_bytes().map_err(io_error)?;
    let damaged = |fault| SmallFileError::Damaged { path: path.to_owned(), fault };
    let len = usize::try_from(len_bytes)
        .ok()
        .filter(|len| *len <= HEADER_BYTES + PAYLOAD_BYTES_MAX + CRC_BYTES)
        .ok_or_else(|| damaged(SmallFileFault::Length { len_bytes }))?;
    let mut bytes = vec![0; len];
    file.read_exact_at(&mut bytes, 0).map_err(io_error)?;
    decode(kind, &bytes).map(|payload| Some(payload.to_vec())).map_err(damaged)
}

fn encode(kind: SmallFileKind, version: u16, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    let mut bytes = Vec::with_capacity(HEADER_BYTES + payload.len() + CRC_BYTES);
    bytes.put_slice(MAGIC);
    bytes.put_u16_le(kind as u16);
    bytes.put_u16_le(version);
    bytes.put_u32_le(len);
    bytes.put_slice(payload);
    bytes.put_u32_le(crc32fast::hash(&bytes));
    bytes
}

fn decode(kind: SmallFileKind, bytes: &[u8]) -> Result<&[u8], SmallFileFault> {
    let length = SmallFileFault::Length { len_bytes: bytes.len() as u64 };
    let (covered, crc) = bytes.split_last_chunk::<CRC_BYTES>().ok_or_else(|| length.clone())?;
    let (header, payload) = covered.split_first_chunk::<HEADER_BYTES>().ok_or_else(|| length.clone())?;
    let stored = u32::from_le_bytes(*crc);
    let computed = crc32fast::hash(covered);
    if stored != computed {
        return Err(SmallFileFault::Checksum { stored, computed });
    }
    let (magic, mut fields) = header.split_at(MAGIC.len());
    let found = (fields.get_u16_le(), fields.get_u16_le());
    let newest = if kind == SmallFileKind::Checkpoint { KEYED_CHECKPOINT_VERSION } else { VERSION };
    if magic != MAGIC || found.0 != kind as u16 || !(VERSION..=newest).contains(&found.1) {
        return Err(SmallFileFault::Kind { kind: found.0, version: found.1 });
    }
    if fields.get_u32_le() as usize != payload.len() {
        return Err(length);
    }
    Ok(payload)
}

/// A small file that could not be read.
#[derive(Debug, thiserror::Error)]
pub enum SmallFileError {
    /// An I/O error.
    #[error("{path}: {error}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
    /// The content is invalid.
    #[error("{path}: {fault}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The fault.
        fault: SmallFileFault,
    },
}

/// What is wrong with the content of a small file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SmallFileFault {
    /// The file is too short, too long, or differs from the length in its header.
    #[error("a length of {len_bytes} bytes is wrong")]
    Length {
        /// Length of the file.
        len_bytes: u64,
    },
    /// The checksum does not match.
    #[error("checksum is {computed:#010x} but {stored:#010x} is stored")]
    Checksum {
        /// The checksum in the file.
        stored: u32,
        /// The checksum of the content.
        computed: u32,
    },
    /// The file is intact, but has an unexpected kind or version.
    #[error("kind {kind} version {version} is unknown to this release")]
    Kind {
        /// Number of the kind.
        kind: u16,
        /// Version of the format.
        version: u16,
    },
    /// A field of the payload is out of bounds, or the file belongs to another partition.
    #[error("a field is out of bounds or belongs to another partition")]
    Content,
}

impl SmallFileError {
    /// Returns whether the file is damaged. I/O errors and files of a later release are not damage.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { fault, .. } if !matches!(fault, SmallFileFault::Kind { .. }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_and_every_truncation_is_detected() {
        let bytes = encode(SmallFileKind::Checkpoint, VERSION, b"payload");
        assert_eq!(decode(SmallFileKind::Checkpoint, &bytes), Ok(b"payload".as_slice()));
        assert!(decode(SmallFileKind::CompactionManifest, &bytes).is_err(), "another kind");
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(SmallFileKind::Checkpoint, &flipped).is_err(), "bit {bit}");
        }
        for len in 0..bytes.len() {
            assert!(decode(SmallFileKind::Checkpoint, &bytes[..len]).is_err(), "{len} bytes");
        }
    }
}
