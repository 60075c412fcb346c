//! Decodes keys and values to JSON.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use clap::ValueEnum;
use serde::de::IgnoredAny;
use tidelog_proto::filter::{Filter, ValueCondition};
use tidelog_proto::value::{schema_id, unframed};
use tokio::time::Instant;

use super::avro::{AvroSchema, Container, Header};
use super::decoded::{Decoded, Origin};
use super::error::{ContainerFault, DecodeError, RegistryError, ReviewError, SchemaError, ValueFault};
use super::file::SchemaFile;
use super::json_text::Marks;
use super::limits::VERSIONS_MAX;
use super::protobuf::{self, Chosen};
use super::registry::Registry;
use super::schema::Schema;
use super::value_type::ValueType;

/// The size of the texts of all cached schemas.
const CACHE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// What each entry of the cache counts in addition, so that small ones are limited too.
const ENTRY_BYTES: usize = 8 * 1024;

/// How long an unknown or invalid schema is not requested again. It may be imported later.
const FAULT_AGE_MAX: Duration = Duration::from_secs(10);

/// Decodes by a registry or a file. Its clones share their schemas.
#[derive(Clone, Debug)]
pub struct Decoder {
    source: Arc<Source>,
    frame: Option<Frame>,
    /// The schema of the last container file, with its text. The next one most likely has the same.
    container_schema: Arc<Mutex<Option<(String, AvroSchema)>>>,
}

/// What precedes the encoded data in a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Frame {
    /// A zero byte and a schema ID, as Confluent's serializers write them.
    Id,
    /// Nothing.
    None,
    /// The header of an Avro container file. It has the schema, so no --schema is needed.
    Container,
}

#[derive(Debug)]
enum Source {
    Registry { registry: Registry, cache: Mutex<BTreeMap<u32, Cached>> },
    File { schema: Schema, message: Option<Chosen> },
    Containers,
}

#[derive(Debug)]
struct Cached {
    schema: Result<Arc<Schema>, ValueFault>,
    bytes: usize,
    since: Instant,
}

impl Decoder {
    /// Decodes each value by the schema that its frame names. JSON without a frame passes.
    pub fn from_registry(registry: Registry) -> Self {
        Self::new(Source::Registry { registry, cache: Mutex::default() })
    }

    /// Decodes all values by one schema, with or without a frame. Blocks on the disk.
    pub fn from_file(file: SchemaFile<'_>) -> Result<Self, SchemaError> {
        let (schema, message) = file.compile()?;
        Ok(Self::new(Source::File { schema, message }))
    }

    /// Decodes only Avro container files.
    pub fn for_containers() -> Self {
        Self::new(Source::Containers)
    }

    fn new(source: Source) -> Self {
        Self { source: Arc::new(source), frame: None, container_schema: Arc::default() }
    }

    /// Says whether the values of a schema file have a frame. With `None`, each value is tried both ways.
    pub fn with_frame(self, frame: Option<Frame>) -> Self {
        Self { frame, ..self }
    }

    /// Checks whether the schema file is a list of Avro types, which is read as their union.
    pub fn lists_types(&self) -> bool {
        matches!(&*self.source, Source::File { schema: Schema::Avro(schema), .. } if schema.lists_types)
    }

    /// Checks that each condition of a filter fits the schema file, or one of its messages. Without a file, the schemas
    /// are known only once their records arrive.
    pub fn check(&self, filter: &Filter) -> Result<(), ReviewError> {
        let types = self.file_types();
        let Some(first) = types.first() else { return Ok(()) };
        let mut conditions = filter.value_conditions();
        retain_unfit(&mut conditions, &types);
        Ok(conditions.into_iter().try_for_each(|condition| first.check(condition))?)
    }

    /// Returns the conditions that certainly fit no message of the file, or no version of a subject in the registry.
    pub(super) async fn fitting_nothing<'a>(
        &self,
        mut conditions: Vec<ValueCondition<'a>>,
        subject: &str,
    ) -> Result<Vec<ValueCondition<'a>>, RegistryError> {
        match &*self.source {
            Source::Registry { registry, .. } => match fitting_no_version(conditions, registry, subject).await {
                Err(SchemaError::Registry(error)) if error.is_retriable() => Err(error),
                // The topic may name its subjects otherwise, or the login may not read them.
                unfit => Ok(unfit.unwrap_or_default()),
            },
            Source::File { .. } => {
                retain_unfit(&mut conditions, &self.file_types());
                Ok(conditions)
            }
            Source::Containers => Ok(Vec::new()),
        }
    }

    fn file_types(&self) -> Vec<ValueType> {
        match &*self.source {
            Source::File { message: Some(chosen), .. } => vec![ValueType::Protobuf(chosen.message.clone())],
            Source::File { schema, message: None } => schema.value_types(),
            Source::Registry { .. } | Source::Containers => Vec::new(),
        }
    }

    /// Decodes a key or a value. An Avro container file is decoded by its own schema. Cancel safe.
    pub async fn decode(&self, bytes: &[u8]) -> Result<Decoded, DecodeError> {
        let mut blocks = bytes;
        if matches!(self.frame, None | Some(Frame::Container))
            && let Some(header) = Header::read(&mut blocks)
        {
            return Ok(self.container(header, blocks).map_err(|fault| ValueFault::Container(Box::new(fault)))?);
        }
        let decoded = match (&*self.source, schema_id(bytes)) {
            (Source::Containers, _) => Err(ValueFault::NoContainer),
            (Source::Registry { registry, cache }, Some(id)) => {
                let schema = cached(registry, cache, id).await?;
                decode(&schema, None, bytes, Some(id)).map(|it| Decoded { origin: Origin::Registry { id }, ..it })
            }
            (Source::Registry { .. }, None) => {
                decode(&Schema::Json, None, bytes, None).map_err(|_| ValueFault::NoFrame)
            }
            (Source::File { schema, message }, id) => {
                let read = |id| decode(schema, message.as_ref(), bytes, id);
                match (self.frame, id) {
                    (Some(Frame::None), _) | (None, None) => read(None),
                    (Some(Frame::Container), _) => Err(ValueFault::NoContainer),
                    (Some(Frame::Id), None) => Err(ValueFault::NoFrame),
                    (Some(Frame::Id), Some(_)) => read(id),
                    // Avro without a frame can start with a zero too.
                    (None, Some(_)) => match (read(id), read(None)) {
                        (Ok(_), Ok(_)) => Err(ValueFault::AmbiguousFrame),
                        (framed, bare) => bare.or(framed),
                    },
                }
            }
        };
        Ok(decoded?)
    }

    fn container(&self, header: Header, blocks: &[u8]) -> Result<Decoded, ContainerFault> {
        let lock = || self.container_schema.lock().unwrap_or_else(PoisonError::into_inner);
        let known = lock().as_ref().filter(|(text, _)| *text == header.schema).map(|(_, schema)| schema.clone());
        let schema = match known {
            Some(schema) => schema,
            None => {
                let schema = header.compile()?;
                *lock() = Some((header.schema.clone(), schema.clone()));
                schema
            }
        };
        let origin = Origin::Container { checksum: crc32fast::hash(header.schema.as_bytes()) };
        let (json, marks) = Container::new(blocks, header, schema.clone()).whole()?.finish();
        Ok(Decoded { json, schema_id: None, value_type: Some(ValueType::Avro(schema)), origin, marks })
    }
}

