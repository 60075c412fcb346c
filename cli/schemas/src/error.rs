//! The errors of schemas, registries and values.

use std::io;
use std::path::PathBuf;

use reqwest::StatusCode;
use tidelog_proto::security::SecretFileError;

use super::limits::{
    ALL_SCHEMA_BYTES_MAX, BLOCK_BYTES_MAX, NAME_BYTES_MAX, REFERENCES_MAX, SCHEMA_BYTES_MAX, SCHEMA_DEPTH_MAX,
    VALUE_DEPTH_MAX,
};

/// A schema cannot be obtained.
#[derive(Debug, thiserror::Error)]
pub enum SchemaError {
    /// The message leaves out the address, which may hold a password.
    #[error("the address of the schema registry is not such as http://localhost:8081: {cause}")]
    Address { cause: String },
    #[error("{0}")]
    LoginFile(#[from] SecretFileError),
    #[error("{path}: a login is one line, with USER:PASSWORD or a token")]
    Login { path: PathBuf },
    #[error("cannot set up the connection to the schema registry: {0}")]
    Connection(io::Error),
    #[error("{0}")]
    Registry(#[from] RegistryError),
    #[error("the schema registry has no {what}")]
    NotFound { what: String },
    #[error("{origin}: {fault}")]
    Invalid { origin: String, fault: SchemaFault },
}

/// What is wrong with a schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemaFault {
    #[error("{cause}")]
    Unreadable { cause: String },
    #[error("the schema is not valid Avro: {cause}")]
    Avro { cause: String },
    #[error("the schema is not valid Protobuf: {cause}")]
    Protobuf { cause: String },
    #[error("the schema is nested too deeply: the limits are {SCHEMA_DEPTH_MAX} levels of types, and 127 of JSON")]
    TooDeep,
    #[error(
        "the schema has more than {SCHEMA_BYTES_MAX} bytes, or more than {ALL_SCHEMA_BYTES_MAX} with its references"
    )]
    TooLarge,
    #[error("cannot start the thread that a deep or recursive schema needs: {cause}")]
    NoThread { cause: String },
    #[error("the schema has too many fields for the depth at which they are nested")]
    TooManyFields,
    #[error("the schema has more than {REFERENCES_MAX} references")]
    TooManyReferences,
    #[error("the schema has a name of more than {NAME_BYTES_MAX} bytes")]
    LongName,
    #[error("the schema refers to {name:?}, which cannot be found")]
    Missing { name: String },
    #[error("{cause}; the imports that cannot be found are {names}")]
    MissingImports { cause: String, names: String },
    #[error("{0}; name the folder with the missing types by --schema-path{1}")]
    NotInFolders(Box<Self>, &'static str),
    #[error("{name} is defined differently in {first} and {second}; name the right file {name}.avsc")]
    DefinedTwice { name: String, first: PathBuf, second: PathBuf },
    #[error("{name} can mean {first} or {second}; add its namespace")]
    ShortName { name: String, first: String, second: String },
    #[error("{name}: {fault}")]
    Reference { name: String, fault: Box<Self> },
    #[error("the schema has no message {name:?}; it has {known}")]
    UnknownMessage { name: String, known: String },
    #[error("only the message of a schema file can have an index, as in Order@2 or Order.Line@2.0")]
    MessageIndex,
    #[error(
        "{name} follows a map field, so readers differ on its index; use --schema with --schema-id, and --message \
         {name}@{counted} if they count each map as a message, or else the index without the maps"
    )]
    IndexAfterMap { name: String, counted: String },
    #[error("the schema has no message")]
    NoMessage,
    #[error("the ID of a registered schema stands for all of it, so only Protobuf has messages to choose from")]
    NotProtobuf,
    #[error("the schema has the type {name}, not Avro or Protobuf")]
    OtherType { name: String },
}

/// A registry has given no usable answer. That says nothing about a value.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RegistryError {
    #[error("cannot reach the schema registry at {url}: {cause}")]
    Unreachable { url: String, cause: String },
    #[error("the schema registry at {url} answers {status}{}", advice(*.status))]
    Refused { url: String, status: StatusCode },
    #[error("{url} does not answer like a schema registry: {cause}")]
    Foreign { url: String, cause: String },
}

