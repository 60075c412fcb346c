//! Replaces `key_pair.rs` on the targets that `graviola` does not support.

use super::provider::TlsError;

/// A key that cannot be created.
pub(super) enum KeyPair {}

impl KeyPair {
    pub(super) fn from_sec1_der(_: &[u8]) -> Result<Self, TlsError> {
        Err(TlsError::Architecture)
    }

    pub(super) fn generate() -> Result<Self, TlsError> {
        Err(TlsError::Architecture)
    }

    pub(super) fn public(&self) -> &[u8] {
        match *self {}
    }

    pub(super) fn to_pkcs8_der(&self) -> Result<Vec<u8>, TlsError> {
        match *self {}
    }

    pub(super) fn signature(&self, _: &[u8]) -> Option<Vec<u8>> {
        match *self {}
    }
}
