//! Compatibility: every released command, flag, variable and exit code still exists.

use std::collections::BTreeSet;

use clap::builder::PossibleValue;
use clap::{Arg, Command, CommandFactory};
use tidelog_command::terminal::ExitStatus;

use crate::Cli;

#[path = "../../../tests/compat/promised.rs"]
mod promised;

/// Adds every name of a flag or positional argument to `found`, along with its possible values.
fn of_argument(command: &str, argument: &Arg, found: &mut BTreeSet<String>) {
    let value = if argument.get_action().takes_values() { " VALUE" } else { "" };
    let longs = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
    let shorts = argument.get_short().into_iter().chain(argument.get_all_short_aliases().unwrap_or_default());
    let mut names: Vec<String> = longs.map(|long| format!("--{long}")).collect();
    names.extend(shorts.map(|short| format!("-{short}")));
    if let Some(place) = argument.get_index() {
        let is_last = argument.get_num_args().is_some_and(|count| count.max_values() > 1);
        names.push(format!("argument {place}{}", if is_last { " and more" } else { "" }));
    }
    for name in names {
        found.insert(format!("{command} {name}{value}"));
        let values = argument.get_possible_values();
        let values = values.iter().flat_map(PossibleValue::get_name_and_aliases);
        found.extend(values.filter(|_| !value.is_empty()).map(|value| format!("{command} {name} {value}")));
    }
    found.extend(argument.get_env().map(|variable| format!("{command} reads {}", variable.display())));
}

/// Adds a command and its subcommands to `found`, including their aliases.
fn of_command(path: &str, command: &Command, found: &mut BTreeSet<String>) {
    found.insert(path.to_owned());
    // List global flags only under the top-level command, not again under every subcommand.
    let is_everywhere = |argument: &&Arg| ["output", "quiet", "help"].contains(&argument.get_id().as_str());
    let own = command.get_arguments().filter(|argument| !is_everywhere(argument) || !path.contains(' '));
    own.for_each(|argument| of_argument(path, argument, found));
    for below in command.get_subcommands().filter(|below| below.get_name() != "help") {
        for name in std::iter::once(below.get_name()).chain(below.get_all_aliases()) {
            of_command(&format!("{path} {name}"), below, found);
        }
    }
}

#[test]
fn every_released_command_and_flag_exists() {
    let mut command = Cli::command();
    command.build();
    let mut found: BTreeSet<String> =
        ExitStatus::ALL.iter().map(|code| format!("exit code {}", code.number())).collect();
    of_command("tidelog", &command, &mut found);
    promised::check("command", &found, |_| false);
}
