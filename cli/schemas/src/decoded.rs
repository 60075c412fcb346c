//! A decoded key or value, and how a filter is applied to it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde_json::value::RawValue;
use tidelog_proto::batch::RecordView;
use tidelog_proto::filter::{Filter, ValueCondition};
use tidelog_proto::text::Clock;

use super::json_text::{Mark, Marks};
use super::value_type::{ValueType, is_number};

#[derive(Clone, Debug)]
pub struct Decoded {
    /// One line. The same bytes and schema always give the same text.
    pub json: String,
    pub schema_id: Option<u32>,
    /// `None` for JSON, which is read without its schema.
    pub(super) value_type: Option<ValueType>,
    pub(super) origin: Origin,
    pub(super) marks: Marks,
}

/// Where the schema of a value came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    File,
    Registry {
        id: u32,
    },
    /// The value is an Avro container file, whose schema has this checksum.
    Container {
        checksum: u32,
    },
}

/// How a value was encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Avro,
    Protobuf,
    Json,
}

impl Decoded {
    pub const fn format(&self) -> Format {
        match self.value_type {
            Some(ValueType::Avro(_)) => Format::Avro,
            Some(ValueType::Protobuf(_)) => Format::Protobuf,
            None => Format::Json,
        }
    }

    pub const fn is_container(&self) -> bool {
        matches!(self.origin, Origin::Container { .. })
    }

    /// Applies a filter to a record that has this value. The clock resolves times such as `-1h`.
    pub fn matches(&self, filter: &Filter, record: &RecordView<'_>, clock: &Clock) -> bool {
        if self.value_type.is_none() {
            return filter.matches_view(&RecordView { value: Some(self.json.as_bytes()), ..record.clone() });
        }
        let matches = |value: &str| filter.matches_by(record, &|condition| self.holds(condition, value, clock));
        match self.mark(&self.json) {
            Some(Mark::Values) => items(&self.json).into_iter().any(|value| matches(value.get())),
            _ => matches(&self.json),
        }
    }

    fn holds(&self, condition: ValueCondition<'_>, value: &str, clock: &Clock) -> bool {
        let path = condition.path();
        let Some(json) = self.field(value, path).filter(|json| *json != "null" || path.is_empty()) else {
            return condition.holds_for(None);
        };
        let text = if json.starts_with('"') { serde_json::from_str(json).ok() } else { None };
        let text = text.map_or(Cow::Borrowed(json), Cow::Owned);
        let Some(operand) = condition.operand() else { return condition.holds_for(Some(text.as_bytes())) };
        match self.mark(json) {
            Some(Mark::Time(time)) if time.unit_ns.is_none() || !is_number(&operand) => {
                let times = time.of_field(&text).zip(time.of_operand(&operand, clock).ok());
                condition.holds_for_order(times.map(|(field, operand)| field.cmp(&operand)))
            }
            // The order of the characters would be arbitrary.
            _ if json.starts_with(['{', '[']) && condition.is_bound() => false,
            _ if is_number(json) && !is_number(&operand) => condition.holds_for(None),
            _ => condition.holds_for(Some(text.as_bytes())),
        }
    }

    /// Follows a path from a slice of the JSON, and returns the slice of the field.
    fn field<'a>(&self, value: &'a str, path: &[String]) -> Option<&'a str> {
        path.iter().try_fold(self.without_branch(value), |json, name| {
            let inner = if json.starts_with('[') {
                *items(json).get(name.parse::<usize>().ok()?)?
            } else {
                let aliased = match self.mark(json) {
                    Some(Mark::Message(message)) if message.get_field_by_name(name).is_none() => {
                        message.get_field_by_json_name(name)
                    }
                    _ => None,
                };
                *members(json).get(aliased.as_ref().map_or(name.as_str(), |field| field.name()))?
            };
            Some(self.without_branch(inner.get()))
        })
    }

    /// Returns the value of a union without the name of its branch, which only some values have.
    fn without_branch<'a>(&self, json: &'a str) -> &'a str {
        match self.mark(json) {
            Some(Mark::Branch) => members(json).pop_first().map_or(json, |(_, value)| value.get()),
            _ => json,
        }
    }

    fn mark(&self, slice: &str) -> Option<&Mark> {
        self.marks.get(&(slice.as_ptr().addr() - self.json.as_ptr().addr()))
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Avro => "Avro",
            Self::Protobuf => "Protobuf",
            Self::Json => "JSON",
        })
    }
}

fn items(json: &str) -> Vec<&RawValue> {
    serde_json::from_str(json).unwrap_or_default()
}

fn members(json: &str) -> BTreeMap<String, &RawValue> {
    serde_json::from_str(json).unwrap_or_default()
}
