//! Why a source cannot be read.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tidelog_client::TlsError;
use tidelog_proto::security::SecretFileError;
use tidelog_raft::metadata::AddressError;

pub(crate) const OFFSET_OUT_OF_RANGE: i16 = 1;
pub(crate) const UNKNOWN_TOPIC: i16 = 3;

/// A failed request to the source. It can be cloned, because a `Source` repeats a recent failure instead of waiting
/// again.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum SourceError {
    #[error("the config mirror_sources_dir is not set; it names the directory with the file {0}.toml")]
    NoDirectory(String),
    #[error("{0:?} is no name of a source; name a file in the brokers' mirror_sources_dir, without .toml")]
    Name(String),
    #[error("{}: {cause}", path.display())]
    File { path: PathBuf, cause: Arc<FileError> },
    #[error("the source at {address} is unreachable: {reason}")]
    Unreachable { address: String, reason: String },
    #[error("the source at {address} refuses the login: {reason}")]
    Login { address: String, reason: String },
    #[error("the source at {address} sends an invalid response: {reason}")]
    Malformed { address: String, reason: String },
    #[error("the source lacks {0}; it must be Kafka 2.8 or later")]
    TooOld(&'static str),
    #[error("the source was created again or replaced: its cluster ID is {found}, not {expected}")]
    OtherCluster { expected: String, found: String },
    #[error("the topic was deleted and created again at the source; to copy the new one, delete it here")]
    OtherTopic,
    /// An error code in the response to an attempt to do something.
    #[error("cannot {action} at the source: {}", meaning(*code))]
    Refused { action: &'static str, code: i16 },
}

/// What is wrong with the file that describes a source. No variant quotes a value, because that may be a password.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Secret(#[from] SecretFileError),
    #[error("line {line} is not TOML ({message}); write lines such as: bootstrap = \"HOST:PORT\"")]
    NotToml { line: usize, message: String },
    #[error("unknown key {key:?}; the keys are {}", known.join(", "))]
    UnknownKey { key: String, known: &'static [&'static str] },
    #[error("{key} must be a text in quotes")]
    NotString { key: &'static str },
    #[error("a line is missing: bootstrap = \"HOST:PORT,HOST:PORT\"")]
    NoBootstrap,
    #[error("bootstrap: {0}")]
    Bootstrap(AddressError),
    #[error("tls must be true or false, without quotes")]
    TlsNotBoolean,
    #[error("tls_cert_file and tls_key_file need each other")]
    IncompleteCertificate,
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("set either password or password_file")]
    TwoPasswords,
    #[error("password_file: {0}")]
    PasswordFile(Box<Self>),
    #[error("mechanism must be SCRAM-SHA-512, SCRAM-SHA-256 or PLAIN")]
    UnknownMechanism,
    #[error("a login needs user, and password or password_file")]
    IncompleteLogin,
}

impl SourceError {
    /// Checks whether the source no longer has the topic that was copied.
    pub(crate) const fn is_topic_gone(&self) -> bool {
        matches!(self, Self::OtherTopic | Self::Refused { code: UNKNOWN_TOPIC, .. })
    }
}

/// Converts the error code of a response.
pub(crate) const fn check(action: &'static str, code: i16) -> Result<(), SourceError> {
    if code == 0 { Ok(()) } else { Err(SourceError::Refused { action, code }) }
}

/// Checks whether an error code says that the source's user may not use a topic, a group or the cluster.
pub(crate) const fn is_authorization_failure(code: i16) -> bool {
    matches!(code, 29..=31)
}

fn meaning(code: i16) -> String {
    let text = match code {
        OFFSET_OUT_OF_RANGE => "the offset is out of range",
        2 | 56 => "its storage has failed",
        3 | 100 => "the topic is deleted or unknown there",
        5 | 9 => "the partition has no leader",
        6 | 74 | 75 | 78 => "the partition's leader is changing",
        7 => "the request has timed out",
        14..=16 => "the coordinator is changing",
        _ if is_authorization_failure(code) => "the source's user is not authorized",
        88 => "a transaction with offsets is open",
        _ => "it refuses the request",
    };
    format!("{text} (error {code})")
}
