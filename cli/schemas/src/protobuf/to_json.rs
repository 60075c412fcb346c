//! Decodes a Protobuf message to JSON.
//!
//! The library's own JSON orders maps at random, drops unknown fields, and follows `Any` to any depth. It is used only
//! for the other well-known types.

use std::collections::BTreeMap;

use prost_reflect::prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::prost_types::Any;
use prost_reflect::{DynamicMessage, Kind, MapKey, MessageDescriptor, ReflectMessage as _, SerializeOptions, Value};
use serde_json::value::RawValue;

use super::fields::time_type;
use crate::error::ValueFault;
use crate::json_text::{JsonText, Mark};
use crate::limits::VALUE_DEPTH_MAX;

/// The member that holds the bytes which the schema does not explain.
pub(super) const UNKNOWN: &str = "@unknown";

/// The memory for one decoded value. Four bytes on the wire can become a message.
const MEMORY_BYTES_MAX: usize = 128 * 1024 * 1024;

/// About what the library needs for a message, and for any other value.
const MESSAGE_BYTES: usize = 1024;
const FIELD_BYTES: usize = 64;

/// The files whose messages have a JSON form of their own.
const WELL_KNOWN_FILES: [&str; 7] = [
    "any.proto",
    "duration.proto",
    "empty.proto",
    "field_mask.proto",
    "struct.proto",
    "timestamp.proto",
    "wrappers.proto",
];

pub(crate) fn decode(descriptor: &MessageDescriptor, bytes: &[u8]) -> Result<JsonText, ValueFault> {
    let mut conversion = Conversion::default();
    let message = conversion.read(descriptor, bytes, 1)?;
    if message.unknown_fields().next().is_some() && message.fields().next().is_none() {
        return Err(ValueFault::mismatch(format_args!("it has only fields that {} lacks", descriptor.full_name())));
    }
    conversion.message(&message, 1)?;
    Ok(conversion.json)
}

#[derive(Default)]
struct Conversion {
    json: JsonText,
    memory_bytes: usize,
}

impl Conversion {
    fn read(
        &mut self,
        descriptor: &MessageDescriptor,
        bytes: &[u8],
        depth: usize,
    ) -> Result<DynamicMessage, ValueFault> {
        self.weigh(Some(descriptor), &mut &*bytes, depth)?;
        DynamicMessage::decode(descriptor.clone(), bytes).map_err(ValueFault::mismatch)
    }

    /// Checks the depth of a message or a group, and the memory that decoding it would take.
    fn weigh(
        &mut self,
        descriptor: Option<&MessageDescriptor>,
        bytes: &mut &[u8],
        depth: usize,
    ) -> Result<(), ValueFault> {
        if depth > VALUE_DEPTH_MAX {
            return Err(ValueFault::TooDeep { depth_max: VALUE_DEPTH_MAX });
        }
        self.memory_bytes += MESSAGE_BYTES;
        while !bytes.is_empty() && self.memory_bytes <= MEMORY_BYTES_MAX {
            self.memory_bytes += FIELD_BYTES;
            let (number, wire_type) = decode_key(bytes).map_err(ValueFault::mismatch)?;
            let kind = descriptor.and_then(|it| {
                it.get_field(number).map(|field| field.kind()).or_else(|| Some(it.get_extension(number)?.kind()))
            });
            match wire_type {
                WireType::Varint => drop(decode_varint(bytes).map_err(ValueFault::mismatch)?),
                WireType::ThirtyTwoBit => drop(take(bytes, 4)?),
                WireType::SixtyFourBit => drop(take(bytes, 8)?),
                WireType::StartGroup => self.weigh(kind.as_ref().and_then(Kind::as_message), bytes, depth + 1)?,
                WireType::EndGroup => break,
                WireType::LengthDelimited => {
                    let length = decode_varint(bytes).map_err(ValueFault::mismatch)?;
                    let mut content = take(bytes, length)?;
                    match kind {
                        Some(Kind::Message(inner)) => self.weigh(Some(&inner), &mut content, depth + 1)?,
                        // The content of `Any` is copied three times.
                        Some(Kind::String | Kind::Bytes) | None => self.memory_bytes += 3 * content.len(),
                        Some(_) => self.memory_bytes += FIELD_BYTES * content.len(),
                    }
                }
            }
        }
        if self.memory_bytes > MEMORY_BYTES_MAX { Err(ValueFault::TooLarge) } else { Ok(()) }
    }

