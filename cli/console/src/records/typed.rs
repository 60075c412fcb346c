//! Converts between records and the fields of forms.

use maud::{Html, html};
use tidelog_client::Record;
use tidelog_command::views::values;

use crate::components::form::{Field, Form};
use crate::content::{Codec, Part, Readable, Schemas, Side};
use crate::request::{FieldError, Parameters, field};

/// The choices for encoding a key or a value, as pairs of submitted text and label.
const ENCODINGS: [(&str, &str); 3] =
    [("", "by the topic's schema, if any"), ("schema", "by the topic's schema"), ("none", "none")];

/// The form's three choices for the record value: as typed, empty or null. Each pair holds the submitted text and its
/// label.
const KINDS: [(&str, &str); 3] =
    [("", "as typed"), ("empty", "empty"), ("null", "null: deletes the key in a compacted topic")];

/// A record as editable text for the form's fields.
#[derive(Default)]
pub(crate) struct Typed {
    key: String,
    value: String,
    headers: String,
    kind: &'static str,
    key_encoding: &'static str,
    value_encoding: &'static str,
}

impl Typed {
    /// Converts a record to editable text, keeping the headers that `is_kept` selects. Returns `None` if the record
    /// would not survive a round trip through the form, as with binary data.
    pub(crate) fn of(readable: &Readable, is_kept: fn(&str) -> bool) -> Option<Self> {
        let text = |bytes: &[u8]| {
            std::str::from_utf8(bytes).ok().filter(|text| !text.contains(['\r', '\0'])).map(str::to_owned)
        };
        let mut headers = String::new();
        for header in readable.record.headers.iter().filter(|header| is_kept(header.key)) {
            let value = text(header.value?)?;
            let is_plain = !header.key.is_empty() && !header.key.contains([':', '=', '\n']) && !value.contains('\n');
            if !is_plain || header.key.trim() != header.key || value.trim() != value {
                return None;
            }
            headers += &format!("{}: {value}\n", header.key);
        }
        let key = match readable.key_bytes() {
            None => String::new(),
            Some(key) => text(key).filter(|key| !key.is_empty() && !key.contains('\n'))?,
        };
        let kind = match readable.value_bytes() {
            None => "null",
            Some([]) => "empty",
            Some(_) => "",
        };
        let value = text(readable.value_bytes().unwrap_or_default())?;
        let encoding = |part: &Part, text: &str| match part {
            Part::Stored if !text.is_empty() => "none",
            Part::Decoded(_) => "schema",
            Part::Stored | Part::Unreadable(_) => "",
        };
        let key_encoding = encoding(&readable.key, &key);
        let value_encoding = encoding(&readable.value, &value);
        Some(Self { key, value, headers, kind, key_encoding, value_encoding })
    }

    /// Renders the form fields for the record. `beside_key` is an extra field to place next to the key.
    pub(crate) fn fields(&self, form: Form<'_>, codec: &Codec<'_>, beside_key: &Html) -> Html {
        html! {
            (form.input(text_field("Key", "key", &self.key, "none")))
            (beside_key)
            (form.select(text_field("Value is", "kind", self.kind, ""), &KINDS))
            @if codec.may_have_schema(Side::Key) {
                (form.select(text_field("Encoding of the key", "key_encoding", self.key_encoding, ""), &ENCODINGS))
            }
            @if codec.may_have_schema(Side::Value) {
                @let encoding = text_field("Encoding of the value", "value_encoding", self.value_encoding, "");
                (form.select(encoding, &ENCODINGS))
                p.hint.whole { "For an Avro or Protobuf schema, type JSON." }
            }
            (form.area(text_field("Value", "value", &self.value, ""), 4))
            (form.area(text_field("Headers", "headers", &self.headers, "region: eu"), 2))
        }
    }
}

const fn text_field<'a>(label: &'a str, name: &'static str, value: &'a str, placeholder: &'a str) -> Field<'a> {
    Field { label, name, value, placeholder, hint: "", is_required: false, is_wide: false }
}

/// Builds a record from the submitted form fields that [`Typed::fields`] rendered.
/// An edit of `original` must keep its schemas.
pub(crate) async fn from_fields(
    schemas: &Schemas,
    topic: &str,
    fields: &Parameters,
    original: Option<&Readable>,
) -> Result<Record, FieldError> {
    // Browsers send line breaks as CR LF.
    let field = |name: &str| fields.get(name).map_or_default(|text| text.replace("\r\n", "\n"));
    let codec = Codec::new(schemas, topic);
    let mut record = Record::to(topic);
    match (field("kind").as_str(), field("value")) {
        ("null", _) => {}
        ("empty", _) => record = record.value(""),
        (_, value) if value.is_empty() => {
            let message = "the value is empty; type one, or set \"Value is\" to empty or null";
            return Err(FieldError::new("value", message));
        }
        (_, value) => record = record.value(encode(&codec, Side::Value, value, fields, original).await?),
    }
    if !field("key").is_empty() {
        record = record.key(encode(&codec, Side::Key, field("key"), fields, original).await?);
    }
    for line in field("headers").lines().filter(|line| !line.trim().is_empty()) {
        let invalid = |_| FieldError::new("headers", format!("{line:?} is not a header; write name: value"));
        let (name, value) = values::header(line.trim()).map_err(invalid)?;
        record = record.header(name, value);
    }
    Ok(record)
}

/// Returns the bytes for the text of a key or value, which is JSON if a schema applies.
async fn encode(
    codec: &Codec<'_>,
    side: Side,
    text: String,
    fields: &Parameters,
    original: Option<&Readable>,
) -> Result<Vec<u8>, FieldError> {
    let name = side.name();
    let encoding = field(fields, &format!("{name}_encoding"));
    if encoding == "none" {
        return Ok(text.into_bytes());
    }
    let Some(encoder) = codec.encoder(side).await.map_err(|error| FieldError::new(name, error))? else {
        if encoding == "schema" {
            let message = format!("the topic has no schema for its {name}s; see the broker's config console_schemas");
            return Err(FieldError::new(name, message));
        }
        return Ok(text.into_bytes());
    };
    if original.is_some_and(|original| !original.keeps_type(side, &encoder)) {
        return Err(FieldError::form(format!(
            "nothing was written: the {name} would get another schema or message than the original has"
        )));
    }
    let encoded = if side == Side::Key { encoder.encode_key(text.as_bytes()) } else { encoder.encode(text.as_bytes()) };
    encoded.map_err(|error| FieldError::new(name, error))
}
