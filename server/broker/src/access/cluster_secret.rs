//! The cluster secret, from which all keys of a cluster are derived.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use tidelog_proto::security::crypto::{keyed_hash, random};
use tidelog_proto::security::{Secret, SecretFile, SecretFileError};
use zeroize::Zeroizing;

/// The minimum length of a secret, in bytes.
const LINE_BYTES_MIN: usize = 32;

/// The secret that all brokers of a cluster share. Its file has one line, or two during a rotation: a broker uses the
/// first, and accepts both.
#[derive(Clone, Debug)]
pub struct ClusterSecret {
    first: Secret,
    second: Option<Secret>,
}

/// What a key is for. No key serves two purposes.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    CallerProof,
    CertificateAuthority,
    DecoySalt,
    Forwarding,
    JoinToken,
    ReceiverProof,
    Session,
    Ticket,
}

/// A key that is derived from the cluster secret.
pub type Key = Zeroizing<[u8; 32]>;

/// The file of the cluster secret cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ClusterSecretError {
    /// The file cannot be read.
    #[error(transparent)]
    File(#[from] SecretFileError),
    /// The content is not a secret.
    #[error(
        "{} must have one or two lines of at least 32 characters; to create such a file, run: tidelog cluster secret \
         create --out FILE",
        path.display()
    )]
    Malformed {
        /// The file.
        path: PathBuf,
    },
}

impl ClusterSecret {
    /// The name of the secret's file in a data directory.
    pub const FILE: &str = "cluster.key";

    /// Creates a secret of 32 random bytes.
    #[must_use]
    pub fn generate() -> Self {
        Self { first: Secret::new(BASE64.encode(random::<32>())), second: None }
    }

    /// Reads the secret from a file.
    ///
    /// # Errors
    /// The file is unreadable, accessible to other users, or malformed.
    pub fn read(path: &Path) -> Result<Self, ClusterSecretError> {
        Self::parse(&read_secret_file(path)?).ok_or_else(|| ClusterSecretError::Malformed { path: path.to_owned() })
    }

    pub fn parse(text: &Secret) -> Option<Self> {
        let lines = text.expose().split(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty());
        let lines: Vec<&str> = lines.collect();
        let is_valid = lines.len() <= 2 && lines.iter().all(|line| line.len() >= LINE_BYTES_MIN);
        let first = Secret::new(*lines.first().filter(|_| is_valid)?);
        Some(Self { first, second: lines.get(1).copied().map(Secret::new) })
    }

    /// Returns the content of the secret's file.
    #[must_use]
    pub fn text(&self) -> Secret {
        Secret::new(self.lines().flat_map(|line| [line.expose(), "\n"]).collect::<String>())
    }

    /// Returns the key with which this broker signs.
    pub fn key(&self, purpose: Purpose) -> Key {
        derived(&self.first, purpose)
    }

    /// Lists the keys that this broker accepts.
    pub fn keys(&self, purpose: Purpose) -> impl Iterator<Item = Key> {
        self.lines().map(move |line| derived(line, purpose))
    }

    fn lines(&self) -> impl Iterator<Item = &Secret> {
        [&self.first].into_iter().chain(&self.second)
    }
}

fn derived(line: &Secret, purpose: Purpose) -> Key {
    let label: &[u8] = match purpose {
        Purpose::CallerProof => b"tidelog caller",
        Purpose::CertificateAuthority => b"tidelog certificate authority",
        Purpose::DecoySalt => b"tidelog decoy salt",
        Purpose::Forwarding => b"tidelog forwarding",
        Purpose::JoinToken => b"tidelog join token",
        Purpose::ReceiverProof => b"tidelog receiver",
        Purpose::Session => b"tidelog session",
        Purpose::Ticket => b"tidelog ticket",
    };
    Zeroizing::new(keyed_hash(line.expose().as_bytes(), &[label]))
}

/// Reads a file that holds a password, a token or a key.
///
/// # Errors
/// The file is unreadable, accessible to other users, empty, or not text.
pub fn read_secret_file(path: &Path) -> Result<Secret, SecretFileError> {
    let mut bytes = Zeroizing::new(Vec::new());
    let read = File::open(path).and_then(|file| {
        (&file).take(SecretFile::BYTES_MAX + 1).read_to_end(&mut bytes)?;
        file.metadata()
    });
    let metadata = read.map_err(|error| SecretFileError::Io { path: path.to_owned(), error })?;
    SecretFile { path, mode: metadata.mode(), owner: metadata.uid(), bytes: &bytes }.secret()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_signs_with_the_first_line_and_accepts_both() {
        let (old, new) = (ClusterSecret::generate(), ClusterSecret::generate());
        let text = Secret::new(format!("{}\r\n{}", new.text().expose(), old.text().expose()));
        let both = ClusterSecret::parse(&text).unwrap();
        let [old, new] = [old, new].map(|secret| secret.key(Purpose::Session));
        assert_eq!(both.key(Purpose::Session), new);
        assert_eq!(both.keys(Purpose::Session).collect::<Vec<_>>(), [new.clone(), old]);
        assert_ne!(both.key(Purpose::JoinToken), new);
        assert!(ClusterSecret::parse(&Secret::new("short")).is_none());
    }
}