    fn message(&mut self, message: &DynamicMessage, depth: usize) -> Result<(), ValueFault> {
        let descriptor = message.descriptor();
        if descriptor.full_name() == "google.protobuf.Any" {
            return self.any(message, depth);
        }
        // The library would write NaN as null.
        if matches!(descriptor.full_name(), "google.protobuf.DoubleValue" | "google.protobuf.FloatValue")
            && let Some(field) = descriptor.get_field(1)
        {
            return self.value(&message.get_field(&field), &field.kind(), depth);
        }
        if is_well_known(&descriptor) {
            let options = SerializeOptions::new().stringify_64_bit_integers(false);
            let mut text = serde_json::Serializer::new(Vec::new());
            // A value without a standard form, such as a time beyond the year 9999, appears with its fields.
            if message.serialize_with_options(&mut text, &options).is_ok() {
                let text = text.into_inner();
                if let Some(time) = time_type(&descriptor) {
                    self.json.mark(Mark::Time(time));
                }
                return self.json.value(serde_json::from_slice::<&RawValue>(&text).map_err(ValueFault::mismatch)?);
            }
        }
        self.json.mark(Mark::Message(descriptor));
        self.json.sign(b'{')?;
        self.fields(message, depth)?;
        self.json.sign(b'}')
    }

    fn any(&mut self, message: &DynamicMessage, depth: usize) -> Result<(), ValueFault> {
        let any: Any = message.transcode_to().map_err(ValueFault::mismatch)?;
        let name = any.type_url.rsplit('/').next().unwrap_or_default();
        let descriptor = message.descriptor().parent_pool().get_message_by_name(name);
        if let Some(descriptor) = &descriptor {
            self.json.mark(Mark::Message(descriptor.clone()));
        }
        self.json.sign(b'{')?;
        self.json.member("@type")?;
        self.json.value(&any.type_url)?;
        if let Some(descriptor) = descriptor {
            let content = self.read(&descriptor, &any.value, depth + 1)?;
            if is_well_known(&descriptor) {
                self.json.member("value")?;
                self.message(&content, depth + 1)?;
            } else {
                self.fields(&content, depth + 1)?;
            }
        } else {
            self.json.member(UNKNOWN)?;
            self.json.bytes(&any.value)?;
        }
        self.json.sign(b'}')
    }

    fn fields(&mut self, message: &DynamicMessage, depth: usize) -> Result<(), ValueFault> {
        for field in
            message.descriptor().fields().filter(|field| !field.supports_presence() || message.has_field(field))
        {
            self.json.member(field.name())?;
            self.value(&message.get_field(&field), &field.kind(), depth)?;
        }
        for (extension, value) in message.extensions() {
            self.json.member(extension.json_name())?;
            self.value(value, &extension.kind(), depth)?;
        }
        let mut unknown = Vec::new();
        message.unknown_fields().for_each(|field| field.encode(&mut unknown));
        if !unknown.is_empty() {
            self.json.member(UNKNOWN)?;
            self.json.bytes(&unknown)?;
        }
        Ok(())
    }

    fn value(&mut self, value: &Value, kind: &Kind, depth: usize) -> Result<(), ValueFault> {
        match value {
            Value::Bool(value) => self.json.value(value),
            Value::I32(number) => self.json.value(number),
            Value::I64(number) => self.json.value(number),
            Value::U32(number) => self.json.value(number),
            Value::U64(number) => self.json.value(number),
            Value::F32(number) => self.json.float(*number),
            Value::F64(number) => self.json.float(*number),
            Value::String(text) => self.json.value(text),
            Value::Bytes(bytes) => self.json.bytes(bytes),
            Value::EnumNumber(number) => match kind.as_enum().and_then(|it| it.get_value(*number)) {
                Some(known) => self.json.value(known.name()),
                None => self.json.value(number),
            },
            Value::Message(message) => self.message(message, depth + 1),
            Value::List(items) => {
                self.json.sign(b'[')?;
                for item in items {
                    self.json.item();
                    self.value(item, kind, depth)?;
                }
                self.json.sign(b']')
            }
            Value::Map(items) => {
                let kind = kind.as_message().expect("a map consists of messages").map_entry_value_field().kind();
                self.json.sign(b'{')?;
                for (key, item) in BTreeMap::from_iter(items) {
                    self.json.member(&key_text(key))?;
                    self.value(item, &kind, depth)?;
                }
                self.json.sign(b'}')
            }
        }
    }
}

fn take<'a>(bytes: &mut &'a [u8], length: u64) -> Result<&'a [u8], ValueFault> {
    let taken = usize::try_from(length).ok().and_then(|length| bytes.split_off(..length));
    taken.ok_or_else(|| ValueFault::mismatch("it ends too early"))
}

fn is_well_known(descriptor: &MessageDescriptor) -> bool {
    descriptor
        .parent_file()
        .name()
        .strip_prefix("google/protobuf/")
        .is_some_and(|name| WELL_KNOWN_FILES.contains(&name))
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key.clone(),
    }
}
