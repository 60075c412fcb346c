//! The flags that say where schemas come from, and what is decoded or encoded with them.

use std::cell::Cell;
use std::env;
use std::path::PathBuf;
use std::sync::Arc;

use clap::{ArgGroup, Args};
use tidelog_client::Filter;
use tidelog_records::RunError;
use tidelog_records::clock::clock;
use tidelog_records::encoders::Encoders;
use tidelog_records::selector::{OnUnreadable, SelectError, Selector, warn};
use tidelog_schemas::{Decoder, Encoder, Frame, Registry, RegistrySettings, Review, SchemaError, SchemaFile};

use super::values;

/// The heading of these flags in the help.
pub const HEADING: &str = "Avro and Protobuf";

/// The warning for an Avro file that may be meant as a collection of types.
const LISTS_TYPES: &str = "the schema file is a list of types, which Avro reads as a union, so each value starts with the \
    number of its type; if all values have one type, name it with --message";

/// The flags of commands that read records.
#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("schema_use").args(["decode", "decode_key", "filter"]).multiple(true))]
pub struct Decoding {
    /// Convert values to JSON, by --registry or --schema. Without this flag, only --filter sees them decoded, and the
    /// records keep their bytes.
    #[arg(long, help_heading = HEADING)]
    decode: bool,
    /// Convert keys to JSON, by the registry.
    #[arg(long, conflicts_with = "schema", help_heading = HEADING)]
    decode_key: bool,
    #[command(flatten)]
    source: SchemaSource,
    /// Avro type or Protobuf message of all values. Write NAME@2 if a message has the index 2 in the writer's schema,
    /// but not in this file [default: the whole Avro schema; the message at each value's index, or the only one].
    #[arg(long, value_name = "NAME", requires = "schema", conflicts_with = "registry", help_heading = HEADING)]
    message: Option<String>,
    /// What precedes each value [default: detected].
    #[arg(long, value_enum, requires = "schema_use", requires_ifs = [("id", "schema"), ("none", "schema")],
        conflicts_with = "registry", help_heading = HEADING)]
    frame: Option<Frame>,
    /// What to do with a record that cannot be decoded, or whose fields --filter cannot read. With a registry or a
    /// schema, the default is `fail`. Otherwise the command warns, and the fields count as missing.
    #[arg(long, value_enum, value_name = "ACTION", requires = "schema_use", help_heading = HEADING)]
    on_unreadable: Option<OnUnreadable>,
    /// Only warn if --filter does not fit the schema, as for a topic with several types of records.
    #[arg(long, requires = "filter", help_heading = HEADING)]
    allow_unknown_fields: bool,
}

/// How many topics a command reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicCount {
    One,
    /// Each may have another schema in the registry, so a field that one lacks is no error.
    Several,
}

/// The flags of `produce`.
#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("schema_use").args(["encode", "encode_key"]).multiple(true))]
pub struct Encoding {
    /// Convert values from JSON, by the latest schema of their subject in --registry, or by --schema.
    #[arg(long, help_heading = HEADING)]
    encode: bool,
    /// Convert keys from JSON or text, by the latest schema of the subject TOPIC-key.
    #[arg(long, conflicts_with = "schema", help_heading = HEADING)]
    encode_key: bool,
    #[command(flatten)]
    source: SchemaSource,
    /// Subject of the values in the registry [default: TOPIC-value].
    #[arg(long, value_name = "NAME", requires = "encode", conflicts_with_all = ["schema", "schema_id"],
        help_heading = HEADING)]
    subject: Option<String>,
    /// ID of the values' schema in the registry. With --schema, it is only put before each value.
    #[arg(long, value_name = "ID", requires = "encode", help_heading = HEADING)]
    schema_id: Option<u32>,
    /// Protobuf message of the values, or their type in an Avro file [default: the first message, or the whole Avro
    /// schema].
    #[arg(long, value_name = "NAME", requires = "encode", help_heading = HEADING)]
    message: Option<String>,
}

/// A registry or a file. The command defines the group `schema_use`, of the flags that need one.
#[derive(Clone, Debug, Args)]
#[group(requires = "schema_use")]
struct SchemaSource {
    /// Address of a schema registry, or several with commas [default: TIDELOG_REGISTRY].
    #[arg(long, value_name = "URL", help_heading = HEADING)]
    registry: Option<String>,
    /// File with USER:PASSWORD or a bearer token for the registry [default: TIDELOG_REGISTRY_LOGIN_FILE].
    #[arg(long, value_name = "FILE", value_parser = values::path(), help_heading = HEADING)]
    registry_login_file: Option<PathBuf>,
    /// PEM file with the authorities of the registry [default: TIDELOG_REGISTRY_CA_FILE, or the system's].
    #[arg(long, value_name = "FILE", value_parser = values::path(), help_heading = HEADING)]
    registry_ca_file: Option<PathBuf>,
    /// PEM file with a client certificate for the registry [default: TIDELOG_REGISTRY_CERT_FILE].
    #[arg(long, value_name = "FILE", value_parser = values::path(), help_heading = HEADING)]
    registry_cert_file: Option<PathBuf>,
    /// PEM file with the key of that certificate [default: TIDELOG_REGISTRY_KEY_FILE].
    #[arg(long, value_name = "FILE", value_parser = values::path(), help_heading = HEADING)]
    registry_key_file: Option<PathBuf>,
    /// Schema of all values, instead of a registry: an .avsc file, an Avro container file, a .proto file, or a
    /// descriptor set.
    #[arg(long, value_name = "FILE", value_parser = values::path(), help_heading = HEADING, conflicts_with_all =
        ["registry", "registry_login_file", "registry_ca_file", "registry_cert_file", "registry_key_file"])]
    schema: Option<PathBuf>,
    /// Folder with the imports of a .proto file, like -I of protoc, or with the .avsc files of the types that an Avro
    /// schema names. Can be repeated.
    #[arg(long, value_name = "DIR", value_parser = values::path(), requires = "schema", conflicts_with = "registry",
        help_heading = HEADING)]
    schema_path: Vec<PathBuf>,
}

