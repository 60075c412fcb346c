//! Converts Avro and Protobuf values to JSON and back, by a schema registry or a schema file.
//!
//! Schemas and values come from other programs, and the console decodes them inside a broker. Their size and depth are
//! therefore checked before a library sees them, unless the library has such limits itself.

#![forbid(unsafe_code)]
#![allow(missing_docs, clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "an internal crate")]

mod avro;
mod decoded;
mod decoder;
mod encoder;
mod error;
mod field_type;
mod file;
mod json_text;
mod limits;
mod protobuf;
mod registry;
mod review;
mod schema;
#[cfg(test)]
mod tests;
mod time;
mod value_type;

pub use self::avro::{CONTAINER_MAGIC, Container};
pub use self::decoded::{Decoded, Format};
pub use self::decoder::{Decoder, Frame};
pub use self::encoder::Encoder;
pub use self::error::{ContainerFault, DecodeError, EncodeError, RegistryError, ReviewError, SchemaError, ValueFault};
pub use self::file::SchemaFile;
pub use self::registry::{Registry, RegistrySettings};
pub use self::review::Review;
