//! Tests the layout of help texts.

use clap::{Command, CommandFactory};

use crate::Cli;

fn check(command: &mut Command) {
    let name = command.get_name().to_owned();
    let help = command.render_long_help().to_string();
    let long = help.lines().find(|line| line.chars().count() > 80);
    assert_eq!(long, None, "{name}");
    command.get_subcommands_mut().for_each(check);
}

#[test]
fn help_fits_a_terminal_of_80_columns() {
    let mut command = Cli::command().term_width(80);
    command.build();
    check(&mut command);
}
