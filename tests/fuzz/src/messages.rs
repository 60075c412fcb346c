//! Every message type of the network API.

use std::fmt::Debug;

use bytes::Bytes;
use prost::Message;
use tidelog_proto::api::{otlp, peer, v1};

/// One check for each request and response.
pub const CHECKS: &[fn(Bytes)] = &include!("generated/messages.rs");

/// Checks that a decoded message stays the same when it is encoded and decoded again.
fn check<M: Message + Default + PartialEq + Debug>(bytes: Bytes) {
    let Ok(message) = M::decode(bytes) else { return };
    let encoded = message.encode_to_vec();
    assert_eq!(encoded.len(), message.encoded_len());
    assert_eq!(M::decode(encoded.as_slice()).as_ref(), Ok(&message));
}
