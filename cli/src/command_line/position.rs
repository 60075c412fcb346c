//! Lets the connection flags precede the command that takes them.

use std::ffi::OsString;

use clap::Command;

/// Moves the flags of `connection` behind the names of the subcommands: `tidelog -b B topic list` becomes `tidelog
/// topic list -b B`. They cannot be global flags, because many commands connect to no cluster.
pub(crate) fn reordered(program: &Command, connection: &Command, words: Vec<OsString>) -> Vec<OsString> {
    let (mut command, mut rest) = (program, words.into_iter().peekable());
    let (mut head, mut moved): (Vec<_>, Vec<_>) = (rest.next().into_iter().collect(), Vec::new());
    while let Some(word) = rest.peek().filter(|_| command.has_subcommands()) {
        let word = word.to_string_lossy().into_owned();
        if let Some(count) = word_count(connection, &word) {
            moved.extend(rest.by_ref().take(count));
        } else if let Some(count) = word_count(program, &word) {
            head.extend(rest.by_ref().take(count));
        } else if let Some(below) = command.find_subcommand(&word) {
            command = below;
            head.extend(rest.next());
        } else {
            break;
        }
    }
    head.into_iter().chain(moved).chain(rest).collect()
}

/// Returns the number of words that a flag and its value take; `None` unless `word` is a flag of `command`.
fn word_count(command: &Command, word: &str) -> Option<usize> {
    let (name, has_value) = word.split_once('=').map_or((word, false), |(name, _)| (name, true));
    let flag = command.get_arguments().find(|flag| {
        let longs = flag.get_long().into_iter().chain(flag.get_all_aliases().unwrap_or_default());
        let shorts = flag.get_all_short_aliases().unwrap_or_default().into_iter().map(|short| format!("-{short}"));
        longs.map(|long| format!("--{long}")).chain(shorts).any(|known| known == name)
    })?;
    Some(if flag.get_action().takes_values() && !has_value { 2 } else { 1 })
}

#[cfg(test)]
mod tests {
    use crate::Cli;

    fn parsed(line: &str) -> Result<String, String> {
        let words = std::iter::once("tidelog").chain(line.split(' ')).map(Into::into).collect();
        Cli::read(words).map(|cli| format!("{cli:?}")).map_err(|error| error.to_string())
    }

    #[test]
    fn connection_flags_work_in_every_position() {
        for (line, usual) in [
            ("--bootstrap h:1 topic list", "topic list --bootstrap h:1"),
            (
                "--quiet -b h:1 --output json topic --ca-file=c list",
                "topic list --quiet -b h:1 --output json --ca-file c",
            ),
            ("--context topic produce t -v -b", "produce t -v -b --context topic"),
            ("--token-file f queue dlq q list", "queue dlq q --token-file f list"),
            ("queue dlq q drop --all --token-file f --ca-file c", "queue dlq q --token-file f --ca-file c drop --all"),
        ] {
            assert_eq!(parsed(line).unwrap(), parsed(usual).unwrap());
        }
        for line in ["--bootstrap h:1 dev status", "--bootstrap h:1 produce t -k", "--bootstrap h:1 whoami --context c"]
        {
            assert!(parsed(line).is_err(), "{line}");
        }
    }
}
