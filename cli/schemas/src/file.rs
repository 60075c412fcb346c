//! Reads a schema from a file, and what it refers to from the files around it.

mod catalog;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::path::{self, Component, Path, PathBuf};

use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::FileDescriptorSet;
use tidelog_proto::text::decode_file;

use self::catalog::{Catalog, short_name};
use super::avro::{AvroSchema, Header, without_comments};
use super::error::{SchemaError, SchemaFault};
use super::limits::{ALL_SCHEMA_BYTES_MAX, REFERENCES_MAX, SCHEMA_BYTES_MAX};
use super::protobuf::{self, Chosen, ProtobufSchema};
use super::schema::Schema;

/// A schema file, and what the user has said about it.
#[derive(Clone, Copy, Debug)]
pub struct SchemaFile<'a> {
    pub path: &'a Path,
    /// Further folders with the imports of Protobuf, or with the named types of Avro.
    pub folders: &'a [PathBuf],
    /// The Protobuf message or the Avro type of the values.
    pub message: Option<&'a str>,
}

impl SchemaFile<'_> {
    /// Compiles an Avro schema or container file, a `.proto` file or a descriptor set. The content decides which it is.
    /// Also returns the chosen Protobuf message. Blocks on the disk.
    pub(super) fn compile(self) -> Result<(Schema, Option<Chosen>), SchemaError> {
        if let Some(folder) = self.folders.iter().find(|folder| !folder.is_dir()) {
            return Err(unreadable("the schema path is not a folder").of(folder.display()));
        }
        let compiled = self.schema().and_then(|schema| match &schema {
            Schema::Protobuf(file) => Ok((self.message.map(|name| file.choose(name)).transpose()?, schema)),
            Schema::Avro(_) | Schema::Json => Ok((None, schema)),
        });
        let (message, schema) = compiled.map_err(|fault| advised(fault).of(self.path.display()))?;
        Ok((schema, message))
    }

    fn schema(self) -> Result<Schema, SchemaFault> {
        let path = path::absolute(self.path).map_err(unreadable)?;
        let mut files = Files::default();
        let bytes = files.read(&path)?;
        if let Ok(FileDescriptorSet { file: mut set }) = FileDescriptorSet::decode(bytes.as_slice())
            && let Some(last) = set.pop().filter(|file| file.name().ends_with(".proto"))
        {
            return ProtobufSchema::of_set(last, &set).map(Schema::Protobuf);
        }
        let text = text_of(&bytes)?;
        let is_json = without_comments(&text).trim_start().starts_with(['{', '[', '"']);
        if is_json || path.extension().is_some_and(|it| it == "avsc") {
            return self.avro(&path, &text, &files).map(Schema::Avro);
        }
        // Imports are relative to the root of the sources, which is often the file's folder or one above it.
        let mut load = |name: &str| {
            let roots = self.folders.iter().map(PathBuf::as_path).chain(path.ancestors().skip(1));
            let text = files.first(name, roots.map(|folder| folder.join(name)))?;
            text.map(|text| protobuf::parse(name, &text)).transpose()
        };
        let root = protobuf::parse(&path.file_name().unwrap_or_default().to_string_lossy(), &text)?;
        ProtobufSchema::compile(root, &mut load).map(Schema::Protobuf)
    }

    /// Compiles Avro. A type comes from the file that has its name. The other files are read only if a type is still
    /// missing, so that they cannot change a complete schema.
    fn avro(self, path: &Path, text: &str, read: &Files) -> Result<AvroSchema, SchemaFault> {
        let own_folder = path.parent().unwrap_or(path);
        let compile = |catalog: Option<&Catalog>| {
            let mut files = read.clone();
            let mut load = |name: &str| {
                let folders = [own_folder].into_iter().chain(self.folders.iter().map(PathBuf::as_path));
                let named = folders.flat_map(|it| [name, short_name(name)].map(|name| it.join(format!("{name}.avsc"))));
                match (files.first(name, named)?, catalog) {
                    (None, Some(catalog)) => files.first(name, catalog.find(name)?),
                    (text, _) => Ok(text),
                }
            };
            AvroSchema::compile(text, self.message, &mut load)
        };
        let catalog = match compile(None) {
            Err(SchemaFault::Missing { .. } | SchemaFault::UnknownMessage { .. }) => {
                Catalog::read(own_folder, self.folders)?
            }
            compiled => return compiled,
        };
        compile(Some(&catalog)).map_err(|fault| match &fault {
            SchemaFault::Missing { name } => catalog.obstacle(name).unwrap_or(fault),
            _ => fault,
        })
    }
}

/// Says how the user can supply missing types.
fn advised(fault: SchemaFault) -> SchemaFault {
    match fault {
        SchemaFault::Missing { .. } => SchemaFault::NotInFolders(Box::new(fault), ""),
        SchemaFault::MissingImports { .. } => {
            SchemaFault::NotInFolders(Box::new(fault), ", or use a descriptor set from protoc --include_imports")
        }
        fault => fault,
    }
}

/// The files that were read for one schema.
#[derive(Clone, Default)]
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

    /// Returns the bytes of a file, or the schema in its header if it is a container file.
    fn read(&mut self, path: &Path) -> Result<Vec<u8>, SchemaFault> {
        if self.paths.len() > REFERENCES_MAX {
            return Err(SchemaFault::TooManyReferences);
        }
        self.paths.insert(path.to_owned());
        let mut bytes = Vec::new();
        let file = File::open(path).map_err(unreadable)?;
        file.take(SCHEMA_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(unreadable)?;
        if let Some(header) = Header::read(&mut bytes.as_slice()) {
            bytes = header.schema.into_bytes();
        }
        self.bytes += bytes.len();
        if bytes.len() > SCHEMA_BYTES_MAX || self.bytes > ALL_SCHEMA_BYTES_MAX {
            return Err(SchemaFault::TooLarge);
        }
        Ok(bytes)
    }
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, and ends all lines with LF.
fn text_of(bytes: &[u8]) -> Result<String, SchemaFault> {
    let text = decode_file(bytes);
    let text = text.ok_or_else(|| unreadable("the file is neither text in UTF-8 or UTF-16, nor a descriptor set"))?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

fn unreadable(cause: impl ToString) -> SchemaFault {
    SchemaFault::Unreadable { cause: cause.to_string() }
}
