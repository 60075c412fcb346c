//! Errors of `tidelog route`.

use tidelog_client::{AbortCause, CallError, CommitError, ConsumeError, ErrorCode, SendError, TransactionError};
use tidelog_records::selector::SelectError;

#[derive(Debug, thiserror::Error)]
pub enum RouteError {
    #[error("{0}")]
    Round(RoundError),
    #[error("the route would form a loop: {by} copies its records back into its source {topic}")]
    Loop { by: String, topic: String },
    #[error(
        "{error}; the record is in {offsets}, where the route will resume; change the target, or exclude the record \
         with --filter"
    )]
    Refused { error: RoundError, offsets: String },
    #[error("a round has failed after {took_s} s, so transactions now get {next_s} s: {error}")]
    SlowRound { error: RoundError, took_s: u64, next_s: u64 },
    #[error("the target's cluster is not available: {error}; check that it runs, or select another with {flag}")]
    NoTargetCluster { error: CallError, flag: &'static str },
    #[error(
        "the target's cluster has no topic {topic}, and the route cannot create it: {cause}; to create it, run: tidelog \
         topic create {topic} {flags}"
    )]
    NoTarget { topic: String, cause: String, flags: String },
    #[error(
        "the target's cluster has no topic {topic}; the route creates it only if a source exists, and with the \
         permission describe-configs on all sources; otherwise create it with their partitions, cleanup policy and retention"
    )]
    NoModel { topic: String },
    #[error(
        "a route into another cluster keeps partitions, so its target needs at least {count}: {cause}; to add them, run: tidelog topic \
         add-partitions {topic} {count} {cluster}"
    )]
    TooFewPartitions { topic: String, count: u32, cause: String, cluster: String },
    #[error(
        "the target {topic} would remove records that its source keeps; allow that with --allow-other-configs, or run: \
         tidelog topic alter {topic} {flags}"
    )]
    KeepsLess { topic: String, flags: String },
    #[error(
        "route {name} has copied into topic {topic} with id {topic_id}, but its target is now another topic, which \
         lacks those records; to continue without them, add --adopt-offsets once; to copy them, run: tidelog group seek \
         {name} --to start"
    )]
    OtherTarget { name: String, topic: String, topic_id: String },
    #[error(
        "route {name} has filtered decoded values, but has no schemas now; set TIDELOG_REGISTRY, or add --registry or \
         --schema; to continue without them, add --on-unreadable fail or skip"
    )]
    NoSchemas { name: String },
    #[error(
        "group {name} has offsets, but topic {topic} has no copies from it, so it may be the group of an application; \
         choose another name, or resume at these offsets by adding --adopt-offsets once"
    )]
    ForeignOffsets { name: String, topic: String },
    #[error(
        "--from-pattern matches {topic}, the dead-letter topic of queue {queue} on the target, so failed records would \
         return without end; narrow the pattern, or allow this with --from {topic}"
    )]
    DeadLetterLoop { topic: String, queue: String },
    #[error(
        "group {0} is in use by an application, or by a route with another target or filter; choose another name, or \
         stop its members and wait until they have left; to list them, run: tidelog group describe {0}"
    )]
    NameInUse(String),
    #[error("a record is too large for the target with LZ4, so the route switches to gzip")]
    NeedsGzip,
    /// The transactional producer cannot start.
    #[error("{0}")]
    Producer(String),
    #[error("another process has taken over --instance {0}; give each process its own name")]
    TakenOver(String),
    #[error("interrupted before the end; to resume, run the same command again")]
    Interrupted,
}

/// A round has failed. Its consumer must not commit again, because it has passed records that may not be stored.
#[derive(Debug, thiserror::Error)]
pub enum RoundError {
    /// The source cannot be read.
    #[error("{0}")]
    Consume(#[from] ConsumeError),
    /// A record cannot be decoded or filtered.
    #[error("{0}")]
    Select(#[from] SelectError),
    /// The transaction has failed.
    #[error("{0}")]
    Transaction(#[from] TransactionError),
    /// The other cluster has not stored a record.
    #[error("{0}")]
    Send(#[from] SendError),
    /// The offsets were not committed.
    #[error("{0}")]
    Commit(#[from] CommitError),
}

impl RoundError {
    /// Checks whether a new consumer and producer may succeed, from the committed offsets.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Consume(error) => error.is_retriable(),
            Self::Transaction(error) => error.is_retriable() || error.is_outcome_unknown() || error.is_fenced(),
            Self::Send(error) => {
                error.failed_records().map_or(error.is_retriable(), |it| it.first_error.is_retriable())
            }
            Self::Select(error) => matches!(error, SelectError::Registry(error) if error.is_retriable()),
            Self::Commit(error) => error.is_retriable(),
        }
    }

    /// Returns the code with which a broker has refused the records, the transaction or the group member.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Transaction(error) => error.broker_error()?.code,
            Self::Send(SendError::Topic { error, .. })
            | Self::Consume(ConsumeError::Group(CallError::Refused { error, .. }))
            | Self::Commit(CommitError::Refused(error)) => error.code,
            _ => None,
        }
    }

    /// Checks whether the target has refused a record for its size or content.
    pub fn is_about_record(&self) -> bool {
        let is_too_large = match self {
            Self::Transaction(TransactionError::Aborted(cause)) => {
                matches!(**cause, AbortCause::Send(SendError::RecordTooLarge { .. }))
            }
            error => matches!(error, Self::Send(SendError::RecordTooLarge { .. })),
        };
        is_too_large
            || matches!(
                self.code(),
                Some(ErrorCode::BatchTooLarge | ErrorCode::InvalidRecord | ErrorCode::InvalidTimestamp)
            )
    }
}
