//! Protobuf: the messages of a schema, and how a frame names one.

mod built_in;
mod linker;
mod to_json;

use prost_reflect::prost::Message as _;
use prost_reflect::prost::encoding::{decode_varint, encode_varint};
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{Cardinality, DynamicMessage, FileDescriptor, MessageDescriptor, ReflectMessage as _, Value};
use serde_json::value::RawValue;

pub(super) use self::linker::parse;
use self::linker::{Linker, Load};
pub(super) use self::to_json::decode;
use super::error::{EncodeError, SchemaFault, ValueFault};
use super::limits::SCHEMA_DEPTH_MAX;

/// How many messages an error lists.
const LISTED_MAX: usize = 10;

#[derive(Debug)]
pub(super) struct ProtobufSchema {
    file: FileDescriptor,
}

impl ProtobufSchema {
    pub(super) fn compile(root: FileDescriptorProto, load: Load<'_>) -> Result<Self, SchemaFault> {
        Self::new(Linker::new(load).add(root)?)
    }

    /// Compiles a descriptor set. Frames refer to its last file.
    pub(super) fn of_set(last: FileDescriptorProto, others: &[FileDescriptorProto]) -> Result<Self, SchemaFault> {
        let mut load = |name: &str| Ok(others.iter().find(|file| file.name() == name).cloned());
        let mut linker = Linker::new(&mut load);
        others.iter().try_for_each(|file| linker.import(file.name()))?;
        Self::new(linker.add(last)?)
    }

    fn new(file: FileDescriptor) -> Result<Self, SchemaFault> {
        if file.parent_pool().all_messages().len() == 0 { Err(SchemaFault::NoMessage) } else { Ok(Self { file }) }
    }

    /// Looks a message up by its full name, or by its name within the package.
    pub(super) fn named(&self, name: &str) -> Result<MessageDescriptor, SchemaFault> {
        let pool = self.file.parent_pool();
        let in_package = pool.get_message_by_name(&format!("{}.{name}", self.file.package_name()));
        in_package.or_else(|| pool.get_message_by_name(name)).ok_or_else(|| self.unknown(name))
    }

    /// Returns the message at the indexes of a frame.
    pub(super) fn at(&self, indexes: &[usize]) -> Result<MessageDescriptor, ValueFault> {
        let found = indexes.split_first().and_then(|(first, nested)| {
            let outer = self.file.messages().nth(*first)?;
            nested.iter().try_fold(outer, |outer, index| outer.child_messages().nth(*index))
        });
        let found = found.filter(|message| !message.is_map_entry());
        found.ok_or_else(|| ValueFault::mismatch(format_args!("there is no message at the indexes {indexes:?}")))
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
    pub(super) fn write_indexes(&self, message: &MessageDescriptor, to: &mut Vec<u8>) -> Result<(), SchemaFault> {
        if message.parent_file() != self.file {
            return Err(self.unknown(message.full_name()));
        }
        // The path alternates between the number of a descriptor's field, and an index.
        let mut indexes: Vec<u64> =
            message.path().iter().skip(1).step_by(2).map(|it| it.unsigned_abs().into()).collect();
        if indexes == [0] {
            indexes.clear();
        }
        encode_varint(2 * indexes.len() as u64, to);
        for index in indexes {
            encode_varint(2 * index, to);
        }
        Ok(())
    }

    fn unknown(&self, name: &str) -> SchemaFault {
        SchemaFault::UnknownMessage { name: name.to_owned(), known: self.known() }
    }

    fn known(&self) -> String {
        self.file.messages().take(LISTED_MAX).map(|it| it.full_name().to_owned()).collect::<Vec<_>>().join(", ")
    }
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
    let mut reader = serde_json::Deserializer::from_str(json.get());
    let message = DynamicMessage::deserialize(message.clone(), &mut reader).map_err(EncodeError::mismatch)?;
    message.encode(to).map_err(EncodeError::mismatch)?;
    check_required(&Value::Message(message))
}

/// Refuses a value without a required field of proto2, as its readers would.
fn check_required(value: &Value) -> Result<(), EncodeError> {
    match value {
        Value::List(items) => items.iter().try_for_each(check_required),
        Value::Map(items) => items.values().try_for_each(check_required),
        Value::Message(message) => {
            for field in message.descriptor().fields() {
                if message.has_field(&field) {
                    check_required(&message.get_field(&field)).map_err(|error| error.within(field.name()))?;
                } else if field.cardinality() == Cardinality::Required {
                    return Err(EncodeError::mismatch("it is required").within(field.name()));
                }
            }
            Ok(())
        }
        _ => Ok(()),
    }
}
