//! Takes the fields of a JSON object one by one, so that an error names its field.

use serde_json::{Map, Value as Json};

use crate::message::json::json;
use crate::wire::fault::{Fault, Result, ensure, fault};
use crate::wire::table::{DEPTH_MAX, Table, Value};

/// The longest name or key in AMQP.
pub(crate) const NAME_BYTES_MAX: usize = 255;

/// The fields that are not taken yet. One with the value `null` counts as missing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fields(pub(crate) Map<String, Json>);

impl Fields {
    /// Reads an object. RabbitMQ writes some as lists of pairs, and so an empty one as `[]`.
    pub(crate) fn of(value: Json) -> Option<Self> {
        match value {
            Json::Object(fields) => Some(Self(fields)),
            other => serde_json::from_value::<Vec<(String, Json)>>(other).ok().map(Map::from_iter).map(Self),
        }
    }

    pub(crate) fn text(&mut self, field: &str) -> Result<Option<String>> {
        match self.take(field) {
            None => Ok(None),
            Some(Json::String(text)) => Ok(Some(text)),
            Some(_) => Err(invalid(field, "text")),
        }
    }

    pub(crate) fn name(&mut self, field: &str) -> Result<Option<String>> {
        match self.text(field)? {
            Some(name) if name.len() > NAME_BYTES_MAX => Err(invalid(field, "at most 255 bytes long")),
            name => Ok(name),
        }
    }

    pub(crate) fn required_name(&mut self, field: &str) -> Result<String> {
        self.name(field)?.ok_or_else(|| missing(field))
    }

    pub(crate) fn flag(&mut self, field: &str) -> Result<Option<bool>> {
        match self.take(field) {
            None => Ok(None),
            Some(Json::Bool(flag)) => Ok(Some(flag)),
            Some(Json::String(text)) if text == "true" || text == "false" => Ok(Some(text == "true")),
            Some(_) => Err(invalid(field, "true or false")),
        }
    }

    pub(crate) fn integer(&mut self, field: &str) -> Result<Option<i64>> {
        self.take(field).map(|value| value.as_i64().ok_or_else(|| invalid(field, "an integer"))).transpose()
    }

    pub(crate) fn object(&mut self, field: &str) -> Result<Option<Self>> {
        self.take(field).map(|value| Self::of(value).ok_or_else(|| invalid(field, "an object"))).transpose()
    }

    pub(crate) fn objects(&mut self, field: &str) -> Result<Vec<Self>> {
        let objects = match self.take(field).ok_or_else(|| missing(field))? {
            Json::Array(items) => items.into_iter().map(Self::of).collect(),
            _ => None,
        };
        objects.ok_or_else(|| invalid(field, "a list of objects"))
    }

    fn take(&mut self, field: &str) -> Option<Json> {
        self.0.remove(field).filter(|value| !value.is_null())
    }
}

pub(super) fn missing(field: &str) -> Fault {
    fault!(PreconditionFailed, "the field '{field}' is missing")
}

pub(super) fn invalid(field: &str, expected: &str) -> Fault {
    fault!(PreconditionFailed, "the field '{field}' must be {expected}")
}

pub(crate) fn to_table(object: &Map<String, Json>) -> Result<Table> {
    let mut table = Table::default();
    for (key, value) in object {
        ensure!(key.len() <= NAME_BYTES_MAX, PreconditionFailed, "the key '{key:.40}...' exceeds 255 bytes");
        let (letter, bytes) = encode(value)?;
        table.put(key.as_bytes(), Value(letter, &bytes));
    }
    Table::new(table.bytes()).ok_or_else(|| fault!(PreconditionFailed, "the arguments nest over {DEPTH_MAX} times"))
}

pub(crate) fn to_object(table: &[u8]) -> Map<String, Json> {
    serde_json::from_str(&json(Value(b'F', table))).unwrap_or_default()
}

/// Returns the type letter and the bytes of a value. The parser of JSON has bounded its depth.
fn encode(value: &Json) -> Result<(u8, Vec<u8>)> {
    Ok(match value {
        Json::Null => (b'V', Vec::new()),
        Json::Bool(flag) => (b't', vec![u8::from(*flag)]),
        Json::Number(number) => match number.as_i64() {
            Some(integer) => (b'l', integer.to_be_bytes().to_vec()),
            None => (b'd', number.as_f64().unwrap_or(f64::NAN).to_be_bytes().to_vec()),
        },
        Json::String(text) => (b'S', text.as_bytes().to_vec()),
        Json::Object(object) => (b'F', to_table(object)?.bytes().to_vec()),
        Json::Array(items) => {
            let mut array = Vec::new();
            for item in items {
                let (letter, bytes) = encode(item)?;
                Value(letter, &bytes).write(&mut array);
            }
            (b'A', array)
        }
    })
}
