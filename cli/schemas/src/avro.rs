//! Avro. The library reads and writes the bytes; the conversions to and from JSON are here.

mod container;
mod conversion;
mod depth;
mod fields;
mod from_json;
mod linker;
mod to_json;

use std::error::Error as _;
use std::io;
use std::sync::{Arc, Once};

use apache_avro::error::Details;
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::ResolvedSchema;
use apache_avro::util::{max_allocation_bytes, max_decode_recursion_depth};
use apache_avro::validator::{RecordFieldNameValidator, set_record_field_name_validator};
use apache_avro::writer::datum::GenericDatumWriter;
use apache_avro::{AvroResult, Schema};
use bytes::{Buf as _, Bytes};
use serde_json::value::RawValue;
use tidelog_proto::text::Counted;

pub(super) use self::container::Header;
pub use self::container::{CONTAINER_MAGIC, Container};
use self::depth::{LEVELS_MAX, LargeStack};
pub(super) use self::linker::{Definition, definitions, without_comments};
use self::linker::{Load, invalid, link};
use super::error::{ContainerFault, EncodeError, SchemaFault, ValueFault};
use super::field_type::{Absent, FieldType};
use super::json_text::JsonText;
use super::limits::{VALUE_BYTES_MAX, VALUE_DEPTH_MAX};

/// The most digits of a decimal, which is PostgreSQL's limit too. Converting one takes quadratic time.
const DIGITS_MAX: usize = 1000;

/// The member that names the type of a record in a union of several records.
const TYPE: &str = "@type";

#[derive(Clone, Debug)]
pub struct AvroSchema {
    schema: Arc<Schema>,
    /// Whether the text is a list of definitions. It is read as a union, but its author may not have meant one.
    pub(super) lists_types: bool,
    /// `None` if the values fit the stack of any thread.
    stack: Option<&'static LargeStack>,
}

impl AvroSchema {
    /// Compiles a text, or only the type of it that has this name.
    pub(super) fn compile(text: &str, name: Option<&str>, load: Load<'_>) -> Result<Self, SchemaFault> {
        configure_library();
        let linked = link(text, name, load)?;
        let schema = Schema::parse(linked.schema).map_err(invalid)?;
        ResolvedSchema::new(&schema).map_err(invalid)?;
        let stack =
            LargeStack::for_schema(&schema).map_err(|error| SchemaFault::NoThread { cause: error.to_string() })?;
        Ok(Self { schema: Arc::new(schema), lists_types: linked.lists_types, stack })
    }

    pub(super) fn decode(&self, bytes: &[u8]) -> Result<JsonText, ValueFault> {
        let mut bytes = Bytes::copy_from_slice(bytes);
        let json = self.append(&mut bytes, JsonText::default())?;
        if !bytes.is_empty() {
            let left = Counted(bytes.len() as u64, "byte is", "bytes are");
            return Err(ValueFault::mismatch(format_args!("{left} left over")));
        }
        Ok(json)
    }

    /// Returns the types that the field at a path can have.
    pub(super) fn field_types(&self, path: &[String]) -> Result<Vec<FieldType>, Absent> {
        let resolved = ResolvedSchema::new(&self.schema).expect("the schema was resolved when it was compiled");
        fields::field_types(&self.schema, resolved.get_names(), path)
    }

    /// Checks that `target` reads the JSON of this schema's values with the same meaning.
    fn check_conversion(&self, target: &Self) -> Result<(), ContainerFault> {
        let [own, other] = [self, target]
            .map(|it| ResolvedSchema::new(&it.schema).expect("the schema was resolved when it was compiled"));
        conversion::check(
            &conversion::Resolved { root: &self.schema, names: own.get_names() },
            &conversion::Resolved { root: &target.schema, names: other.get_names() },
        )
    }

    /// With `is_row`, the members of the JSON are cells of CSV.
    pub(super) fn encode(&self, json: &RawValue, is_row: bool, to: &mut Vec<u8>) -> Result<(), EncodeError> {
        let Some(stack) = self.stack else { return self.write(json, is_row, to) };
        let schema = self.clone();
        let json = json.to_owned();
        let written = stack.run(move || {
            let mut bytes = Vec::new();
            schema.write(&json, is_row, &mut bytes).map(|()| bytes)
        })?;
        to.extend(written);
        Ok(())
    }

    /// Takes one value from the start of `bytes`, and appends its JSON.
    fn append(&self, bytes: &mut Bytes, json: JsonText) -> Result<JsonText, ValueFault> {
        let (json, taken) = match self.stack {
            None => self.read(bytes, json),
            Some(stack) => {
                let schema = self.clone();
                let bytes = bytes.clone();
                stack.run(move || schema.read(&bytes, json))
            }
        }?;
        bytes.advance(taken);
        Ok(json)
    }

    /// Returns the JSON with the first value in `bytes`, and the size of that value.
    fn read(&self, bytes: &[u8], mut json: JsonText) -> Result<(JsonText, usize), ValueFault> {
        let resolved = ResolvedSchema::new(&self.schema).map_err(fault)?;
        let reader = GenericDatumReader::builder(&self.schema).resolved_writer_schemata(resolved.clone()).build();
        let mut rest = bytes;
        let value = reader.and_then(|reader| reader.read_value(&mut rest)).map_err(fault)?;
        to_json::write(value, &self.schema, resolved.get_names(), 1, &mut json)?;
        Ok((json, bytes.len() - rest.len()))
    }

    fn write(&self, json: &RawValue, is_row: bool, to: &mut Vec<u8>) -> Result<(), EncodeError> {
        let resolved = ResolvedSchema::new(&self.schema).map_err(EncodeError::mismatch)?;
        let value = from_json::convert(json, is_row, &self.schema, resolved.get_names())?;
        // The conversion has checked the value.
        let writer = GenericDatumWriter::builder(&self.schema).resolved_schemata(resolved).validate(false).build();
        writer.and_then(|writer| writer.write_value_ref(to, &value)).map(drop).map_err(EncodeError::mismatch)
    }
}

/// Accepts names such as `user-id`, which Python's serializers write.
struct AnyFieldName;

impl RecordFieldNameValidator for AnyFieldName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

/// Sets the limits and checks that the library keeps for the whole process.
fn configure_library() {
    static CONFIGURED: Once = Once::new();
    CONFIGURED.call_once(|| {
        max_allocation_bytes(VALUE_BYTES_MAX);
        max_decode_recursion_depth(LEVELS_MAX);
        drop(set_record_field_name_validator(Box::new(AnyFieldName)));
    });
}

fn fault(error: apache_avro::Error) -> ValueFault {
    match error.details() {
        Details::DecodeRecursionLimit { .. } => ValueFault::TooDeep { depth_max: VALUE_DEPTH_MAX },
        Details::MemoryAllocation { .. } => ValueFault::TooLarge,
        details if details.source().is_some_and(<dyn std::error::Error>::is::<io::Error>) => {
            ValueFault::mismatch("it ends too early")
        }
        details => ValueFault::mismatch(details),
    }
}
