//! Forks: clusters that are made from copies of the data directories of another, for a restore or a drill.
//!
//! A fork keeps the cluster ID, because object keys, tickets and mirrors contain it. But brokers of different forks
//! refuse each other, and a fork forgets the addresses of the brokers that it came from.

use bytes::{Buf as _, BufMut as _};
use tidelog_proto::api::peer;
use tidelog_proto::security::crypto::sha256;
use tidelog_state::metadata::first_boot;

/// The fork that a data directory belongs to. The default is the original cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fork {
    id: u64,
    /// How often this directory was forked. It may differ between the brokers of a fork.
    depth: u16,
    owns_store: bool,
}

impl Fork {
    /// The encoding is `id u64 | depth u16 | owns_store u16`, little-endian.
    pub(super) const BYTES: usize = 12;

    /// Returns the ID, which all brokers of a fork share; `None` for the original cluster.
    #[must_use]
    pub const fn id(self) -> Option<u64> {
        if self.depth == 0 { None } else { Some(self.id) }
    }

    /// Checks whether the cluster may write to its object store, which a drill shares with the original.
    #[must_use]
    pub const fn owns_store(self) -> bool {
        self.depth == 0 || self.owns_store
    }

    /// Returns the boot counter at which the fork begins.
    pub(crate) fn first_boot(self) -> u64 {
        first_boot(self.depth, self.id)
    }

    pub(crate) fn message(self) -> Option<peer::Fork> {
        self.id().map(|id| peer::Fork { id, depth: self.depth.into(), owns_store: self.owns_store })
    }

    pub(crate) fn of_message(fork: Option<peer::Fork>) -> Self {
        let peer::Fork { id, depth, owns_store } = fork.unwrap_or_default();
        Self { id, depth: depth.try_into().unwrap_or(1), owns_store }
    }

    /// The original cluster has no bytes, so that its directories stay readable by earlier releases.
    pub(super) fn encode(self, payload: &mut Vec<u8>) {
        if self.id().is_some() {
            payload.put_u64_le(self.id);
            payload.put_u16_le(self.depth);
            payload.put_u16_le(self.owns_store.into());
        }
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::default());
        }
        (bytes.len() == Self::BYTES).then(|| Self {
            id: bytes.get_u64_le(),
            depth: bytes.get_u16_le(),
            owns_store: bytes.get_u16_le() != 0,
        })
    }

    /// Returns the fork with this name, for a directory of this one. Its ID depends on nothing else, so that copies with
    /// different pasts agree on it.
    pub(crate) fn child(self, name: &str, owns_store: bool) -> Self {
        let hash = sha256(&[&[u8::from(owns_store)], name.as_bytes()].concat());
        Self { id: hash.as_slice().get_u64_le().max(1), depth: self.depth.saturating_add(1), owns_store }
    }
}
