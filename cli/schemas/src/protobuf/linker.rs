//! Compiles a Protobuf schema with its imports.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, UninterpretedOption,
};
use prost_reflect::{DescriptorPool, FileDescriptor};
use protox::file::{File, FileResolver as _, GoogleFileResolver};

use super::built_in;
use crate::error::SchemaFault;
use crate::limits::{NAME_BYTES_MAX, REFERENCES_MAX, SCHEMA_DEPTH_MAX};

/// The options that can affect values. The others are removed: they need imports that a registry does not hold, and the
/// library parses their values without a bound on the depth.
const KEPT_OPTIONS: [&str; 5] = ["allow_alias", "default", "json_name", "map_entry", "packed"];

/// Returns the file that an import names.
pub(crate) type Load<'a> = &'a mut dyn FnMut(&str) -> Result<Option<FileDescriptorProto>, SchemaFault>;

/// Parses the text of a file, or its descriptor in base64, which is what Python's serializer registers.
pub(crate) fn parse(name: &str, text: &str) -> Result<FileDescriptorProto, SchemaFault> {
    match STANDARD.decode(text).ok().and_then(|bytes| FileDescriptorProto::decode(bytes.as_slice()).ok()) {
        Some(file) => Ok(FileDescriptorProto { name: Some(name.to_owned()), ..file }),
        None => File::from_source(name, text).map(Into::into).map_err(invalid),
    }
}

pub(super) struct Linker<'a> {
    load: Load<'a>,
    pool: DescriptorPool,
    /// The files whose imports are being added.
    open: Vec<String>,
    /// The imports that were not found. They count as empty, because many define only options or services.
    missing: Vec<String>,
}

impl<'a> Linker<'a> {
    pub(super) fn new(load: Load<'a>) -> Self {
        Self { load, pool: DescriptorPool::new(), open: Vec::new(), missing: Vec::new() }
    }

    /// Adds a file after its imports.
    pub(super) fn add(&mut self, mut file: FileDescriptorProto) -> Result<FileDescriptor, SchemaFault> {
        if self.open.len() == SCHEMA_DEPTH_MAX {
            return Err(SchemaFault::TooDeep);
        }
        let name = file.name().to_owned();
        if !matches!(file.syntax(), "" | "proto2" | "proto3") {
            return Err(invalid(format_args!("{name}: only proto2 and proto3 are supported, not editions")));
        }
        self.open.push(name.clone());
        file.dependency.iter().try_for_each(|import| self.import(import))?;
        self.open.pop();
        file.options = None;
        file.service.clear();
        trim_extensions(&mut file.extension);
        let scope_bytes = file.package().len();
        trim_types(&mut file.message_type, &mut file.enum_type, scope_bytes)?;
        self.pool.add_file_descriptor_proto(file).map_err(|error| match format!("{error:?}") {
            cause if cause.contains("is not defined") && !self.missing.is_empty() => {
                SchemaFault::MissingImports { cause, names: self.missing.join(", ") }
            }
            cause => SchemaFault::Protobuf { cause },
        })?;
        self.pool.get_file_by_name(&name).ok_or(SchemaFault::Missing { name })
    }

    pub(super) fn import(&mut self, name: &str) -> Result<(), SchemaFault> {
        if self.pool.get_file_by_name(name).is_some() {
            return Ok(());
        }
        if self.open.iter().any(|open| open == name) {
            return Err(invalid(format_args!("{name} imports itself")));
        }
        let file = if let Ok(file) = GoogleFileResolver::new().open_file(name) {
            file.into()
        } else if let Some(file) = (self.load)(name)? {
            file
        } else if let Some(text) = built_in::text(name) {
            parse(name, &text)?
        } else if self.missing.len() < REFERENCES_MAX {
            self.missing.push(name.to_owned());
            FileDescriptorProto { name: Some(name.to_owned()), ..FileDescriptorProto::default() }
        } else {
            return Err(SchemaFault::TooManyReferences);
        };
        self.add(file).map(drop)
    }
}

/// Removes options, and checks what the library relies on. The parsers have bounded the depth.
fn trim_types(
    messages: &mut [DescriptorProto],
    enums: &mut [EnumDescriptorProto],
    scope_bytes: usize,
) -> Result<(), SchemaFault> {
    if scope_bytes > NAME_BYTES_MAX {
        return Err(SchemaFault::LongName);
    }
    for enumeration in enums {
        enumeration.options.iter_mut().for_each(|options| options.uninterpreted_option.retain(is_kept));
        enumeration.value.iter_mut().for_each(|value| value.options = None);
    }
    for message in messages {
        if let Some(options) = &mut message.options {
            options.uninterpreted_option.retain(is_kept);
            // Confluent's registry can print a map as a message with this option.
            if let Some(option) = options.uninterpreted_option.pop_if(|it| it.name[0].name_part == "map_entry") {
                options.map_entry = Some(option.identifier_value() == "true");
            }
            options.uninterpreted_option.clear();
            if options.map_entry() && !is_map_entry(&message.field) {
                return Err(invalid(format_args!("{} is not the key and the value of a map", message.name())));
            }
        }
        message.field.iter_mut().for_each(trim_field);
        trim_extensions(&mut message.extension);
        message.oneof_decl.iter_mut().for_each(|oneof| oneof.options = None);
        message.extension_range.iter_mut().for_each(|range| range.options = None);
        let scope_bytes = scope_bytes + 1 + message.name().len();
        trim_types(&mut message.nested_type, &mut message.enum_type, scope_bytes)?;
    }
    Ok(())
}

fn is_map_entry(fields: &[FieldDescriptorProto]) -> bool {
    let [key, value] = fields else { return false };
    let is_key = key.type_name.is_none() && !matches!(key.r#type(), Type::Double | Type::Float | Type::Bytes);
    is_key && key.number() == 1 && value.number() == 2 && fields.iter().all(|field| field.label() != Label::Repeated)
}

/// Removes the definitions of options, whose types no value needs.
fn trim_extensions(extensions: &mut Vec<FieldDescriptorProto>) {
    extensions.retain(|it| !(it.extendee().contains("google.protobuf.") && it.extendee().ends_with("Options")));
    extensions.iter_mut().for_each(trim_field);
}

fn trim_field(field: &mut FieldDescriptorProto) {
    field.options.iter_mut().for_each(|options| options.uninterpreted_option.retain(is_kept));
}

fn is_kept(option: &UninterpretedOption) -> bool {
    let [name] = option.name.as_slice() else { return false };
    !name.is_extension && option.aggregate_value.is_none() && KEPT_OPTIONS.contains(&name.name_part.as_str())
}

/// The libraries give the line and the column only in the `Debug` form of their errors.
fn invalid(cause: impl std::fmt::Debug) -> SchemaFault {
    SchemaFault::Protobuf { cause: format!("{cause:?}") }
}
