//! Protobuf: the messages of a schema, and how a frame names one.

mod built_in;
mod fields;
mod linker;
mod to_json;

use std::borrow::Cow;
use std::cell::LazyCell;
use std::collections::HashSet;
use std::sync::LazyLock;

use prost_reflect::prost::Message as _;
use prost_reflect::prost::encoding::{decode_varint, encode_varint};
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto, MessageOptions};
use prost_reflect::{Cardinality, DynamicMessage, FileDescriptor, Kind, MessageDescriptor, ReflectMessage as _, Value};
use regex::Regex;
use serde_json::Map;
use serde_json::value::{RawValue, to_raw_value};

pub(super) use self::fields::field_type;
pub(super) use self::linker::parse;
use self::linker::{Linker, Load};
pub(super) use self::to_json::decode;
use super::error::{EncodeError, SchemaFault, ValueFault};
use super::limits::SCHEMA_DEPTH_MAX;

/// How many messages an error lists.
const LISTED_MAX: usize = 10;

/// From this size on, a float has no fraction, so the parser takes any rounded number for an integer.
const ROUNDED_FROM: i128 = 1 << 52;

#[derive(Debug)]
pub(super) struct ProtobufSchema {
    file: FileDescriptor,
    /// Whether the schema is a text with `map<>`. Some serializers count its hidden message in an index, others do not.
    has_hidden_messages: bool,
}

/// A message that the user has named.
#[derive(Debug)]
pub(super) struct Chosen {
    pub(super) message: MessageDescriptor,
    /// Its place in the writer's schema, if the user has given it. A file may have other messages, or another order.
    pub(super) indexes: Option<Vec<usize>>,
}

impl Chosen {
    /// Checks that a frame names this message. If it does not, either the value or the order of the file is another,
    /// and only the user knows which.
    pub(super) fn check(&self, framed: &[usize]) -> Result<(), ValueFault> {
        let own = self.indexes.clone().unwrap_or_else(|| indexes_of(&self.message));
        if own == framed {
            return Ok(());
        }
        Err(ValueFault::OtherMessage {
            name: self.message.full_name().to_owned(),
            own: dotted(&own),
            framed: dotted(framed),
        })
    }
}

impl ProtobufSchema {
    pub(super) fn compile(root: FileDescriptorProto, load: Load<'_>) -> Result<Self, SchemaFault> {
        let has_hidden_messages = root.source_code_info.is_some() && has_map_entry(&root.message_type);
        Ok(Self { has_hidden_messages, ..Self::new(Linker::new(load).add(root)?)? })
    }

    /// Compiles a descriptor set. Frames refer to its last file.
    pub(super) fn of_set(last: FileDescriptorProto, others: &[FileDescriptorProto]) -> Result<Self, SchemaFault> {
        let mut load = |name: &str| Ok(others.iter().find(|file| file.name() == name).cloned());
        let mut linker = Linker::new(&mut load);
        others.iter().try_for_each(|file| linker.import(file.name()))?;
        Self::new(linker.add(last)?)
    }

    fn new(file: FileDescriptor) -> Result<Self, SchemaFault> {
        if file.parent_pool().all_messages().len() == 0 {
            Err(SchemaFault::NoMessage)
        } else {
            Ok(Self { file, has_hidden_messages: false })
        }
    }

    /// Looks up `NAME`, or `NAME@INDEXES` such as `Order@2` and `Order.Line@2.0`.
    pub(super) fn choose(&self, text: &str) -> Result<Chosen, SchemaFault> {
        let Some((name, place)) = text.split_once('@') else {
            return Ok(Chosen { message: self.named(text)?, indexes: None });
        };
        let indexes: Result<Vec<_>, _> = place.split('.').map(|index| index.parse::<u16>().map(usize::from)).collect();
        let indexes = indexes.ok().filter(|it| it.len() <= SCHEMA_DEPTH_MAX).ok_or(SchemaFault::MessageIndex)?;
        Ok(Chosen { message: self.named(name)?, indexes: Some(indexes) })
    }

    /// Looks a message up by its full name, or by its name within the package.
    fn named(&self, name: &str) -> Result<MessageDescriptor, SchemaFault> {
        let pool = self.file.parent_pool();
        let in_package = pool.get_message_by_name(&format!("{}.{name}", self.file.package_name()));
        in_package.or_else(|| pool.get_message_by_name(name)).ok_or_else(|| self.unknown(name))
    }

