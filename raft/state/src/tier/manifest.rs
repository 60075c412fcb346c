//! The copy of a partition's state in the store, from which the partition can be restored.

use std::fmt;

use bytes::Bytes;
use prost::Message as _;
use tidelog_proto::ids::{LeaderEpoch, Offset, RaftIndex};

use super::state::TierState;
use super::stored::{decode, messages};
use crate::queues::PartitionQueues;
use crate::stored::{Stored, StoredError, stored_structs};

/// What a leader has published of its partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The objects.
    pub state: TierState,
    /// The epoch of the leader.
    pub epoch: LeaderEpoch,
    /// An index above all that `state` and `queues` name.
    pub end_index: RaftIndex,
    /// The high watermark. A restore loses the records from the uploaded end on.
    pub high_watermark: Offset,
    /// When it was published.
    pub saved_ms: i64,
    /// The delivery state of the uploaded records.
    pub queues: PartitionQueues,
}

/// The name of a manifest. A later manifest has a greater name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ManifestName {
    /// See [`TierState::recovery`].
    pub recovery: u32,
    /// The epoch of the leader.
    pub epoch: LeaderEpoch,
    /// Counts the attempts of that leader, so that a late request overwrites nothing.
    pub sequence: u64,
}

stored_structs! {
    Manifest = Manifest { state, epoch, end_index, high_watermark, saved_ms, queues }
}

impl Manifest {
    /// The most bytes of a manifest. Those of its queues are limited to far less.
    pub const BYTES_MAX: u64 = 64 * 1024 * 1024;

    /// Encodes the manifest, with a checksum.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut bytes = self.stored().encode_to_vec();
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        bytes.into()
    }

    /// Decodes a manifest.
    ///
    /// # Errors
    /// The bytes are damaged, or from a later release.
    pub fn decode(bytes: &[u8]) -> Result<Self, StoredError> {
        let (content, crc) = bytes.split_last_chunk().ok_or(StoredError::Encoding)?;
        if crc32fast::hash(content) != u32::from_le_bytes(*crc) {
            return Err(StoredError::Encoding);
        }
        decode::<Self, messages::Manifest>(content)
    }
}

impl ManifestName {
    /// Parses a name; `None` if no broker has written it.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let name = Self {
            recovery: parts.next()?.parse().ok()?,
            epoch: LeaderEpoch::new(parts.next()?.parse().ok()?),
            sequence: parts.next()?.parse().ok()?,
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for ManifestName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:010}-{:010}-{:020}", self.recovery, self.epoch.get(), self.sequence)
    }
}
