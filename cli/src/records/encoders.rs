//! Encodes the keys and values of input records by their schemas.

use bytes::Bytes;
use serde_json::Value;

use crate::schemas::{EncodeError, Encoder};

/// A part without an encoder stays as it is, and so does null.
#[derive(Clone, Debug, Default)]
pub(crate) struct Encoders {
    pub key: Option<Encoder>,
    pub value: Option<Encoder>,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot encode the {part}: {error}")]
pub(crate) struct NotEncoded {
    part: &'static str,
    error: EncodeError,
}

impl Encoders {
    /// Encodes a key as JSON, or else as a text: `--key` and `--key-field` give texts without quotes.
    pub(crate) fn key(&self, key: Bytes) -> Result<Bytes, NotEncoded> {
        let Some(encoder) = &self.key else { return Ok(key) };
        let as_text = || encoder.encode(Value::from(str::from_utf8(&key).ok()?).to_string().as_bytes()).ok();
        encoder.encode(&key).or_else(|error| as_text().ok_or(NotEncoded { part: "key", error })).map(Bytes::from)
    }

    pub(crate) fn value(&self, value: Bytes) -> Result<Bytes, NotEncoded> {
        let Some(encoder) = &self.value else { return Ok(value) };
        encoder.encode(&value).map(Bytes::from).map_err(|error| NotEncoded { part: "value", error })
    }
}
