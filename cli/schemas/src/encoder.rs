//! Encodes JSON by one schema.

use std::io::BufRead;

use prost_reflect::MessageDescriptor;
use serde_json::value::RawValue;
use tidelog_proto::text::without_bom;

use super::avro::{AvroSchema, Container};
use super::error::{ContainerFault, EncodeError, SchemaError, SchemaFault};
use super::file::SchemaFile;
use super::limits::VALUE_BYTES_MAX;
use super::protobuf::{self, Chosen};
use super::registry::Registry;
use super::schema::Schema;

/// Encodes the JSON that a decoder writes. For Protobuf, it takes the first message unless one is named.
#[derive(Clone, Debug)]
pub struct Encoder {
    target: Target,
    /// What precedes each value; empty without a schema ID.
    frame: Vec<u8>,
}

#[derive(Clone, Debug)]
enum Target {
    Avro(AvroSchema),
    Protobuf(MessageDescriptor),
}

impl Encoder {
    /// Encodes by a file. Values get a frame only with `schema_id`. Blocks on the disk.
    pub fn from_file(file: SchemaFile<'_>, schema_id: Option<u32>) -> Result<Self, SchemaError> {
        let (schema, message) = file.compile()?;
        Self::new(schema, message, schema_id).map_err(|fault| fault.of(file.path.display()))
    }

    /// Checks whether the schema is a list of Avro types, which is written as their union.
    pub const fn lists_types(&self) -> bool {
        matches!(&self.target, Target::Avro(schema) if schema.lists_types)
    }

    /// Checks that the values of a container keep their meaning.
    pub fn check_container(&self, container: &Container<impl BufRead>) -> Result<(), ContainerFault> {
        match &self.target {
            Target::Avro(schema) => container.check_conversion(schema),
            Target::Protobuf(_) => Err(ContainerFault::Protobuf),
        }
    }

    /// Encodes by the version of a subject that is the latest now.
    pub async fn from_subject(registry: &Registry, subject: &str, message: Option<&str>) -> Result<Self, SchemaError> {
        let found = registry.latest(subject).await?;
        Self::registered(found.schema, message, found.id).map_err(|fault| fault.of(format_args!("subject {subject}")))
    }

    pub async fn from_id(registry: &Registry, id: u32, message: Option<&str>) -> Result<Self, SchemaError> {
        let found = registry.by_id(id).await?;
        Self::registered(found.schema, message, id).map_err(|fault| fault.of(format_args!("schema {id}")))
    }

    pub fn encode(&self, json: &[u8]) -> Result<Vec<u8>, EncodeError> {
        self.write(json, false)
    }

    /// Encodes a key as JSON, or else as a text, because users write such keys without quotes.
    pub fn encode_key(&self, key: &[u8]) -> Result<Vec<u8>, EncodeError> {
        let as_text = || self.encode(&serde_json::to_vec(str::from_utf8(key).ok()?).ok()?).ok();
        self.encode(key).or_else(|error| as_text().ok_or(error))
    }

    /// Encodes the object for a row of CSV, in which an empty cell has no value.
    pub fn encode_row(&self, json: &[u8]) -> Result<Vec<u8>, EncodeError> {
        self.write(json, true)
    }

    fn write(&self, json: &[u8], is_row: bool) -> Result<Vec<u8>, EncodeError> {
        if json.len() > VALUE_BYTES_MAX {
            return Err(EncodeError::TooLarge);
        }
        let json = without_bom(json);
        let json: &RawValue = serde_json::from_slice(json).map_err(EncodeError::NotJson)?;
        let mut bytes = self.frame.clone();
        match &self.target {
            Target::Avro(schema) => schema.encode(json, is_row, &mut bytes)?,
            Target::Protobuf(message) if is_row => protobuf::encode_row(message, json, &mut bytes)?,
            Target::Protobuf(message) => protobuf::encode(message, json, &mut bytes)?,
        }
        Ok(bytes)
    }

    /// Checks whether this encoder writes the schema ID and the message of a stored value.
    pub fn writes_frame_of(&self, stored: &[u8], schema_id: Option<u32>) -> bool {
        self.frame.is_empty() == schema_id.is_none() && stored.starts_with(&self.frame)
    }

    /// Encodes by the schema of a registry, in which readers look the index of the message up.
    fn registered(schema: Schema, message: Option<&str>, id: u32) -> Result<Self, SchemaFault> {
        if message.is_some_and(|name| name.contains('@')) {
            return Err(SchemaFault::MessageIndex);
        }
        let message = schema.message(message)?;
        Self::new(schema, message, Some(id))
    }

    fn new(schema: Schema, message: Option<Chosen>, schema_id: Option<u32>) -> Result<Self, SchemaFault> {
        let mut frame = Vec::new();
        if let Some(id) = schema_id {
            frame.push(0);
            frame.extend(id.to_be_bytes());
        }
        let target = match schema {
            Schema::Avro(schema) => Target::Avro(schema),
            Schema::Protobuf(schema) => {
                let first = || Some(Chosen { message: schema.at(&[0]).ok()?, indexes: None });
                let chosen = message.or_else(first).ok_or(SchemaFault::NoMessage)?;
                if schema_id.is_some() {
                    schema.write_indexes(&chosen, &mut frame)?;
                }
                Target::Protobuf(chosen.message)
            }
            Schema::Json => return Err(SchemaFault::OtherType { name: "JSON".to_owned() }),
        };
        Ok(Self { target, frame })
    }
}
