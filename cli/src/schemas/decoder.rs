//! Decodes keys and values to JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use clap::ValueEnum;
use serde::de::IgnoredAny;
use tidelog_proto::value::{schema_id, unframed};
use tokio::time::Instant;

use super::error::{DecodeError, SchemaError, ValueFault};
use super::file;
use super::protobuf::{self, Chosen};
use super::registry::Registry;
use super::schema::Schema;

/// The size of the texts of all cached schemas.
const CACHE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// What each entry of the cache counts in addition, so that small ones are limited too.
const ENTRY_BYTES: usize = 8 * 1024;

/// How long an unknown or invalid schema is not requested again. It may be imported later.
const FAULT_AGE_MAX: Duration = Duration::from_secs(10);

/// Decodes by a registry or a file. Its clones share their schemas.
#[derive(Clone, Debug)]
pub(crate) struct Decoder {
    source: Arc<Source>,
    frame: Option<Frame>,
}

/// What precedes the encoded data in a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Frame {
    /// A zero byte and a schema ID, as Confluent's serializers write them.
    Id,
    /// Nothing.
    None,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Decoded {
    /// One line. The same bytes and schema always give the same text.
    pub json: String,
    pub format: Format,
    pub schema_id: Option<u32>,
}

/// How a value was encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Avro,
    Protobuf,
    Json,
}

#[derive(Debug)]
enum Source {
    Registry { registry: Registry, cache: Mutex<BTreeMap<u32, Cached>> },
    File { schema: Schema, message: Option<Chosen> },
}

#[derive(Debug)]
struct Cached {
    schema: Result<Arc<Schema>, ValueFault>,
    bytes: usize,
    since: Instant,
}

impl Decoder {
    /// Decodes each value by the schema that its frame names. JSON without a frame passes.
    pub(crate) fn from_registry(registry: Registry) -> Self {
        Self { source: Arc::new(Source::Registry { registry, cache: Mutex::default() }), frame: None }
    }

    /// Decodes all values by one schema, with or without a frame. Blocks on the disk.
    pub(crate) fn from_file(path: &Path, message: Option<&str>) -> Result<Self, SchemaError> {
        let schema = file::compile(path).map_err(|fault| fault.of(path.display()))?;
        let message = schema.message(message).map_err(|fault| fault.of(path.display()))?;
        Ok(Self { source: Arc::new(Source::File { schema, message }), frame: None })
    }

    /// Says whether the values of a schema file have a frame. With `None`, each value is tried both ways.
    pub(crate) fn with_frame(self, frame: Option<Frame>) -> Self {
        Self { frame, ..self }
    }

    /// Decodes a key or a value. Cancel safe.
    pub(crate) async fn decode(&self, bytes: &[u8]) -> Result<Decoded, DecodeError> {
        let decoded = match (&*self.source, schema_id(bytes)) {
            (Source::Registry { registry, cache }, Some(id)) => {
                let schema = cached(registry, cache, id).await?;
                decode(&schema, None, bytes, Some(id))
            }
            (Source::Registry { .. }, None) => {
                decode(&Schema::Json, None, bytes, None).map_err(|_| ValueFault::NoFrame)
            }
            (Source::File { schema, message }, id) => {
                let read = |id| decode(schema, message.as_ref(), bytes, id);
                match (self.frame, id) {
                    (Some(Frame::None), _) | (None, None) => read(None),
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
}

impl Decoded {
    /// Returns the text of a value whose schema is a string, which filters see without the quotes of JSON.
    pub(crate) fn text(&self) -> Option<String> {
        (self.format != Format::Json && self.json.starts_with('"')).then(|| serde_json::from_str(&self.json).ok())?
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Avro => "Avro",
            Self::Protobuf => "Protobuf",
            Self::Json => "JSON",
        })
    }
}

/// Decodes a value, which has a frame if `schema_id` is set.
fn decode(
    schema: &Schema,
    message: Option<&Chosen>,
    value: &[u8],
    schema_id: Option<u32>,
) -> Result<Decoded, ValueFault> {
    let mut bytes = if schema_id.is_some() { unframed(value) } else { value };
    match schema {
        Schema::Avro(schema) => Ok(Decoded { json: schema.decode(bytes)?, format: Format::Avro, schema_id }),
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
            Ok(Decoded { json: protobuf::decode(&message, bytes)?, format: Format::Protobuf, schema_id })
        }
        Schema::Json => {
            let text = str::from_utf8(bytes).ok().filter(|text| serde_json::from_str::<IgnoredAny>(text).is_ok());
            // Valid JSON has line breaks only between its tokens.
            let json = text.ok_or(ValueFault::NotJson)?.replace(['\r', '\n'], "");
            Ok(Decoded { json, format: Format::Json, schema_id })
        }
    }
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