impl Decoding {
    /// Reads the schema file, or checks that the registry answers.
    pub async fn selector(&self, filter: Option<&Filter>, topics: TopicCount) -> Result<Selector, RunError> {
        let is_needed = self.decode || self.decode_key || self.source.registry.is_some();
        // The variable alone changes only those filters that cannot work on encoded values.
        let is_wanted = is_needed || filter.is_some_and(Filter::reads_json) && self.source.url().is_some();
        let decoder = match self.source.file(self.message.as_deref()) {
            Some(file) => Some(Decoder::from_file(file)?.with_frame(self.frame)),
            None if self.frame == Some(Frame::Container) => Some(Decoder::for_containers()),
            None if is_wanted => {
                let registry = self.source.registry()?;
                registry.check().await.map_err(SchemaError::from)?;
                Some(Decoder::from_registry(registry))
            }
            None => None,
        };
        if let Some(decoder) = &decoder {
            if decoder.lists_types() {
                warn(format_args!("{LISTS_TYPES}"));
            }
            if let Some(filter) = filter.filter(|_| !self.allow_unknown_fields) {
                decoder.check(filter).map_err(SelectError::from)?;
            }
        }
        let only_warns = self.allow_unknown_fields || topics == TopicCount::Several;
        Ok(Selector {
            filter: filter.cloned(),
            on_unreadable: self.on_unreadable.or(decoder.is_some().then_some(OnUnreadable::Fail)),
            decoder,
            converts_values: self.decode,
            converts_keys: self.decode_key,
            unreadable_count: Cell::new(0),
            clock: clock(),
            review: Arc::new(if only_warns { Review::only_warning() } else { Review::default() }),
        })
    }
}

impl Encoding {
    /// Reads the schemas for the records of a topic.
    pub async fn encoders(&self, topic: &str) -> Result<Encoders, RunError> {
        let message = self.message.as_deref();
        let mut encoders = Encoders::default();
        if self.encode {
            let subject = self.subject.clone().unwrap_or_else(|| format!("{topic}-value"));
            encoders.value = Some(match (self.source.file(message), self.schema_id) {
                (Some(file), id) => Encoder::from_file(file, id)?,
                (None, Some(id)) => Encoder::from_id(&self.source.registry()?, id, message).await?,
                (None, None) => Encoder::from_subject(&self.source.registry()?, &subject, message).await?,
            });
        }
        if self.source.schema.is_some() && encoders.value.as_ref().is_some_and(Encoder::lists_types) {
            warn(format_args!("{LISTS_TYPES}"));
        }
        if self.encode_key {
            encoders.key = Some(Encoder::from_subject(&self.source.registry()?, &format!("{topic}-key"), None).await?);
        }
        Ok(encoders)
    }
}

impl SchemaSource {
    fn file<'a>(&'a self, message: Option<&'a str>) -> Option<SchemaFile<'a>> {
        self.schema.as_deref().map(|path| SchemaFile { path, folders: &self.schema_path, message })
    }

    fn url(&self) -> Option<String> {
        self.registry.clone().or_else(|| env::var("TIDELOG_REGISTRY").ok().filter(|url| !url.is_empty()))
    }

    fn registry(&self) -> Result<Registry, RunError> {
        let file = |flag: &Option<PathBuf>, variable| {
            flag.clone().or_else(|| env::var_os(variable).filter(|path| !path.is_empty()).map(PathBuf::from))
        };
        let settings = RegistrySettings {
            url: self.url().ok_or(RunError::NoSchemas)?,
            login_file: file(&self.registry_login_file, "TIDELOG_REGISTRY_LOGIN_FILE"),
            ca_file: file(&self.registry_ca_file, "TIDELOG_REGISTRY_CA_FILE"),
            cert_file: file(&self.registry_cert_file, "TIDELOG_REGISTRY_CERT_FILE"),
            key_file: file(&self.registry_key_file, "TIDELOG_REGISTRY_KEY_FILE"),
        };
        Ok(Registry::new(&settings)?)
    }
}
