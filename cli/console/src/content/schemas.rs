//! The registry and the schema files that the config `console_schemas` names. Requests never name either.
//!
//! ```toml
//! [registry]
//! url = "http://registry:8081"
//!
//! [topics.orders]
//! value = { schema = "shop.proto", message = "shop.Order" }
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use tidelog_broker::config::{BrokerConfig, ConfigError};
use tidelog_client::TopicName;
use tidelog_records::input::read_to_string;
use tidelog_schemas::{Decoder, Encoder, Frame, Registry, RegistrySettings, SchemaFile};

/// The key or the value of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Side {
    Key,
    Value,
}

/// The schemas of all topics.
#[derive(Debug, Default)]
pub struct Schemas {
    pub(super) registry: Option<SharedRegistry>,
    topics: BTreeMap<String, BTreeMap<Side, Source>>,
}

/// The registry, with the decoder whose cache all pages share.
#[derive(Debug)]
pub(super) struct SharedRegistry {
    pub(super) client: Registry,
    pub(super) decoder: Decoder,
}

/// Where the schema of a topic's keys or values comes from.
#[derive(Debug)]
pub(super) enum Source {
    File { decoder: Decoder, encoder: Encoder },
    Subject { subject: String, message: Option<String> },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    registry: Option<RegistryEntry>,
    #[serde(default)]
    topics: BTreeMap<String, BTreeMap<Side, SchemaEntry>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with url")]
struct RegistryEntry {
    url: String,
    login_file: Option<PathBuf>,
    ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with schema or subject")]
struct SchemaEntry {
    schema: Option<PathBuf>,
    /// With `schema`: further folders with its imports or named types.
    #[serde(default)]
    schema_path: Vec<PathBuf>,
    /// With `schema`: the ID for the frame of written records.
    schema_id: Option<u32>,
    /// With `schema`: `id` or `none`, for stored bytes that can be read both with and without a frame.
    frame: Option<String>,
    subject: Option<String>,
    message: Option<String>,
}

impl Side {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }

    /// Returns the subject under which serializers register this side of a topic by default.
    pub(super) fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", self.name())
    }
}

impl Schemas {
    /// Reads the file of `console_schemas` and the files that it names. Does not call the registry.
    ///
    /// # Errors
    /// A file cannot be read, or is invalid.
    pub fn load(config: &BrokerConfig) -> Result<Self, ConfigError> {
        let Some(path) = config.console_schemas.as_deref() else { return Ok(Self::default()) };
        let invalid = |message| ConfigError::Syntax { file: "console_schemas".to_owned(), message };
        let text = read_to_string(path).map_err(|error| invalid(error.to_string()))?;
        let dir = path.parent().unwrap_or(path);
        Self::parse(&text, dir).map_err(|message| invalid(format!("{}: {message}", path.display())))
    }

    /// Parses the file. Its relative paths start at `dir`.
    fn parse(text: &str, dir: &Path) -> Result<Self, String> {
        let file: File = toml::from_str(text).map_err(|error| syntax_message(text, &error))?;
        let registry = file.registry.map(|entry| entry.open(dir)).transpose()?;
        let mut topics = BTreeMap::new();
        for (topic, entries) in file.topics {
            TopicName::new(topic.as_str()).map_err(|error| format!("topics.{topic}: {error}"))?;
            let mut sources = BTreeMap::new();
            for (side, entry) in entries {
                let source = entry.open(dir, registry.is_some(), side.subject(&topic));
                sources.insert(side, source.map_err(|cause| format!("topics.{topic}.{}: {cause}", side.name()))?);
            }
            topics.insert(topic, sources);
        }
        Ok(Self { registry, topics })
    }

    pub(super) fn source(&self, topic: &str, side: Side) -> Option<&Source> {
        self.topics.get(topic)?.get(&side)
    }
}

impl RegistryEntry {
    fn open(self, dir: &Path) -> Result<SharedRegistry, String> {
        let resolve = |path: Option<PathBuf>| path.map(|path| dir.join(path));
        let settings = RegistrySettings {
            url: self.url,
            login_file: resolve(self.login_file),
            ca_file: resolve(self.ca_file),
            cert_file: resolve(self.cert_file),
            key_file: resolve(self.key_file),
        };
        let client = Registry::new(&settings).map_err(|error| format!("registry: {error}"))?;
        Ok(SharedRegistry { decoder: Decoder::from_registry(client.clone()), client })
    }
}

impl SchemaEntry {
    fn open(self, dir: &Path, has_registry: bool, default_subject: String) -> Result<Source, String> {
        match self.schema {
            Some(_) if self.subject.is_some() => Err("schema and subject exclude each other".to_owned()),
            Some(path) => {
                let path = dir.join(path);
                let folders: Vec<_> = self.schema_path.iter().map(|folder| dir.join(folder)).collect();
                let file = SchemaFile { path: &path, folders: &folders, message: self.message.as_deref() };
                let frame = match self.frame.map(|name| name.to_lowercase()).as_deref() {
                    None => None,
                    Some("id") => Some(Frame::Id),
                    Some("none") => Some(Frame::None),
                    Some(_) => return Err("frame is \"id\" or \"none\"".to_owned()),
                };
                if frame.is_some_and(|frame| (frame == Frame::Id) != self.schema_id.is_some()) {
                    return Err("frame = \"id\" needs schema_id, and frame = \"none\" excludes it".to_owned());
                }
                let decoder = Decoder::from_file(file).map_err(|error| error.to_string())?;
                let encoder = Encoder::from_file(file, self.schema_id).map_err(|error| error.to_string())?;
                Ok(Source::File { decoder: decoder.with_frame(frame), encoder })
            }
            None if self.schema_id.is_some() || self.frame.is_some() || !self.schema_path.is_empty() => {
                Err("schema_path, schema_id and frame need schema".to_owned())
            }
            None if !has_registry => Err("set schema to a file, or add a section [registry]".to_owned()),
            None => Ok(Source::Subject { subject: self.subject.unwrap_or(default_subject), message: self.message }),
        }
    }
}

/// Names the line and the cause. It does not quote the line, which may hold a password.
fn syntax_message(text: &str, error: &toml::de::Error) -> String {
    let start = error.span().map_or(0, |span| span.start);
    let line = 1 + text.bytes().take(start).filter(|byte| *byte == b'\n').count();
    let cause = match error.message() {
        cause if cause.contains("://") => "write the address as url in a section [registry]",
        cause => cause,
    };
    let is_side = cause.starts_with("unknown variant");
    let tip = if is_side { "; a topic with a dot needs quotes, as in [topics.\"shop.orders\"]" } else { "" };
    format!("line {line}: {cause}{tip}")
}
