//! Errors that occur when starting a storage thread, adding a log to it, or shutting it down.

use std::fmt;
use std::io;
use std::path::PathBuf;

use crate::config::ConfigError;
use crate::identity::LogIdentity;
use crate::writer::{LogWriter, WriteError};

/// A storage thread that did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A configuration value is out of bounds.
    #[error("{0}")]
    Config(ConfigError),
    /// The data directory could not be opened, or a thread could not be started.
    #[error("{dir}: {error}")]
    Io {
        /// The data directory.
        dir: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
}

/// A log that was not added because the storage thread has stopped.
#[derive(Debug, thiserror::Error)]
#[error("log {} was not added: the storage thread has stopped", .writer.identity())]
pub struct AddError {
    /// The log's writer, unchanged.
    pub writer: Box<LogWriter>,
}

/// An unclean shutdown of a storage thread.
#[derive(Debug)]
pub enum ShutdownError {
    /// Some logs could not be closed. When they are next opened, they are recovered as after a crash.
    Logs(Vec<(LogIdentity, WriteError)>),
    /// The storage thread panicked, so no log was closed.
    Panicked,
}

impl fmt::Display for ShutdownError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Logs(failures) => {
                write!(f, "{} logs could not be closed", failures.len())?;
                let Some((identity, error)) = failures.first() else { return Ok(()) };
                write!(f, ", the first of them {identity}: {error}")
            }
            Self::Panicked => f.write_str("the storage thread has panicked; no log was closed"),
        }
    }
}

impl std::error::Error for ShutdownError {}
