//! Errors for command lines that clap accepts but that are still invalid.

use crate::views::offsets::OffsetsError;

/// Flags that exclude each other, or a value that is out of bounds.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UsageError {
    #[error("--format and --output json exclude each other; leave one out")]
    FormatAndJson,
    #[error("--partition needs --partitioner manual, or no --partitioner at all")]
    PartitionWithoutManual,
    #[error("--partitioner manual needs --partition N, or a %p in the format")]
    ManualWithoutPartition,
    #[error("--format and --csv are for files and standard input, not for --value")]
    FormatAndValues,
    #[error("--csv and --format json exclude each other; leave one out")]
    CsvAndJson,
    #[error("--atomic needs --acks all, which is the default; leave out --acks")]
    AtomicWithoutAcks,
    #[error("topic {topic} cannot be replayed into itself; choose another topic")]
    SameTopic { topic: String },
    #[error("topic {topic} is also a source of the route, which would copy its own records; choose another topic")]
    RouteLoop { topic: String },
    #[error("contexts need a directory: set HOME or XDG_CONFIG_HOME")]
    NoConfigDir,
    #[error("--state needs --into file:F or --into topic:T")]
    StateWithStdout,
    #[error("this deletes all data of the cluster in {data_dir}; confirm it with --yes")]
    PurgeUnconfirmed { data_dir: String },
    #[error("{text:?} is not a partition; write TOPIC/N, such as orders/0")]
    Partition { text: String },
    /// `--group` was combined with a numeric offset or a bounded range in `--offsets`. Groups support neither.
    #[error(
        "with --group, --offsets sets where a new group starts: start, end or @TIME; to reset an existing group, \
         run: tidelog group seek"
    )]
    GroupStart,
    #[error("{argument} names partitions, so leave out {flag}")]
    PartitionsNamed { argument: String, flag: &'static str },
    #[error("--from and --to: {0}")]
    Range(OffsetsError),
    #[error("--to is before --from")]
    ToBeforeFrom,
    #[error("{key} is set by a flag and by --config; leave one out")]
    ConfigTwice { key: &'static str },
    #[error("there is nothing to alter; add a flag such as --attempts 10, or -c KEY=VALUE")]
    NothingToAlter,
    #[error("--filter, --count and --format follow the command, as in: tidelog queue dlq QUEUE redrive --filter EXPR")]
    FlagsBeforeVerb,
    #[error("the task has no value; add --value or --file, or write it to the standard input")]
    NoValue,
    #[error("the edit needs a new value; add --value or --file, or set EDITOR")]
    NoEditor,
    #[error(
        "AMQP consumers read the headers from amqp-properties; to replace that, add --remove-header amqp-properties"
    )]
    AmqpHeaders,
    #[error("--resume-at: {topic}/{partition} is not among the partitions to verify")]
    UnknownResumePoint { topic: String, partition: u32 },
}
