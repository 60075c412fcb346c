//! A compiled schema of any type.

use std::collections::BTreeMap;

use super::avro::AvroSchema;
use super::error::SchemaFault;
use super::protobuf::{self, Chosen, ProtobufSchema};
use super::value_type::ValueType;

#[derive(Debug)]
pub(super) enum Schema {
    Avro(AvroSchema),
    Protobuf(ProtobufSchema),
    /// A JSON Schema. Its values can be read without it.
    Json,
}

/// A schema as a registry has it.
pub(super) struct SchemaText {
    /// `AVRO`, `PROTOBUF` or `JSON`.
    pub(super) kind: String,
    pub(super) text: String,
    /// The texts that the schema refers to, directly or not, by the name of a type or file.
    pub(super) references: BTreeMap<String, String>,
}

impl SchemaText {
    pub(super) fn bytes(&self) -> usize {
        self.text.len() + self.references.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>()
    }

    pub(super) fn compile(mut self) -> Result<Schema, SchemaFault> {
        match self.kind.as_str() {
            "AVRO" => {
                // The name of a reference need not be that of a type, so any other one may define the type too.
                let mut load = |name: &str| {
                    Ok(self.references.remove(name).or_else(|| self.references.pop_first().map(|(_, text)| text)))
                };
                Ok(Schema::Avro(AvroSchema::compile(&self.text, None, &mut load)?))
            }
            "PROTOBUF" => {
                let mut load =
                    |name: &str| self.references.get(name).map(|text| protobuf::parse(name, text)).transpose();
                Ok(Schema::Protobuf(ProtobufSchema::compile(protobuf::parse("schema", &self.text)?, &mut load)?))
            }
            "JSON" => Ok(Schema::Json),
            _ => Err(SchemaFault::OtherType { name: self.kind }),
        }
    }
}

impl Schema {
    /// Returns the types that the values of this schema can have. They are unknown for a JSON Schema.
    pub(super) fn value_types(&self) -> Vec<ValueType> {
        match self {
            Self::Avro(schema) => vec![ValueType::Avro(schema.clone())],
            Self::Protobuf(schema) => schema.messages().into_iter().map(ValueType::Protobuf).collect(),
            Self::Json => Vec::new(),
        }
    }

    /// Looks up the Protobuf message that the user has chosen, if any.
    pub(super) fn message(&self, name: Option<&str>) -> Result<Option<Chosen>, SchemaFault> {
        match (self, name) {
            (_, None) => Ok(None),
            (Self::Protobuf(schema), Some(name)) => schema.choose(name).map(Some),
            (Self::Avro(_) | Self::Json, Some(_)) => Err(SchemaFault::NotProtobuf),
        }
    }
}