    /// Returns the messages that a frame can name, outer ones first.
    pub(super) fn messages(&self) -> Vec<MessageDescriptor> {
        let all = self.file.parent_pool().all_messages();
        let mut own: Vec<_> = all.filter(|it| it.parent_file() == self.file && !it.is_map_entry()).collect();
        own.sort_by_key(|message| message.path().len());
        own
    }

    /// Returns the message at the indexes of a frame.
    pub(super) fn at(&self, indexes: &[usize]) -> Result<MessageDescriptor, ValueFault> {
        match (self.find(indexes, true), self.find(indexes, !self.has_hidden_messages)) {
            (Some(one), Some(other)) if one != other => Err(ValueFault::AmbiguousIndex {
                first: one.full_name().to_owned(),
                second: other.full_name().to_owned(),
                framed: dotted(indexes),
            }),
            (Some(message), _) | (None, Some(message)) => Ok(message),
            (None, None) => Err(ValueFault::mismatch(format_args!("there is no message at the indexes {indexes:?}"))),
        }
    }

    fn find(&self, indexes: &[usize], counts_maps: bool) -> Option<MessageDescriptor> {
        let (first, nested) = indexes.split_first()?;
        let found = nested.iter().try_fold(self.file.messages().nth(*first)?, |outer, index| {
            outer.child_messages().filter(|it| counts_maps || !it.is_map_entry()).nth(*index)
        });
        found.filter(|message| !message.is_map_entry())
    }

    /// Checks whether indexes follow a schema ID. Some serializers write none, and start with the key of a field.
    pub(super) fn has_indexes(&self, mut bytes: &[u8], chosen: Option<&Chosen>) -> bool {
        const FIELD_KEY_MIN: u8 = 8;
        let is_known = |indexes: Vec<usize>| {
            chosen.is_some_and(|it| it.check(&indexes).is_ok())
                || self.find(&indexes, true).is_some()
                || self.find(&indexes, false).is_some()
        };
        bytes.first().is_some_and(|first| *first < FIELD_KEY_MIN) || read_indexes(&mut bytes).is_ok_and(is_known)
    }

    /// Returns the message of a value without a frame. Most bytes fit several messages, so none is guessed.
    pub(super) fn only(&self) -> Result<MessageDescriptor, ValueFault> {
        if self.file.messages().len() > 1 {
            Err(ValueFault::AmbiguousMessage { known: self.known() })
        } else {
            self.at(&[0])
        }
    }

    /// Writes what [`read_indexes`] reads. A frame cannot name an imported message.
    pub(super) fn write_indexes(&self, chosen: &Chosen, to: &mut Vec<u8>) -> Result<(), SchemaFault> {
        let mut indexes = match &chosen.indexes {
            Some(indexes) => indexes.clone(),
            None if chosen.message.parent_file() == self.file => self.unambiguous_indexes(&chosen.message)?,
            None => return Err(self.unknown(chosen.message.full_name())),
        };
        if indexes == [0] {
            indexes.clear();
        }
        encode_varint(2 * indexes.len() as u64, to);
        for index in indexes {
            encode_varint(2 * index as u64, to);
        }
        Ok(())
    }

    /// Returns the place of a message, unless that depends on whether a reader counts the hidden messages of maps.
    fn unambiguous_indexes(&self, message: &MessageDescriptor) -> Result<Vec<usize>, SchemaFault> {
        let indexes = indexes_of(message);
        if self.has_hidden_messages && self.find(&indexes, false).as_ref() != Some(message) {
            return Err(SchemaFault::IndexAfterMap { name: message.full_name().to_owned(), counted: dotted(&indexes) });
        }
        Ok(indexes)
    }

    fn unknown(&self, name: &str) -> SchemaFault {
        SchemaFault::UnknownMessage { name: name.to_owned(), known: self.known() }
    }

    fn known(&self) -> String {
        self.file.messages().take(LISTED_MAX).map(|it| it.full_name().to_owned()).collect::<Vec<_>>().join(", ")
    }
}

fn has_map_entry(messages: &[DescriptorProto]) -> bool {
    messages
        .iter()
        .any(|it| it.options.as_ref().is_some_and(MessageOptions::map_entry) || has_map_entry(&it.nested_type))
}

fn dotted(indexes: &[usize]) -> String {
    indexes.iter().map(usize::to_string).collect::<Vec<_>>().join(".")
}

/// Returns the place of a message in its own file.
fn indexes_of(message: &MessageDescriptor) -> Vec<usize> {
    // The path alternates between the number of a descriptor's field, and an index.
    message.path().iter().skip(1).step_by(2).map(|it| it.unsigned_abs() as usize).collect()
}

