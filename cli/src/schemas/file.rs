//! Reads a schema from a file, and what it refers to from the files around it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::path::{self, Component, Path, PathBuf};

use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::FileDescriptorSet;

use super::avro::AvroSchema;
use super::error::SchemaFault;
use super::limits::{ALL_SCHEMA_BYTES_MAX, REFERENCES_MAX, SCHEMA_BYTES_MAX};
use super::protobuf::{self, ProtobufSchema};
use super::schema::Schema;

/// Compiles an Avro schema, a `.proto` file or a descriptor set. The content decides which it is.
pub(super) fn compile(path: &Path) -> Result<Schema, SchemaFault> {
    let path = path::absolute(path).map_err(unreadable)?;
    let mut files = Files::default();
    let bytes = files.read(&path)?;
    if let Ok(FileDescriptorSet { file: mut set }) = FileDescriptorSet::decode(bytes.as_slice())
        && let Some(last) = set.pop().filter(|file| file.name().ends_with(".proto"))
    {
        return ProtobufSchema::of_set(last, &set).map(Schema::Protobuf);
    }
    let text = text_of(&bytes)?;
    if text.trim_start().starts_with(['{', '[', '"']) || path.extension().is_some_and(|it| it == "avsc") {
        let mut load = |name: &str| {
            let short = name.rsplit('.').next().unwrap_or(name);
            files.first(name, [name, short].map(|name| path.with_file_name(format!("{name}.avsc"))))
        };
        return Ok(Schema::Avro(Box::new(AvroSchema::compile(&text, &mut load)?)));
    }
    // Imports are relative to the root of the sources, which is the file's folder or one above it.
    let mut load = |name: &str| {
        let text = files.first(name, path.ancestors().skip(1).map(|folder| folder.join(name)))?;
        text.map(|text| protobuf::parse(name, &text)).transpose()
    };
    let root = protobuf::parse(&path.file_name().unwrap_or_default().to_string_lossy(), &text)?;
    ProtobufSchema::compile(root, &mut load).map(Schema::Protobuf)
}

/// The files that were read for one schema.
#[derive(Default)]
struct Files {
    paths: BTreeSet<PathBuf>,
    bytes: usize,
}

impl Files {
    /// Returns the text of the first candidate for a reference that exists, and was not read before.
    fn first(
        &mut self,
        name: &str,
        candidates: impl IntoIterator<Item = PathBuf>,
    ) -> Result<Option<String>, SchemaFault> {
        if !Path::new(name).components().all(|part| matches!(part, Component::Normal(_))) {
            return Ok(None);
        }
        let found = candidates.into_iter().find(|path| path.is_file() && !self.paths.contains(path));
        let text = found.map(|path| text_of(&self.read(&path)?));
        text.transpose().map_err(|fault| fault.in_reference(name))
    }

    fn read(&mut self, path: &Path) -> Result<Vec<u8>, SchemaFault> {
        if self.paths.len() > REFERENCES_MAX {
            return Err(SchemaFault::TooManyReferences);
        }
        self.paths.insert(path.to_owned());
        let mut bytes = Vec::new();
        let file = File::open(path).map_err(unreadable)?;
        self.bytes += file.take(SCHEMA_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(unreadable)?;
        if bytes.len() > SCHEMA_BYTES_MAX || self.bytes > ALL_SCHEMA_BYTES_MAX {
            return Err(SchemaFault::TooLarge);
        }
        Ok(bytes)
    }
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, and ends all lines with LF.
fn text_of(bytes: &[u8]) -> Result<String, SchemaFault> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        char::decode_utf16(bytes.as_chunks().0.iter().copied().map(unit)).collect::<Result<String, _>>().ok()
    };
    let text = match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8(bytes.to_vec()).ok(),
    };
    let text = text.filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| unreadable("the file is neither text in UTF-8 or UTF-16, nor a descriptor set"))?;
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}

fn unreadable(cause: impl ToString) -> SchemaFault {
    SchemaFault::Unreadable { cause: cause.to_string() }
}
