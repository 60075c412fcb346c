//! The errors of the runtime and of the loops over records.

use std::io;
use std::path::{Path, PathBuf};

use tidelog_client::{AdminError, ConsumeError, ConsumerConfigError, QueueError, ReplayError, SendError, TopicName};
use tidelog_proto::batch::BatchError;
use tidelog_schemas::SchemaError;

use super::deliveries::DeliveryCounts;
use super::selector::SelectError;

/// The error that ends a running command.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The operating system refused to start a thread or to install a signal handler.
    #[error("cannot start threads or handle signals: {0}; check ulimit -u")]
    Runtime(io::Error),
    /// The second signal ended the command without a clean shutdown.
    #[error("ended at once by a second signal")]
    Interrupted,
    /// The command's thread panicked. The panic message is on the standard error.
    #[error("the command failed because of a bug; please report the message above")]
    Broken,
    /// The standard output cannot be written.
    #[error("cannot write to the standard output: {0}; check the disk, or the program that reads the output")]
    Output(io::Error),
    /// A file cannot be read or written.
    #[error("{0}: {1}")]
    Io(PathBuf, io::Error),
    /// Offsets cannot be looked up.
    #[error("{0}")]
    Admin(#[from] AdminError),
    /// A consumer cannot be built.
    #[error("{0}")]
    ConsumerConfig(#[from] ConsumerConfigError),
    /// A consumer has stopped.
    #[error("{0}")]
    Consume(#[from] ConsumeError),
    /// A replay cannot start or continue.
    #[error("{0}")]
    Replay(#[from] ReplayError),
    /// A consumed batch cannot be decoded.
    #[error("{0}")]
    Batch(#[from] BatchError),
    /// The flags ask for a conversion, but name no schemas.
    #[error(
        "decoding and encoding need --registry URL, TIDELOG_REGISTRY, or --schema FILE; to decode Avro container \
         files, add --frame container"
    )]
    NoSchemas,
    /// A schema cannot be obtained.
    #[error("{0}")]
    Schema(#[from] SchemaError),
    /// A record cannot be decoded or filtered.
    #[error("{0}")]
    Select(#[from] SelectError),
    /// A group cannot reach the end of this topic any more.
    #[error("topic {0} was deleted before the group reached its end")]
    DeletedBeforeEnd(TopicName),
    /// A queue consumer has stopped.
    #[error("{0}")]
    Queue(#[from] QueueError),
    /// No record has arrived for `--idle-timeout`, but a partition of the queue does not answer.
    #[error(
        "no record has arrived, but the queue may have some: not all of its partitions answer; to find missing \
         brokers, run: tidelog cluster health"
    )]
    QueueUnavailable,
    /// No record has arrived for `--idle-timeout`, because the queue cannot read its backlog.
    #[error("no record has arrived, but the queue has some that it cannot read: {0}; see: tidelog cluster health")]
    QueueUnreadable(String),
    /// A producer has refused a record.
    #[error("{0}")]
    Send(#[from] SendError),
    /// `tidelog produce` stopped early. The message names the first record that was not stored, the cause, and the
    /// option for resuming at that record.
    #[error("{0}")]
    Produce(String),
    /// The commit of an atomic input got no answer.
    #[error("{0}; all records are stored or none")]
    CommitUnknown(String),
    /// The target topic of a resumed replay has lost records.
    #[error("topic {0} has fewer records than the stored state says; delete it and the file of --state to start over")]
    TopicCut(String),
    /// A replayed record was not stored, for this reason.
    #[error("{0}; {1}")]
    NotReplayed(String, DeliveryCounts),
    /// A backup file is damaged at this byte, for this reason.
    #[error("{0}: damaged at byte {1}: {2}")]
    Damaged(PathBuf, u64, String),
    /// A restored record was not stored, for this reason.
    #[error("not all records were stored: {0}")]
    NotRestored(String),
}

impl RunError {
    /// Returns a function that converts an I/O error into an error that names `path`.
    pub fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::Io(path.to_owned(), error)
    }
}
