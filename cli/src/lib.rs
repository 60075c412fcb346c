//! The commands of `tidelog`.
//!
//! Its parts are the crates in the folders beside `src`, so that they compile beside the broker:
//!
//! - `transfer`, `admin`: the commands that move records, and those that manage a cluster; `command`: what they share
//! - `records`: reads, writes and copies records in the formats of users; `schemas`: Avro and Protobuf
//! - `console`: the web pages of a broker

#![forbid(unsafe_code)]

mod command_line;
mod commands;
mod help;

use std::ffi::OsString;
use std::hint;
use std::io::Write as _;
use std::process::ExitCode;

use clap::{Args as _, CommandFactory as _, Parser};
use tidelog_broker::config::{ConfigError, Source};
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;
use tidelog_command::terminal::ExitStatus;
use tidelog_records::RunError;

use commands::Command;

/// Partitioned, replicated commit log with durable acknowledgements.
#[derive(Debug, Parser)]
#[command(version, arg_required_else_help = true, help_template = help::template(), after_help = exit_codes())]
struct Cli {
    #[command(flatten)]
    options: Options,
    #[command(subcommand)]
    command: Command,
}

impl Cli {
    /// Parses a command line. Its error has a tip, if the line has the form of another tool.
    fn read(words: Vec<OsString>) -> Result<Self, clap::Error> {
        Self::try_parse_from(words.clone()).or_else(|_| {
            let connection = Connection::augment_args(clap::Command::new(""));
            let words = command_line::position::reordered(&Self::command(), &connection, words);
            Self::try_parse_from(words.clone()).map_err(|error| command_line::foreign::with_equivalent(error, &words))
        })
    }
}

/// Reads the command line and runs one command.
pub fn main() -> ExitCode {
    commands::shell::completions::answer_shell(Cli::command);
    keep_freed_memory();
    tidelog_broker::platform::raise_low_descriptor_limit();
    // If the command line is invalid, the process exits here with code 2.
    let cli = Cli::read(std::env::args_os().collect()).unwrap_or_else(|error| error.exit());
    let status = match cli.command.run(cli.options, Cli::command) {
        Ok(Outcome::Done) => ExitStatus::Done,
        Ok(Outcome::Damaged | Outcome::Denied) => ExitStatus::Failed,
        Ok(Outcome::NotHealthy) => ExitStatus::NotHealthy,
        Err(error) => {
            complain(&error);
            exit_status(&error)
        }
    };
    ExitCode::from(status.number())
}

/// Makes glibc keep the memory of freed batches for reuse, which avoids page faults. glibc returns free memory to the
/// system once it exceeds twice the largest block ever freed, so allocating and freeing one large block raises that
/// threshold. The block is never written, so it takes no physical memory.
fn keep_freed_memory() {
    drop(hint::black_box(Vec::<u8>::with_capacity(8 * 1024 * 1024)));
}

/// Returns the exit codes for the help text.
fn exit_codes() -> String {
    let codes = ExitStatus::ALL.map(|status| format!("{} {}", status.number(), status.meaning()));
    format!("Exit codes: {}", codes.join("; "))
}

/// Writes the error to standard error. Does not panic if standard error is closed.
fn complain(error: &CommandError) {
    drop(writeln!(std::io::stderr(), "error: {error}"));
}

/// Returns the exit status for an error. If only the command line is at fault, this is the usage error status.
const fn exit_status(error: &CommandError) -> ExitStatus {
    match error {
        CommandError::Usage(_)
        | CommandError::Run(RunError::NoSchemas)
        | CommandError::Config(ConfigError::Value { source: Source::Flag(_), .. }) => ExitStatus::WrongUsage,
        _ => ExitStatus::Failed,
    }
}
