//! The flags that every command takes, and the result that every command returns.

use std::fmt::Display;

use clap::Args;
use serde_json::Value;

use crate::error::CommandError;
use crate::terminal::{Output, OutputFormat};

/// The flags that every command takes.
#[derive(Clone, Copy, Debug, Args)]
pub struct Options {
    /// Output format.
    #[arg(long, global = true, value_enum, default_value_t = OutputFormat::Text, value_name = "FORMAT")]
    pub output: OutputFormat,
    /// Hide the progress bar. It is always hidden if standard error is not a terminal.
    #[arg(long, global = true)]
    pub quiet: bool,
}

/// The result of a command that ran to completion. It determines the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// The command found damage and reported it.
    Damaged,
    /// The rules deny the operation that the command has checked.
    Denied,
    /// The cluster is not healthy; the command printed the reasons.
    NotHealthy,
}

impl Options {
    /// Prints a finished command's results by calling `write`, then flushes the output.
    pub fn print(self, write: impl FnOnce(&mut Output) -> Result<(), CommandError>) -> Result<Outcome, CommandError> {
        let mut output = Output::new(self.output);
        write(&mut output)?;
        output.finish()?;
        Ok(Outcome::Done)
    }

    /// Prints the only result of a command, as text or as a JSON object.
    pub fn print_line(self, text: impl Display, json: impl FnOnce() -> Value) -> Result<Outcome, CommandError> {
        self.print(|output| output.line(text, json))
    }
}
