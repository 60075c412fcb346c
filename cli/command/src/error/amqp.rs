//! Errors of `tidelog amqp`.

use std::io;
use std::path::PathBuf;

/// The error of a command for AMQP.
#[derive(Debug, thiserror::Error)]
pub enum AmqpError {
    /// A file of definitions cannot be imported.
    #[error("{path}: {problem}; nothing was changed")]
    Definitions { path: PathBuf, problem: String },
    #[error("no answer to AMQP at {address}: {error}; check that the broker runs, and that its config amqp is on")]
    Unreachable { address: String, error: io::Error },
    /// The broker has refused a request.
    #[error("{reason}")]
    Refused { reason: String },
    #[error(
        "the import has stopped at {place}: {error}; what came before is imported, and the command can be repeated. \
         Until that succeeds, or a corrected file does with --replace-incomplete, its virtual hosts may hold dead letters \
         and nack messages"
    )]
    Stopped { place: String, error: Box<Self> },
    #[error(
        "the file is imported, but publishers and dead letters still wait for bindings: {reasons}. Import a file with \
         these queues, or delete them. If your programs have bound them, run: tidelog amqp export | tidelog amqp \
         import - --restored. To go on without them, add --skip-unbound"
    )]
    Unbound { reasons: String },
}
