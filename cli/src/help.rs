//! The top-level help, which lists the commands under headings. Clap itself can list them only under one.

use std::fmt::Write as _;

use clap::builder::{StyledStr, Styles};

/// Commands under a heading, each with a summary that fits one line of 80 columns.
struct Section {
    heading: &'static str,
    commands: &'static [(&'static str, &'static str)],
}

/// All commands, the everyday ones first.
const SECTIONS: [Section; 6] = [
    Section {
        heading: "Everyday commands",
        commands: &[
            ("dev", "Run a local cluster, read its logs, and inject faults"),
            ("topic", "Create, list, describe, alter and delete topics"),
            ("produce", "Write records to a topic"),
            ("consume", "Read records from topics, alone or in a consumer group"),
            ("replay", "Copy a range of records to the terminal, a file or a topic"),
            ("group", "List and describe consumer groups, and reset their offsets"),
            ("queue", "Manage queues, consume and submit tasks, redrive dead letters"),
            ("context", "Save the addresses of clusters, and switch between them"),
            ("demo", "Watch three brokers keep every record while a leader is killed"),
        ],
    },
    Section {
        heading: "Run and monitor a cluster",
        commands: &[
            ("serve", "Run a broker"),
            ("cluster", "Check the health, and manage brokers, replicas and leaders"),
            ("config", "Check and print broker configs"),
            ("top", "Watch leaders, throughput, lag and backlog"),
            ("alert", "List active alerts"),
            ("ready", "Check that one broker serves clients"),
            ("transaction", "List, describe and end transactions"),
            ("amqp", "Manage the definitions, policies and connections of AMQP"),
            ("export", "Print the definitions of topics and queues, for apply"),
            ("apply", "Create and change topics and queues to match a file"),
        ],
    },
    Section {
        heading: "Copy and restore records",
        commands: &[
            ("route", "Keep copying records to another topic or cluster"),
            ("mirror", "Copy topics and groups from Kafka or another Tidelog"),
            ("backup", "Back up a topic or the whole cluster to a directory"),
            ("restore", "Restore a topic or a cluster from a backup"),
            ("tier", "List, verify and restore from the object store"),
        ],
    },
    Section {
        heading: "Logins and permissions",
        commands: &[
            ("login", "Log in with a password"),
            ("logout", "Forget the session of a login"),
            ("whoami", "Show the user and the roles with which commands run"),
            ("user", "Create, list, change and delete users"),
            ("role", "Create, list and delete roles"),
            ("acl", "Allow and deny operations to users and roles"),
            ("token", "Create, list and revoke the tokens of programs"),
            ("quota", "Limit the rates of users"),
        ],
    },
    Section {
        heading: "Measure and inspect",
        commands: &[("bench", "Measure throughput and latency"), ("log", "Inspect segment files offline")],
    },
    Section {
        heading: "Shell and help",
        commands: &[
            ("completions", "Print a shell completion script"),
            ("manual", "Write the manual pages"),
            ("help", "Print the help of a command, as in: tidelog help topic create"),
        ],
    },
];

/// Returns the template for the help of `tidelog` itself.
pub(crate) fn template() -> StyledStr {
    let styles = Styles::default();
    let header = styles.get_header();
    let literal = styles.get_literal();
    let mut text = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    // Writing to a string cannot fail.
    for Section { heading, commands } in SECTIONS {
        let _ = writeln!(text, "\n{header}{heading}:{header:#}");
        for (name, summary) in commands {
            let _ = writeln!(text, "  {literal}{name:<11}{literal:#}  {summary}");
        }
    }
    let _ = write!(text, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    text.into()
}

#[cfg(test)]
mod tests {
    use clap::{Command, CommandFactory as _};

    use super::*;

    #[test]
    fn every_command_is_listed_exactly_once() {
        let mut program = crate::Cli::command();
        program.build();
        let mut existing: Vec<&str> = program.get_subcommands().map(Command::get_name).collect();
        let mut listed: Vec<&str> = SECTIONS.iter().flat_map(|it| it.commands).map(|(name, _)| *name).collect();
        existing.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, existing, "add each command to one section of help.rs");
    }
}