/// A value was not decoded.
#[derive(Clone, Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("{0}")]
    Value(#[from] ValueFault),
    #[error("{0}")]
    Registry(#[from] RegistryError),
}

/// Why a value is unreadable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueFault {
    #[error("it does not start with a schema ID")]
    NoFrame,
    #[error("it is not JSON")]
    NotJson,
    #[error("it fits the schema both with and without a schema ID at its start")]
    AmbiguousFrame,
    #[error("it does not name its message, and the schema has several: {known}")]
    AmbiguousMessage { known: String },
    #[error(
        "it holds message {framed} of its writer's schema, but {name} is message {own}; if the writer's message {framed} \
         is {name}, name it {name}@{framed}"
    )]
    OtherMessage { name: String, own: String, framed: String },
    #[error(
        "it holds {first} or {second}, because serializers count the messages after a map differently; use a schema \
         file, and name the message as NAME@{framed}"
    )]
    AmbiguousIndex { first: String, second: String, framed: String },
    #[error("{cause}")]
    NoSchema { cause: String },
    #[error("it does not fit its schema: {cause}")]
    Mismatch { cause: String },
    #[error("it is nested more than {depth_max} levels deep")]
    TooDeep { depth_max: usize },
    #[error("it is too large when it is decoded")]
    TooLarge,
    #[error("it is not an Avro container file")]
    NoContainer,
    #[error("{0}")]
    Container(Box<ContainerFault>),
}

/// Why an Avro container file is unreadable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ContainerFault {
    #[error("cannot read the Avro container file: {0}")]
    Io(String),
    #[error("the Avro container file is damaged: {0}")]
    Damaged(&'static str),
    #[error("a block of the Avro container file is damaged, or has more than {BLOCK_BYTES_MAX} bytes")]
    LargeBlock,
    #[error("the Avro container file is compressed with {name}; only deflate, snappy and zstandard are supported")]
    Codec { name: String },
    #[error("in the Avro container file, {0}")]
    Schema(SchemaFault),
    #[error(
        "{field} has the type {in_file} in the Avro container file, but {in_schema} in the schema, so its values could \
         change; export the file with the types of that schema, or encode with the file's own, by --schema FILE"
    )]
    OtherType { field: String, in_file: String, in_schema: String },
    #[error(
        "an Avro container file is not encoded as Protobuf, because its times and bytes could change; convert its values \
         to the JSON of that message first"
    )]
    Protobuf,
    #[error("a value in the Avro container file is unreadable: {0}")]
    Value(#[from] ValueFault),
}

/// Why a condition of a filter cannot hold for the values of a schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Misfit {
    #[error("there is no field {field}; {advice}")]
    NoField { field: String, advice: String },
    #[error("{field} is a time, but {cause}")]
    NotATime { field: String, cause: String },
    #[error("{field} is a number, but {operand:?} is not")]
    NotANumber { field: String, operand: String },
    #[error("{field} is never {operand:?}; its values are {symbols}")]
    NotASymbol { field: String, operand: String, symbols: String },
    #[error("{field} is an object or a list, which has no order; compare a field of it")]
    Unordered { field: String },
}

/// A filter was not accepted for the schemas of a topic.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReviewError {
    #[error("the filter does not fit the schema: {0}")]
    Misfit(#[from] Misfit),
    #[error("{0}")]
    Registry(#[from] RegistryError),
}

/// A text was not encoded.
#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    #[error("it is not JSON: {0}")]
    NotJson(serde_json::Error),
    /// `path` leads to the field, and is empty for the whole value.
    #[error("{}: {cause}", place(.path))]
    Mismatch { path: Vec<String>, cause: String },
    #[error("an object fits both {first} and {second}; name its type, as in {{\"@type\": \"{first}\", ...}}")]
    Ambiguous { first: String, second: String },
    #[error("it is nested more than {VALUE_DEPTH_MAX} levels deep")]
    TooDeep,
    #[error("it is too large, or has too many nested unions")]
    TooLarge,
}

impl SchemaFault {
    pub(super) fn of(self, origin: impl ToString) -> SchemaError {
        SchemaError::Invalid { origin: origin.to_string(), fault: self }
    }

    pub(super) fn in_reference(self, name: &str) -> Self {
        Self::Reference { name: name.to_owned(), fault: Box::new(self) }
    }
}

impl RegistryError {
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Refused { status, .. } => {
                status.is_server_error()
                    || [StatusCode::TOO_MANY_REQUESTS, StatusCode::REQUEST_TIMEOUT].contains(status)
            }
            Self::Foreign { .. } => false,
        }
    }
}

impl ValueFault {
    pub(super) fn mismatch(cause: impl ToString) -> Self {
        Self::Mismatch { cause: cause.to_string() }
    }
}

impl EncodeError {
    pub(super) fn mismatch(cause: impl ToString) -> Self {
        Self::Mismatch { path: Vec::new(), cause: cause.to_string() }
    }

    /// Notes the field or index in which the error has occurred.
    pub(super) fn within(mut self, step: impl ToString) -> Self {
        if let Self::Mismatch { path, .. } = &mut self {
            path.insert(0, step.to_string());
        }
        self
    }
}

fn place(path: &[String]) -> String {
    if path.is_empty() { "it does not fit the schema".to_owned() } else { format!("field {}", path.join(".")) }
}

fn advice(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED => "; the login is missing or wrong",
        StatusCode::FORBIDDEN => "; the login may not read this schema",
        StatusCode::NOT_FOUND => "; check the port and the path of the address",
        _ if status.is_redirection() => "; redirects are not followed, so name the final address",
        _ => "",
    }
}
