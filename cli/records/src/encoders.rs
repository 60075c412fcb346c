//! Encodes the keys and values of input records by their schemas.

use bytes::Bytes;
use tidelog_schemas::{EncodeError, Encoder};

/// A part without an encoder stays as it is, and so does null.
#[derive(Clone, Debug, Default)]
pub struct Encoders {
    pub key: Option<Encoder>,
    pub value: Option<Encoder>,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot encode the {part}: {error}")]
pub struct NotEncoded {
    part: &'static str,
    error: EncodeError,
}

impl Encoders {
    pub fn key(&self, key: Bytes) -> Result<Bytes, NotEncoded> {
        let Some(encoder) = &self.key else { return Ok(key) };
        encoder.encode_key(&key).map(Bytes::from).map_err(|error| NotEncoded { part: "key", error })
    }

    pub fn value(&self, value: Bytes, is_row: bool) -> Result<Bytes, NotEncoded> {
        let Some(encoder) = &self.value else { return Ok(value) };
        let encoded = if is_row { encoder.encode_row(&value) } else { encoder.encode(&value) };
        encoded.map(Bytes::from).map_err(|error| NotEncoded { part: "value", error })
    }
}
