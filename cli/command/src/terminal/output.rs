//! Results on the standard output, as text or JSON.

use std::fmt;
use std::io::{self, BufWriter, IsTerminal, StdoutLock, Write};

use clap::ValueEnum;
use serde_json::Value;
use tidelog_proto::batch::{BatchError, RecordBatch};
use tidelog_records::RunError;
use tidelog_records::format::{FormatParts, OutputRecord};

use super::dump::write_records;
use crate::error::{CommandError, UsageError};

/// The format of results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Text for people.
    Text,
    /// JSON for programs, one object in each line.
    Json,
}

/// Writes a note to the standard error, for example which cluster a command changes.
pub fn note(text: impl fmt::Display) {
    // A closed standard error does not end the command.
    drop(writeln!(io::stderr(), "note: {text}"));
}

/// Writes a warning to the standard error: the command continues, but may not do what the user expects.
pub fn warn(text: impl fmt::Display) {
    drop(writeln!(io::stderr(), "warning: {text}"));
}

/// The standard output, buffered.
///
/// A closed standard output (`| head`) is not an error: further results are dropped.
pub struct Output {
    format: OutputFormat,
    writer: BufWriter<StdoutLock<'static>>,
    is_terminal: bool,
    is_closed: bool,
}

impl Output {
    pub fn new(format: OutputFormat) -> Self {
        let stdout = io::stdout();
        let is_terminal = stdout.is_terminal();
        Self { format, writer: BufWriter::new(stdout.lock()), is_terminal, is_closed: false }
    }

    /// Returns whether the reader has closed the standard output.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub fn is_json(&self) -> bool {
        self.format == OutputFormat::Json
    }

    /// Writes bytes unchanged.
    ///
    /// # Errors
    /// The standard output cannot be written.
    pub fn bytes(&mut self, bytes: &[u8]) -> Result<(), CommandError> {
        let written = self.writer.write_all(bytes);
        self.note(written)
    }

    /// Writes the records of a stored batch. If they cannot all be decoded, returns the first decoding error.
    ///
    /// # Errors
    /// The standard output cannot be written.
    pub fn records(&mut self, batch: &RecordBatch) -> Result<Option<BatchError>, CommandError> {
        write_records(batch, self.is_json(), &mut self.writer).or_else(|error| self.note(Err(error)).map(|()| None))
    }

    /// Writes one result in the selected format.
    ///
    /// # Errors
    /// The standard output cannot be written.
    pub fn line(&mut self, text: impl fmt::Display, json: impl FnOnce() -> Value) -> Result<(), CommandError> {
        let written = match self.format {
            OutputFormat::Text => writeln!(self.writer, "{text}"),
            OutputFormat::Json => writeln!(self.writer, "{}", json()),
        };
        // At a terminal, flush every line, so that a long-running command shows its results as they arrive.
        let flushed = if self.is_terminal { written.and_then(|()| self.writer.flush()) } else { written };
        self.note(flushed)
    }

    /// Writes a line if the output format is text. Does nothing for JSON.
    ///
    /// # Errors
    /// The standard output cannot be written.
    pub fn heading(&mut self, text: impl fmt::Display) -> Result<(), CommandError> {
        let written = match self.format {
            OutputFormat::Text => writeln!(self.writer, "{text}"),
            OutputFormat::Json => Ok(()),
        };
        self.note(written)
    }

    /// Flushes the buffered output and consumes the writer.
    ///
    /// # Errors
    /// The standard output cannot be written.
    pub fn finish(mut self) -> Result<(), CommandError> {
        self.flush()
    }

    /// Flushes the buffered output.
    ///
    /// # Errors
    /// The standard output cannot be written.
    pub fn flush(&mut self) -> Result<(), CommandError> {
        let flushed = self.writer.flush();
        self.note(flushed)
    }

    fn note(&mut self, outcome: io::Result<()>) -> Result<(), CommandError> {
        match outcome {
            _ if self.is_closed => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                self.is_closed = true;
                Ok(())
            }
            outcome => Ok(outcome.map_err(RunError::Output)?),
        }
    }
}

/// Returns the output format that the flags select.
pub fn output_record(
    format: Option<&FormatParts>,
    meta_only: bool,
    output: OutputFormat,
) -> Result<OutputRecord, UsageError> {
    match (format, meta_only, output) {
        (Some(_), _, OutputFormat::Json) => Err(UsageError::FormatAndJson),
        (Some(parts), _, OutputFormat::Text) => Ok(OutputRecord::Format(parts.clone())),
        (None, true, OutputFormat::Text) => Ok(OutputRecord::MetaText),
        (None, true, OutputFormat::Json) => Ok(OutputRecord::MetaJson),
        (None, false, OutputFormat::Text) => Ok(OutputRecord::value_line()),
        (None, false, OutputFormat::Json) => Ok(OutputRecord::Json),
    }
}
