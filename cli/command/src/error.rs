//! Errors of commands, with their remedies.

mod amqp;
mod backup;
mod cluster;
mod context;
mod definitions;
mod dev;
pub mod interrupted;
mod mirror;
mod queue;
mod replay;
mod route;
mod security;
#[cfg(test)]
mod tests;
mod usage;

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

use tidelog_broker::config::ConfigError;
use tidelog_client::{
    AdminError, BrokerId, CallError, ConsumeError, ConsumerConfigError, ErrorCode, OffsetCheck, ProducerConfigError,
    QueueError, TransactionError,
};
use tidelog_log::inspect::{DumpError, ExportError, VerifyError};
use tidelog_proto::batch::BatchError;
use tidelog_proto::text::Counted;
use tidelog_records::RunError;

pub use self::amqp::AmqpError;
pub use self::backup::BackupError;
pub use self::cluster::ClusterError;
pub use self::context::ContextError;
pub use self::definitions::DefinitionsError;
pub use self::dev::DevError;
pub use self::interrupted::Interrupted;
pub use self::mirror::MirrorError;
pub use self::queue::QueueCommandError;
pub use self::replay::ReplayError;
pub use self::route::{RoundError, RouteError};
pub use self::security::SecurityError;
pub use self::usage::UsageError;
use crate::views::error::{RequestError, Resume};
use crate::views::unix_time::TimeAsOffset;

