//! Encoding of tier entries and of the state.

use bytes::Bytes;
use prost::Message;

use self::messages::entry::Verb;
use super::row::{ObjectName, Point, Row, Span};
use super::state::{TierEntry, TierState};
use crate::metadata::Home;
use crate::queues::PartitionQueues;
use crate::stored::{Stored, StoredError, stored_field, stored_required, stored_structs, stored_variants};

/// Messages of `raft/state/proto/tier.proto`.
#[allow(unreachable_pub, reason = "generated code")]
pub(super) mod messages {
    include!("../generated/tidelog.tier.rs");
}

impl TierEntry {
    /// Encodes the entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        Stored::<messages::Entry>::stored(self).encode_to_vec().into()
    }

    /// Decodes an entry.
    ///
    /// # Errors
    /// The bytes are not exactly what this release writes.
    pub fn decode(bytes: &[u8]) -> Result<Self, StoredError> {
        decode::<Self, messages::Entry>(bytes)
    }
}

impl TierState {
    /// Encodes the state. One that is not used has no bytes, so that earlier releases read the snapshot.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        if self.is_used() { Stored::<messages::State>::stored(self).encode_to_vec().into() } else { Bytes::new() }
    }

    /// Decodes a state; `None` if it was not used.
    ///
    /// # Errors
    /// The bytes are not exactly what this release writes.
    pub fn decode(bytes: &[u8]) -> Result<Option<Self>, StoredError> {
        if bytes.is_empty() { Ok(None) } else { decode::<Self, messages::State>(bytes).map(Some) }
    }
}

/// Decodes a value that is stored as the message `M`, and rejects unknown fields.
pub(super) fn decode<T: Stored<M>, M: Message + Default>(bytes: &[u8]) -> Result<T, StoredError> {
    let value = T::restored(M::decode(bytes).map_err(|_| StoredError::Encoding)?, "tier")?;
    if value.stored().encode_to_vec() == bytes { Ok(value) } else { Err(StoredError::NotOurs) }
}

impl Stored<messages::Entry> for TierEntry {
    fn stored(&self) -> messages::Entry {
        messages::Entry { verb: Some(self.stored()) }
    }

    fn restored(stored: messages::Entry, field: &'static str) -> Result<Self, StoredError> {
        Self::restored(stored.verb.ok_or(StoredError::NotOurs)?, field)
    }
}

stored_variants! {
    TierEntry = Verb {
        Add { row }
        LocalStart { offset }
        Fold { list }
        Unfold { list, rows }
        Replace { rows, copied_ms }
        Branch { recovery }
    }
}

stored_structs! {
    TierState = State { version, recovery, log_start, uploaded, rows, unfolded, is_copy, copied_ms }
    Point = Point { offset, index }
    Span = Span { start, end, first_append_ms, last_append_ms, max_timestamp, bytes }
    Row = Row { span, home, name, is_list, footer_bytes, footer_crc }
    Home = Home { cluster_id, topic_id }
    ObjectName = ObjectName { end_offset, recovery, epoch, random }
}

stored_required!(TierState = State, Point = Point, Span = Span, Row = Row, Home = Home, ObjectName = ObjectName);
stored_field!(Vec<u8> = Bytes: |bits| Bytes::copy_from_slice(bits), |stored| Some(stored.to_vec()));
stored_field!(PartitionQueues = Bytes: |queues| queues.encode(), |stored| Self::decode(&stored).ok());