/// Keeps the conditions that fit none of these types. Keeps none if the types are unknown.
fn retain_unfit(conditions: &mut Vec<ValueCondition<'_>>, types: &[ValueType]) {
    conditions.retain(|condition| !types.is_empty() && types.iter().all(|it| it.check(*condition).is_err()));
}

/// Tries the newest version first, because it usually has the fields that an older one lacks.
async fn fitting_no_version<'a>(
    mut conditions: Vec<ValueCondition<'a>>,
    registry: &Registry,
    subject: &str,
) -> Result<Vec<ValueCondition<'a>>, SchemaError> {
    let versions = registry.versions(subject).await?;
    if versions.is_empty() || versions.len() > VERSIONS_MAX {
        return Ok(Vec::new());
    }
    for version in versions.into_iter().rev() {
        retain_unfit(&mut conditions, &registry.version(subject, version).await?.value_types());
        if conditions.is_empty() {
            break;
        }
    }
    Ok(conditions)
}

/// Decodes a value, which has a frame if `schema_id` is set.
fn decode(
    schema: &Schema,
    message: Option<&Chosen>,
    value: &[u8],
    schema_id: Option<u32>,
) -> Result<Decoded, ValueFault> {
    let mut bytes = if schema_id.is_some() { unframed(value) } else { value };
    let ((json, marks), value_type) = match schema {
        Schema::Avro(schema) => (schema.decode(bytes)?.finish(), Some(ValueType::Avro(schema.clone()))),
        Schema::Protobuf(schema) => {
            let has_indexes = schema_id.is_some() && schema.has_indexes(bytes, message);
            let indexes = has_indexes.then(|| protobuf::read_indexes(&mut bytes)).transpose()?;
            let message = match (message, indexes) {
                (Some(chosen), indexes) => {
                    indexes.iter().try_for_each(|framed| chosen.check(framed))?;
                    chosen.message.clone()
                }
                (None, Some(indexes)) => schema.at(&indexes)?,
                (None, None) => schema.only()?,
            };
            (protobuf::decode(&message, bytes)?.finish(), Some(ValueType::Protobuf(message)))
        }
        Schema::Json => {
            let text = str::from_utf8(bytes).ok().filter(|text| serde_json::from_str::<IgnoredAny>(text).is_ok());
            // Valid JSON has line breaks only between its tokens.
            let json = text.ok_or(ValueFault::NotJson)?.replace(['\r', '\n'], "");
            ((json, Marks::new()), None)
        }
    };
    Ok(Decoded { json, schema_id, value_type, origin: Origin::File, marks })
}

/// Returns a schema from the cache, or else from the registry.
async fn cached(
    registry: &Registry,
    cache: &Mutex<BTreeMap<u32, Cached>>,
    id: u32,
) -> Result<Arc<Schema>, DecodeError> {
    let lock = || cache.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = lock().get(&id).filter(|it| it.schema.is_ok() || it.since.elapsed() < FAULT_AGE_MAX) {
        return Ok(known.schema.clone()?);
    }
    let found = registry.by_id(id).await;
    let bytes = ENTRY_BYTES + found.as_ref().map_or_else(|error| error.to_string().len(), |found| found.bytes);
    let schema = match found {
        Ok(found) => Ok(Arc::new(found.schema)),
        Err(SchemaError::Registry(error)) => return Err(error.into()),
        Err(error) => Err(ValueFault::NoSchema { cause: error.to_string() }),
    };
    let mut cache = lock();
    while cache.values().map(|it| it.bytes).sum::<usize>() + bytes > CACHE_BYTES_MAX
        && let Some((&oldest, _)) = cache.iter().min_by_key(|(_, it)| (it.schema.is_ok(), it.since))
    {
        cache.remove(&oldest);
    }
    cache.insert(id, Cached { schema: schema.clone(), bytes, since: Instant::now() });
    Ok(schema?)
}