/// Reads the place of a message in its schema: a count and that many indexes, as zigzag varints. A count of 0 stands
/// for the first message.
pub(super) fn read_indexes(bytes: &mut &[u8]) -> Result<Vec<usize>, ValueFault> {
    let mut next = || usize::try_from(decode_varint(bytes).ok().filter(|number| number % 2 == 0)? / 2).ok();
    let indexes = match next() {
        Some(0) => Some(vec![0]),
        Some(count) if count <= SCHEMA_DEPTH_MAX => (0..count).map(|_| next()).collect(),
        _ => None,
    };
    indexes.ok_or_else(|| ValueFault::mismatch("the indexes of a message do not follow the schema ID"))
}

/// Encodes Protobuf's standard JSON, in which fields may also have their own names. The JSON parser bounds the depth.
pub(super) fn encode(message: &MessageDescriptor, json: &RawValue, to: &mut Vec<u8>) -> Result<(), EncodeError> {
    let json = with_exact_integers(json.get());
    let mut reader = serde_json::Deserializer::from_str(&json);
    let message = DynamicMessage::deserialize(message.clone(), &mut reader).map_err(EncodeError::mismatch)?;
    message.encode(to).map_err(EncodeError::mismatch)?;
    let integers: LazyCell<HashSet<i128>, _> = LazyCell::new(|| {
        let words = json.split(|sign: char| !sign.is_ascii_alphanumeric() && !"+-.".contains(sign));
        words.filter_map(|word| word.parse().ok()).collect()
    });
    check(&Value::Message(message), &|number| number.abs() < ROUNDED_FROM || integers.contains(&number))
}

/// Removes the `.0` of long integers, which the parser would round to a float.
fn with_exact_integers(json: &str) -> Cow<'_, str> {
    static STRING_OR_INTEGER: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r#"("(?:[^"\\]|\\.)*")|([0-9]{16,})\.0+(?-u:\b)"#).expect("the pattern is valid"));
    let is_long = |end: usize| json[..end].bytes().rev().take_while(u8::is_ascii_digit).count() >= 16;
    if json.match_indices(".0").any(|(end, _)| is_long(end)) {
        STRING_OR_INTEGER.replace_all(json, "$1$2")
    } else {
        json.into()
    }
}

/// Encodes a row of CSV, whose members are all texts. An empty cell leaves its field unset, unless that is required.
pub(super) fn encode_row(message: &MessageDescriptor, json: &RawValue, to: &mut Vec<u8>) -> Result<(), EncodeError> {
    let mut cells: Map<_, _> = serde_json::from_str(json.get()).map_err(EncodeError::NotJson)?;
    cells.retain(|name, cell| {
        let Some(field) = message.get_field_by_json_name(name).or_else(|| message.get_field_by_name(name)) else {
            return true;
        };
        let kind = field.kind();
        // Spreadsheets write TRUE, and data frames True.
        if (kind == Kind::Bool || kind.as_message().is_some_and(|it| it.full_name() == "google.protobuf.BoolValue"))
            && let Some(Ok(is_true)) = cell.as_str().map(|text| text.to_ascii_lowercase().parse::<bool>())
        {
            *cell = is_true.into();
        }
        cell.as_str() != Some("") || field.cardinality() == Cardinality::Required
    });
    encode(message, &to_raw_value(&cells).map_err(EncodeError::NotJson)?, to)
}

/// Refuses a value without a required field of proto2, as its readers would, or with a rounded integer.
fn check(value: &Value, is_exact: &dyn Fn(i128) -> bool) -> Result<(), EncodeError> {
    let integer = value.as_i64().map(i128::from).or_else(|| value.as_u64().map(i128::from));
    if !integer.is_none_or(is_exact) {
        return Err(EncodeError::mismatch("a large integer must be in range, and have no fraction or exponent"));
    }
    match value {
        Value::List(items) => items.iter().try_for_each(|item| check(item, is_exact)),
        Value::Map(items) => items.values().try_for_each(|item| check(item, is_exact)),
        Value::Message(message) => {
            for field in message.descriptor().fields() {
                if message.has_field(&field) {
                    check(&message.get_field(&field), is_exact).map_err(|error| error.within(field.name()))?;
                } else if field.cardinality() == Cardinality::Required {
                    return Err(EncodeError::mismatch("it is required").within(field.name()));
                }
            }
            Ok(())
        }
        _ => Ok(()),
    }
}
