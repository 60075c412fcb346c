//! A record together with its decoded key and value.

use tidelog_amqp::listing::readable_properties;
use tidelog_client::{ConsumedRecord, RecordHeader};
use tidelog_proto::value::schema_id;
use tidelog_schemas::{Decoded, Encoder};

use super::json_text::framed_json;
use super::schemas::Side;

/// The header in which a record keeps the properties of an AMQP message, in binary.
const AMQP_PROPERTIES: &str = "amqp-properties";

#[derive(Debug)]
pub(crate) struct Readable {
    pub(crate) record: ConsumedRecord,
    pub key: Part,
    pub value: Part,
}

/// The outcome of decoding a key or a value.
#[derive(Debug)]
pub(crate) enum Part {
    /// No schema applies, so the stored bytes count.
    Stored,
    Decoded(Decoded),
    /// A schema applies, but decoding has failed for this reason.
    Unreadable(String),
}

impl Readable {
    /// Checks that an encoder does not give the key or the value another schema or message.
    pub(crate) fn keeps_type(&self, side: Side, encoder: &Encoder) -> bool {
        let (part, stored) = match side {
            Side::Key => (&self.key, &self.record.key),
            Side::Value => (&self.value, &self.record.value),
        };
        let stored = stored.as_deref().unwrap_or_default();
        match part {
            Part::Stored => true,
            Part::Decoded(decoded) => !decoded.is_container() && encoder.writes_frame_of(stored, decoded.schema_id),
            Part::Unreadable(_) => schema_id(stored).is_none_or(|id| encoder.writes_frame_of(stored, Some(id))),
        }
    }

    /// Returns the decoded key, or else the stored one.
    pub(crate) fn key_bytes(&self) -> Option<&[u8]> {
        self.key.json().or(self.record.key.as_deref())
    }

    /// Returns the decoded value, or else the stored one.
    pub(crate) fn value_bytes(&self) -> Option<&[u8]> {
        self.value.json().or(self.record.value.as_deref())
    }

    /// Returns why the value may hold text that a search cannot see.
    pub(super) fn obstacle(&self) -> Option<&str> {
        match &self.value {
            Part::Unreadable(cause) => Some(cause),
            Part::Stored if self.record.value.as_deref().is_some_and(is_binary) => {
                Some("it is not UTF-8 text, and the broker's config console_schemas has no schema for it")
            }
            Part::Stored | Part::Decoded(_) => None,
        }
    }
}

impl Part {
    pub(crate) fn json(&self) -> Option<&[u8]> {
        match self {
            Self::Decoded(decoded) => Some(decoded.json.as_bytes()),
            Self::Stored | Self::Unreadable(_) => None,
        }
    }
}

/// Returns the name and the text of each AMQP property, if this is the header that holds them.
pub(super) fn amqp_properties(header: &RecordHeader<'_>) -> Option<Vec<(&'static str, String)>> {
    readable_properties(header.value.filter(|_| header.key == AMQP_PROPERTIES)?)
}

/// Checks whether bytes are something other than text. Lines of logs may have the escape character, for colours.
fn is_binary(bytes: &[u8]) -> bool {
    let bytes = framed_json(bytes).unwrap_or(bytes);
    let is_control = |byte: &u8| *byte < b' ' && !matches!(byte, b'\t' | b'\n' | b'\r' | 0x1b);
    str::from_utf8(bytes).is_err() || bytes.iter().any(is_control)
}
