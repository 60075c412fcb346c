//! Typed values of records: JSON and Protobuf, plain or in the frame of a schema registry.
//!
//! Confluent's serializers put a zero byte and a schema ID of four bytes before a value. Neither JSON nor a Protobuf
//! message starts with a zero byte, so the frame is skipped wherever it is found.

use prost::Message;
use prost::encoding::decode_varint;
use serde::Deserialize;

/// A value cannot be encoded or decoded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ValueError {
    /// The record has no value, like a tombstone in a compacted topic.
    #[error("the value is null")]
    Null,
    /// The value and the type do not fit together as JSON.
    #[error("invalid JSON value: {0}")]
    Json(serde_json::Error),
    /// The value is not a Protobuf message of the type.
    #[error("invalid Protobuf value: {0}")]
    Protobuf(prost::DecodeError),
}

/// Returns the ID in the frame of a schema registry; `None` if the value has no frame.
#[must_use]
pub const fn schema_id(value: &[u8]) -> Option<u32> {
    match *value {
        [0, a, b, c, d, ..] => Some(u32::from_be_bytes([a, b, c, d])),
        _ => None,
    }
}

/// Returns a value without the frame of a schema registry.
#[must_use]
pub const fn unframed(value: &[u8]) -> &[u8] {
    match value {
        [0, _, _, _, _, rest @ ..] => rest,
        _ => value,
    }
}

/// Parses a value as JSON.
///
/// # Errors
/// If the value is null, or is not the JSON of a `T`.
pub fn json<'a, T: Deserialize<'a>>(value: Option<&'a [u8]>) -> Result<T, ValueError> {
    serde_json::from_slice(unframed(value.ok_or(ValueError::Null)?)).map_err(ValueError::Json)
}

/// Decodes a value as a Protobuf message.
///
/// # Errors
/// If the value is null, or is not the encoding of a `T`.
pub fn protobuf<T: Message + Default>(value: Option<&[u8]>) -> Result<T, ValueError> {
    message_bytes(value.ok_or(ValueError::Null)?).and_then(T::decode).map_err(ValueError::Protobuf)
}

/// Skips the frame. For Protobuf, it ends with the path of the message within its schema: a count, and that many
/// indexes, all as zigzag varints.
fn message_bytes(value: &[u8]) -> Result<&[u8], prost::DecodeError> {
    let mut rest = unframed(value);
    if rest.len() < value.len() {
        for _ in 0..decode_varint(&mut rest)? / 2 {
            decode_varint(&mut rest)?;
        }
    }
    Ok(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_with_and_without_the_frame_of_a_registry() {
        assert_eq!([b"\0\0\0\x01\x02{}", &b"\0\0\0"[..], b"[1, 2]"].map(schema_id), [Some(258), None, None]);
        for value in [&b"[1]"[..], b"\0\0\0\0\x07[1]"] {
            assert_eq!(json::<Vec<u8>>(Some(value)).unwrap(), [1]);
        }
        // A message without a frame, the first of its schema, and one that is nested in the second.
        for value in [&b"\x08\x05"[..], b"\0\0\0\0\x07\0\x08\x05", b"\0\0\0\0\x07\x04\x02\0\x08\x05"] {
            assert_eq!(protobuf::<u32>(Some(value)).unwrap(), 5);
        }
        assert!(matches!(protobuf::<u32>(Some(b"\0\0\0\0\x07\xfe\xff\x7f")), Err(ValueError::Protobuf(_))));
        assert!(matches!((json::<()>(None), protobuf::<()>(None)), (Err(ValueError::Null), Err(ValueError::Null))));
    }
}
