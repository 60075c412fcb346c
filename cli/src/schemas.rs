//! Converts Avro and Protobuf values to JSON and back, by a schema registry or a schema file.
//!
//! Schemas and values come from other programs, and the console decodes them inside a broker. Their size and depth are
//! therefore checked before a library sees them, unless the library has such limits itself.

mod avro;
mod decoder;
mod encoder;
mod error;
mod file;
mod json_text;
mod limits;
mod protobuf;
mod registry;
mod schema;
#[cfg(test)]
mod tests;

pub(crate) use self::decoder::{Decoded, Decoder, Frame};
pub(crate) use self::encoder::Encoder;
pub(crate) use self::error::{DecodeError, EncodeError, RegistryError, SchemaError, ValueFault};
pub(crate) use self::registry::{Registry, RegistrySettings};
