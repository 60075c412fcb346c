//! Encrypts the values of records, so that brokers and their disks never see them.

use std::fmt;
use std::path::Path;

use bytes::Bytes;
use chacha20poly1305::aead::{Aead as _, Payload};
use chacha20poly1305::{KeyInit as _, XChaCha20Poly1305};
use tidelog_proto::security::crypto::{keyed_hash, random};

use crate::security::secret_file;
use crate::{ConsumedRecord, Record};

/// The header of an encrypted record: `1:` and the ID of the key.
const HEADER: &str = "tidelog-encryption";

/// The minimum length of a key's text, in bytes.
const KEY_BYTES_MIN: usize = 32;

/// Keys for the values of records. The first encrypts, and all decrypt.
///
/// A value becomes a random nonce of 24 bytes and its XChaCha20-Poly1305 ciphertext. The names of topic and key and the
/// record's key are authenticated, so a value cannot be moved to another topic or record key. Record keys and headers
/// stay readable. Filters and the console cannot read encrypted values, and compression gains nothing.
///
/// ```
/// use tidelog_client::{Keyring, Record};
///
/// let keyring = Keyring::parse("2026 gD0oVNp1Qm8sXb5eJ7cYt2uHk4LrWz9A")?;
/// let record = keyring.encrypt(Record::to("patients").key("17").value("confidential"));
/// # Ok::<(), tidelog_client::KeyringError>(())
/// ```
#[derive(Clone)]
pub struct Keyring {
    /// The value of [`HEADER`] and the cipher of each key. Never empty.
    keys: Vec<(String, XChaCha20Poly1305)>,
}

/// Keys cannot be read, or a value cannot be decrypted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum KeyringError {
    /// The file cannot be used.
    #[error("{0}")]
    File(String),
    /// A line is not a key, or there is none.
    #[error("line {line} of the keyring must be a new ID, a space, and at least 32 random characters")]
    Line {
        /// The number of the line, from 1.
        line: usize,
    },
    /// The record has a value, but no header that names a key.
    #[error("the record is not encrypted")]
    NotEncrypted,
    /// The keyring lacks the record's key.
    #[error("the record's header tidelog-encryption is {0:?}, and the keyring has no such key")]
    UnknownKey(String),
    /// The value was changed, or moved from another topic or record key.
    #[error("the value was changed, or belongs to another topic or record key")]
    Forged,
}

impl Keyring {
    /// Reads keys from a file that other users cannot access. Blocks on the disk.
    ///
    /// # Errors
    /// The file cannot be used, or [`Keyring::parse`] fails.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, KeyringError> {
        Self::parse(secret_file::read(path.as_ref()).map_err(|error| KeyringError::File(error.to_string()))?.expose())
    }

    /// Parses one key per line: an ID, a space, and a random text such as the output of `openssl rand -base64 32`.
    ///
    /// # Errors
    /// A line is malformed, repeats an ID, or there is none.
    pub fn parse(text: &str) -> Result<Self, KeyringError> {
        let mut keys: Vec<(String, _)> = Vec::new();
        for (line, text) in (1..).zip(text.lines()).filter(|(_, text)| !text.trim().is_empty()) {
            let [id, key] = text.split_whitespace().collect::<Vec<_>>()[..] else {
                return Err(KeyringError::Line { line });
            };
            let header = format!("1:{id}");
            if key.len() < KEY_BYTES_MIN || keys.iter().any(|(known, _)| *known == header) {
                return Err(KeyringError::Line { line });
            }
            keys.push((header, XChaCha20Poly1305::new(&keyed_hash(key.as_bytes(), &[HEADER.as_bytes()]).into())));
        }
        if keys.is_empty() { Err(KeyringError::Line { line: 1 }) } else { Ok(Self { keys }) }
    }

    /// Encrypts the value of a record. Set the record's key first. A record without a value stays a tombstone.
    ///
    /// # Panics
    /// If the value has more than 256 GiB.
    pub fn encrypt(&self, record: Record) -> Record {
        let Some(value) = &record.value else { return record };
        let (header, cipher) = &self.keys[0];
        let nonce = random::<24>();
        let aad = context(header.as_bytes(), &record.topic, record.key.as_deref());
        let sealed =
            cipher.encrypt(&nonce.into(), Payload { msg: value, aad: &aad }).expect("the value is not that large");
        record.value([&nonce[..], &sealed].concat()).header(HEADER, header.clone())
    }

    /// Decrypts the value of a record; `None` for a tombstone.
    ///
    /// # Errors
    /// The value is not encrypted with one of these keys, or was changed.
    pub fn decrypt(&self, record: &ConsumedRecord) -> Result<Option<Bytes>, KeyringError> {
        self.decrypt_from(record.topic.as_str(), record)
    }

    /// Decrypts the value of a record that was first written to `topic`, such as a dead letter or a replayed record.
    ///
    /// # Errors
    /// See [`Keyring::decrypt`].
    pub fn decrypt_from(&self, topic: &str, record: &ConsumedRecord) -> Result<Option<Bytes>, KeyringError> {
        let Some(value) = &record.value else { return Ok(None) };
        let named = record.headers.iter().filter(|header| header.key == HEADER).last().and_then(|header| header.value);
        let named = named.ok_or(KeyringError::NotEncrypted)?;
        let unknown = || KeyringError::UnknownKey(String::from_utf8_lossy(named).chars().take(80).collect());
        let (_, cipher) = self.keys.iter().find(|(header, _)| header.as_bytes() == named).ok_or_else(unknown)?;
        let (nonce, sealed) = value.split_first_chunk::<24>().ok_or(KeyringError::Forged)?;
        let payload = Payload { msg: sealed, aad: &context(named, topic, record.key.as_deref()) };
        cipher.decrypt(&(*nonce).into(), payload).map(|value| Some(value.into())).map_err(|_| KeyringError::Forged)
    }
}

/// Returns what is authenticated with a value. Neither a header's value nor a topic's name contains a line feed.
fn context(header: &[u8], topic: &str, key: Option<&[u8]>) -> Vec<u8> {
    [header, topic.as_bytes()].into_iter().chain(key).collect::<Vec<_>>().join(&b'\n')
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.keys.iter().map(|(header, _)| header)).finish()
    }
}
