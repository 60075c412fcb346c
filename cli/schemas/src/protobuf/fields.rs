//! Finds the type of a field of a Protobuf message, in its JSON form.

use prost_reflect::{Kind, MessageDescriptor};

use super::to_json::UNKNOWN;
use crate::field_type::{Absent, FieldType};
use crate::time::{Scale, TimeType};

/// What a path has reached.
enum Place {
    One(Kind),
    List(Kind),
    /// A map with values of this kind.
    Map(Kind),
}

/// Returns the type at the end of a path, in which a field has its own name or its JSON name.
pub(crate) fn field_type(root: &MessageDescriptor, path: &[String]) -> Result<FieldType, Absent> {
    let mut place = Place::One(Kind::Message(root.clone()));
    for (depth, name) in path.iter().enumerate() {
        let absent = |known, is_list| Absent { depth, known, is_list };
        place = match place {
            Place::One(Kind::Message(message)) if is_open(&message) => return Ok(FieldType::Other),
            Place::One(Kind::Message(message)) if scalar_form(&message).is_none() => {
                let known = || message.fields().map(|field| field.name().to_owned()).collect();
                member(&message, name).ok_or_else(|| absent(known(), false))?
            }
            Place::Map(kind) => Place::One(kind),
            Place::List(kind) if name.parse::<usize>().is_ok() => Place::One(kind),
            Place::List(_) => return Err(absent(Vec::new(), true)),
            Place::One(_) => return Err(absent(Vec::new(), false)),
        };
    }
    Ok(match place {
        Place::One(kind) => of_kind(&kind),
        Place::List(_) | Place::Map(_) => FieldType::Nested,
    })
}

pub(super) fn time_type(message: &MessageDescriptor) -> Option<TimeType> {
    let scale = match message.full_name() {
        "google.protobuf.Timestamp" => Scale::Instant,
        "google.protobuf.Duration" => Scale::Duration,
        _ => return None,
    };
    Some(TimeType { scale, unit_ns: None })
}

fn member(message: &MessageDescriptor, name: &str) -> Option<Place> {
    if let Some(extension) = message.get_extension_by_json_name(name) {
        return Some(if extension.is_list() { Place::List(extension.kind()) } else { Place::One(extension.kind()) });
    }
    if name == UNKNOWN {
        return Some(Place::One(Kind::Bytes));
    }
    let field = message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name))?;
    Some(match field.kind() {
        Kind::Message(entry) if field.is_map() => Place::Map(entry.map_entry_value_field().kind()),
        kind if field.is_list() => Place::List(kind),
        kind => Place::One(kind),
    })
}

fn of_kind(kind: &Kind) -> FieldType {
    match kind {
        Kind::Message(message) if is_open(message) => FieldType::Other,
        Kind::Message(message) => scalar_form(message).unwrap_or(FieldType::Nested),
        Kind::Bool => FieldType::boolean(),
        Kind::Enum(it) => FieldType::Symbols(it.values().map(|value| value.name().to_owned()).collect()),
        Kind::String | Kind::Bytes => FieldType::Other,
        _ => FieldType::Number,
    }
}

/// Returns the type of a well-known message whose JSON is no object.
fn scalar_form(message: &MessageDescriptor) -> Option<FieldType> {
    match message.parent_file().name() {
        "google/protobuf/wrappers.proto" => {
            message.get_field(1).map(|field| field.kind()).filter(|it| it.as_message().is_none()).map(|it| of_kind(&it))
        }
        "google/protobuf/field_mask.proto" => Some(FieldType::Other),
        _ => time_type(message).map(FieldType::Time),
    }
}

/// Checks whether only a value tells which fields it has.
fn is_open(message: &MessageDescriptor) -> bool {
    matches!(message.parent_file().name(), "google/protobuf/any.proto" | "google/protobuf/struct.proto")
}
