//! When a user passes a flag or a command from another tool, suggests Tidelog's equivalent.

use std::ffi::OsString;

use clap::Error;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Maps flags of Kafka's tools, kcat, rpk and nats to their Tidelog equivalents, where the name or form differs.
const EQUIVALENTS: &[(&str, &str)] = &[
    ("--topic", "name the topic without a flag, as in: tidelog topic describe orders"),
    ("-t", "name the topic without a flag, as in: tidelog consume orders"),
    ("--group", "name the group without a flag, as in: tidelog group describe billing"),
    ("--create", "use the command: tidelog topic create orders"),
    ("--list", "use the command: tidelog topic list, or tidelog group list"),
    ("--describe", "use the command: tidelog topic describe orders, or tidelog group describe billing"),
    ("--delete", "use the command: tidelog topic delete orders, or tidelog group delete billing"),
    ("--alter", "use the command: tidelog topic alter orders -c retention_ms=3600000"),
    ("--add-config", "use --config KEY=VALUE"),
    ("--delete-config", "reset a config to its default with --config KEY="),
    ("--zookeeper", "there is no ZooKeeper; --bootstrap HOST:PORT names a broker"),
    ("--command-config", "there is no client configuration; --bootstrap HOST:PORT names a broker"),
    ("--reset-offsets", "use the command: tidelog group seek billing --to start"),
    ("--to-earliest", "use --to start"),
    ("--to-latest", "use --to end"),
    ("--to-offset", "use --to N"),
    ("--to-datetime", "use --to @TIME, such as @2026-03-01T06:38:00Z"),
    ("--by-duration", "use --to @-1h"),
    ("--shift-by", "use --to +N or --to -N"),
    ("--to-file", "use --from-file FILE"),
    ("--execute", "leave it out: offsets are set unless --dry-run is given"),
    ("--all-topics", "leave it out: without --topics, the command applies to all topics of the group"),
    ("--read-committed", "leave it out: only committed records are read by default"),
    ("--from-beginning", "use --offsets start"),
    ("--max-messages", "use --count N"),
    ("--timeout-ms", "use --offsets :end, which ends at the current log end; with --group, use --exit-at-end"),
    ("-e", "use --offsets :end, which ends at the current log end; with --group, use --exit-at-end"),
    ("--property", "use --format, such as --format '%k:%v'"),
    ("--num-records", "use --duration 10s"),
    ("--record-size", "use --size 1KB"),
    ("--throughput", "use --rate N"),
];

/// Maps two consecutive words of other tools, or in the wrong order, to the Tidelog command.
const COMMANDS: &[(&str, &[&str], &str)] = &[
    ("topic", &["produce"], "use the command: tidelog produce orders"),
    ("topic", &["consume"], "use the command: tidelog consume orders"),
    ("group", &["reset"], "use the command: tidelog group seek billing --to start"),
    ("queue", &["produce", "publish", "send"], "use the command: tidelog queue submit emails --value TEXT"),
    ("dlq", &["list", "show", "edit", "drop", "redrive"], "name the queue first, as in: tidelog queue dlq emails list"),
];

/// Replaces clap's tip for an unknown flag with Tidelog's equivalent flag, if there is one. Otherwise removes the tip
/// that suggests passing the flag as a value: following it would create a topic or file named like the flag.
pub(crate) fn with_equivalent(mut error: Error, words: &[OsString]) -> Error {
    let is_written = |first: &str, seconds: &[&str]| {
        words.windows(2).any(|pair| pair[0] == first && seconds.iter().any(|second| pair[1] == *second))
    };
    if let Some((.., tip)) = COMMANDS.iter().find(|(first, seconds, _)| is_written(first, seconds)) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![(*tip).into()]));
        return error;
    }
    if error.kind() != ErrorKind::UnknownArgument {
        return error;
    }
    let flag = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(flag)) => flag.split('=').next().unwrap_or_default().to_owned(),
        _ => return error,
    };
    if let Some((_, equivalent)) = EQUIVALENTS.iter().find(|(known, _)| *known == flag) {
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![(*equivalent).into()]));
    } else if flag.starts_with('-')
        && let Some(ContextValue::StyledStrs(tips)) = error.get(ContextKind::Suggested)
        && tips.iter().any(|tip| tip.to_string().contains("as a value"))
    {
        error.remove(ContextKind::Suggested);
    }
    error
}