/// The error that ends a command.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("{0}{hint}", hint = dump_hint(.0))]
    Dump(#[from] DumpError),
    #[error("{0}")]
    Verify(#[from] VerifyError),
    #[error("{0}{hint}", hint = export_hint(.0))]
    Export(#[from] ExportError),
    #[error("{dir}: there is no log; give a data directory, or the directory of one log, DATA_DIR/TOPIC_ID/PARTITION")]
    NoLogs { dir: PathBuf },
    #[error("{0}")]
    Demo(Box<dyn Error + Send + Sync>),
    /// The demo has no text to produce.
    #[error("there is no text to produce; name a file or a directory that has some")]
    NoText,
    #[error("{0}")]
    Run(RunError),
    #[error("{path}: {error}")]
    Io { path: PathBuf, error: io::Error },
    #[error("{0}")]
    Usage(#[from] UsageError),
    #[error("{}", config_message(.0))]
    Config(#[from] ConfigError),
    /// A broker failed, or its data directory cannot be used.
    #[error("{0}")]
    Broker(Box<dyn Error + Send + Sync>),
    /// A variable that configures logging has an invalid value.
    #[error("{variable} is {text:?}, which is not a {wanted} is valid")]
    Logging { variable: &'static str, text: String, wanted: &'static str },
    /// The first signal ended the command before its work was complete.
    #[error("{0}")]
    Incomplete(#[from] Interrupted),
    #[error("{0}")]
    Context(#[from] ContextError),
    #[error("{0}")]
    Dev(#[from] DevError),
    #[error("{0}")]
    Definitions(#[from] DefinitionsError),
    #[error("{0}")]
    Cluster(#[from] ClusterError),
    #[error("{0}")]
    Security(#[from] SecurityError),
    /// The cluster has refused the credentials, or they cannot be read.
    #[error("{}", .0.message)]
    Unauthenticated(tidelog_client::BrokerError),
    #[error("{error}{}", connect_hint(.addresses, .error))]
    Connect { addresses: String, error: CallError },
    #[error("{address} is the HTTP port of a broker; commands use its gRPC port, by default 7420")]
    HttpPort { address: String },
    /// The user did not confirm a deletion.
    #[error("{what} is not deleted; to use another cluster, add --context NAME")]
    NotConfirmed { what: String },
    #[error("nothing was claimed, because of the losses above; to give those up, add --accept {kinds}")]
    NotClaimed { kinds: String },
    #[error("{0}")]
    Request(#[from] RequestError),
    #[error(
        "broker {broker} is not a member of the cluster; start it with tidelog serve --node-id {broker} --data-dir DIR \
         --join {address}"
    )]
    NotAMember { broker: u32, address: String },
    #[error("{partition} has a leader, broker {leader}: there is nothing to recover")]
    NothingToRecover { partition: String, leader: BrokerId },
    #[error("no replica of {partition} responds; to list the offline brokers, run: tidelog cluster health")]
    NoReplicaAnswers { partition: String },
    #[error("{0}")]
    ProducerConfig(#[from] ProducerConfigError),
    #[error("{0}")]
    Transaction(#[from] TransactionError),
    #[error("{id} has an open transaction; to abort it first, run: tidelog transaction abort {id}")]
    TransactionOpen { id: String },
    #[error("the coordinator has lost the open transaction of {id}; to end it, see: tidelog transaction list")]
    TransactionOrphaned { id: String },
    #[error("{0}")]
    QueueCommand(#[from] QueueCommandError),
    #[error("{0}")]
    Backup(#[from] BackupError),
    #[error("{0}")]
    Amqp(#[from] AmqpError),
    #[error("topic {topic} has no records; to produce some, run: tidelog bench produce --topic {topic} --keep")]
    NothingToRead { topic: String },
    #[error("{} not stored; the first error: {error}", Counted(*.failed, "record was", "records were"))]
    BenchFailed { failed: u64, error: String },
    #[error("{0}")]
    ConsumerConfig(#[from] ConsumerConfigError),
    #[error("{0}")]
    Consume(#[from] ConsumeError),
    /// Records were deleted before the group read them.
    #[error("{error}; {}", Resume { group })]
    Overtaken { group: String, error: ConsumeError },
    #[error("the last commit of group {group} failed, so it may not resume where it stopped: {error}")]
    NotCommitted { group: String, error: CallError },
    #[error("{0}")]
    Batch(#[from] BatchError),
    /// A seek has no partitions to reset: the group has no committed offsets, and the user named no topics.
    #[error("group {group} has no committed offsets to reset; name its topics with --topics")]
    NothingToSeek { group: String },
    #[error("nothing was set: {path} has no offsets for existing, selected topics")]
    NoOffsets { path: PathBuf },
    #[error(
        "{path}, line {line}: {text:?} is not an offset; allowed are a table with topic, partition and offset, and the \
         output of tidelog group describe --output json"
    )]
    OffsetsFile { path: PathBuf, line: usize, text: String },
    #[error("{path}: {error}; to seek to a time, use --to @{}", .error.number)]
    TimeInOffsetsFile { path: PathBuf, error: TimeAsOffset },
    #[error("{0}")]
    Replay(#[from] ReplayError),
    #[error("{0}")]
    Route(#[from] RouteError),
    #[error("{0}")]
    Mirror(#[from] MirrorError),
}

impl CommandError {
    /// Returns the error for refused credentials, if a connection has failed for that reason.
    pub fn unauthenticated(error: &CallError) -> Option<Self> {
        let CallError::Refused { error, .. } = error else { return None };
        let codes = [ErrorCode::AuthenticationFailed, ErrorCode::ThrottlingQuotaExceeded];
        error.code.is_some_and(|code| codes.contains(&code)).then(|| Self::Unauthenticated(error.clone()))
    }

    /// Returns a function that converts an I/O error into an error that names `path`.
    pub fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::Io { path: path.to_owned(), error }
    }

    /// Wraps the error of a consumer that stopped. `group` is its consumer group, if it has one.
    pub fn consume(error: ConsumeError, group: Option<&str>) -> Self {
        match (&error, group) {
            (ConsumeError::OffsetOutOfRange { position: Some(position), range: Some(range), .. }, Some(group))
                if matches!(range.check(*position), OffsetCheck::BelowLogStart { .. }) =>
            {
                Self::Overtaken { group: group.to_owned(), error }
            }
            _ => Self::Consume(error),
        }
    }
}

impl From<AdminError> for CommandError {
    fn from(error: AdminError) -> Self {
        Self::Request(error.into())
    }
}

impl From<QueueError> for CommandError {
    fn from(error: QueueError) -> Self {
        Self::Request(error.into())
    }
}

impl From<tidelog_client::ReplayError> for CommandError {
    fn from(error: tidelog_client::ReplayError) -> Self {
        match error {
            tidelog_client::ReplayError::Lookup(error) => error.into(),
            error => Self::Run(error.into()),
        }
    }
}

impl From<RunError> for CommandError {
    fn from(error: RunError) -> Self {
        match error {
            RunError::Admin(error) => error.into(),
            RunError::Queue(error) => error.into(),
            RunError::Io(path, error) => Self::Io { path, error },
            error => Self::Run(error),
        }
    }
}

const fn dump_hint(error: &DumpError) -> &'static str {
    match error {
        DumpError::UnknownFile { .. } => "; give a .log, .index or .timeindex file of a log, or its checkpoint",
        DumpError::SegmentHeader { .. } => {
            "; if it is a segment, move it to DATA_DIR/TOPIC_ID/PARTITION under its original name to dump its frames"
        }
        DumpError::SmallFile(_) | DumpError::Io { .. } => "",
    }
}

const fn export_hint(error: &ExportError) -> &'static str {
    match error {
        ExportError::TargetExists { .. } => "; choose another name, or replace it with --force",
        ExportError::TargetInLog { .. } => "; choose a file elsewhere",
        ExportError::Damaged(_) => "; nothing was exported; to list all damage, run: tidelog log verify",
        ExportError::Log(VerifyError::NotALog { .. }) => "; give the directory of one log, DATA_DIR/TOPIC_ID/PARTITION",
        ExportError::Log(_) | ExportError::Target { .. } | ExportError::Stopped => "",
    }
}

fn connect_hint(addresses: &str, error: &CallError) -> String {
    if matches!(error, CallError::Address { .. }) {
        // `addresses` looks like `HOST:PORT (SOURCE)`, where SOURCE is the setting that selected the cluster. Keep only
        // the part in parentheses.
        return addresses.split_once(" (").map_or_else(String::new, |(_, source)| format!(" ({source}"));
    }
    if error.to_string().contains("TLS handshake") {
        return String::new();
    }
    let is_local = ["127.0.0.1", "localhost", "[::1]"].iter().any(|host| addresses.contains(host));
    let remedies = if is_local {
        "select another with --bootstrap HOST:PORT, or start a local cluster with tidelog dev up"
    } else {
        "or select another with --bootstrap HOST:PORT"
    };
    format!("; check that a broker runs at {addresses}, {remedies}")
}

fn config_message(error: &ConfigError) -> String {
    match error {
        ConfigError::UnknownKey { .. } => format!("{error}; to list all configs, run: tidelog config print-default"),
        _ => error.to_string(),
    }
}
