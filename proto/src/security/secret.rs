//! Passwords and tokens, and the files that hold them.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use crate::text::decode_file;

/// A password or token. It prints as `***`, cannot be compared with `==`, and is wiped when it is dropped.
#[derive(Clone)]
pub struct Secret(Zeroizing<String>);

/// A file that holds a secret, as read from the disk.
#[derive(Clone, Copy)]
pub struct SecretFile<'a> {
    /// The path, for error messages.
    pub path: &'a Path,
    /// The permission bits.
    pub mode: u32,
    /// The user ID of the owner.
    pub owner: u32,
    /// The content. A reader needs no more than [`SecretFile::BYTES_MAX`] and one byte.
    pub bytes: &'a [u8],
}

impl Secret {
    /// Wraps a text.
    pub fn new(text: impl Into<String>) -> Self {
        Self(Zeroizing::new(text.into()))
    }

    /// Returns the text. Do not log it.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl SecretFile<'_> {
    /// The maximum size of the file.
    pub const BYTES_MAX: u64 = 64 * 1024;

    /// Returns the text of the file, without a byte order mark and without white space around it.
    ///
    /// # Errors
    /// Other users can access the file, or it is empty, too large or not text. The group may read a file that root
    /// owns, which is how Kubernetes mounts secrets.
    pub fn secret(self) -> Result<Secret, SecretFileError> {
        let path = || self.path.to_owned();
        let forbidden = if self.owner == 0 { 0o037 } else { 0o077 };
        if self.mode & forbidden != 0 {
            return Err(SecretFileError::Exposed { path: path(), mode: self.mode & 0o777 });
        }
        if self.bytes.len() as u64 > Self::BYTES_MAX {
            return Err(SecretFileError::TooLarge { path: path() });
        }
        let text = Zeroizing::new(decode_file(self.bytes).ok_or_else(|| SecretFileError::NotText { path: path() })?);
        match text.trim() {
            "" => Err(SecretFileError::Empty { path: path() }),
            text => Ok(Secret::new(text)),
        }
    }
}

impl fmt::Debug for SecretFile<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretFile").field("path", &self.path).finish_non_exhaustive()
    }
}

/// A file with a secret cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    /// The file cannot be read.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// Other users can access the file.
    #[error(
        "{path} is accessible to other users (mode {mode:04o}): run chmod 600 {path}; in Kubernetes, set defaultMode: \
         0440",
        path = path.display()
    )]
    Exposed {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The file exceeds [`SecretFile::BYTES_MAX`].
    #[error("{} has more than {} bytes, too many for a secret", path.display(), SecretFile::BYTES_MAX)]
    TooLarge {
        /// The file.
        path: PathBuf,
    },
    /// The file is not text.
    #[error("{} is not a text file; save it as UTF-8", path.display())]
    NotText {
        /// The file.
        path: PathBuf,
    },
    /// The file holds only white space.
    #[error("{} is empty", path.display())]
    Empty {
        /// The file.
        path: PathBuf,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(mode: u32, owner: u32, bytes: &[u8]) -> Result<String, String> {
        let secret = SecretFile { path: Path::new("key"), mode, owner, bytes }.secret();
        secret.map(|secret| secret.expose().to_owned()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_secret_is_not_printed() {
        assert_eq!(format!("{:?}", Secret::new("planted")), "***");
    }

    #[test]
    fn the_way_of_saving_a_file_does_not_change_its_secret() {
        let saved: [&[u8]; 5] = [b"ab", b"ab\n", b"\xef\xbb\xbfab\r\n\r\n", b"\xff\xfea\0b\0\n\0", b"\xfe\xff\0a\0b"];
        for bytes in saved {
            assert_eq!(read(0o600, 1000, bytes).as_deref(), Ok("ab"));
        }
        assert_eq!(read(0o600, 1000, b" \n"), Err("key is empty".to_owned()));
        assert!(read(0o600, 1000, b"a\0b\0").unwrap_err().contains("not a text file"));
    }

    #[test]
    fn only_the_owner_and_the_group_of_a_file_of_root_may_read_it() {
        assert!(read(0o100_440, 0, b"a").is_ok());
        for (mode, owner) in [(0o640, 1000), (0o644, 0), (0o660, 0)] {
            assert!(read(mode, owner, b"a").unwrap_err().contains("chmod 600 key"));
        }
    }
}
