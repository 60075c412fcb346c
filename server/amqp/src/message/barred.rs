//! The keys of a message that name queues which its writer may not write to.
//!
//! They stay with the message through all its deaths, because any later queue may route its letters by them.

use std::collections::BTreeSet;

use tidelog_proto::security::crypto::sha256;

/// The hashes of such keys. A collision only bars a further key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BarredKeys(BTreeSet<[u8; 8]>);

impl BarredKeys {
    pub(crate) fn of<'a>(keys: impl IntoIterator<Item = &'a str>) -> Self {
        Self(keys.into_iter().map(hash).collect())
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        self.0.contains(&hash(key))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.0.remove(&hash(key));
    }

    /// Reads the keys that follow the proof in a seal.
    pub(crate) fn of_seal(seal: &[u8]) -> Self {
        Self(seal.get(32..).unwrap_or_default().as_chunks().0.iter().copied().collect())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        self.0.iter().flatten().copied().collect()
    }
}

fn hash(key: &str) -> [u8; 8] {
    sha256(key.as_bytes()).as_chunks().0[0]
}
