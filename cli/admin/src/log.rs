//! `tidelog log`: inspects the files of a log without a broker.

mod dump;
mod export;
mod finding;
mod frame;
mod index;
mod log_dirs;
mod verify;

use std::sync::Arc;

use clap::Subcommand;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_log::environment::{Environment, RealEnvironment};

#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Print one file from a log directory: a segment with its frames and batches, an index, or a checkpoint.
    ///
    /// A frame is the checksummed unit in which a segment stores data. A frame with a wrong checksum is reported with
    /// its position, and the dump continues with the next valid frame. The exit code is then 1.
    ///
    /// The dump shows the raw frames, so it includes the records of open and aborted transactions.
    #[command(after_help = "Examples:
  tidelog log dump \\
    data/7d444840-9dc0-11d1-b245-5ffdce74fad2/0/00000000000000000000-0.log
  tidelog log dump --records --output json 00000000000000000000-0.log \\
    | jq .value")]
    Dump(dump::Dump),

    /// Verify a log, or all logs of a data directory, and report damage with its position.
    ///
    /// This checks all checksums and records, the order of frames and segments, the indexes and the checkpoint. It
    /// changes nothing.
    ///
    /// Each finding is marked as damage or as a note. Damage sets the exit code to 1. A note needs no action. For
    /// example, a crash can leave the last write incomplete; the broker removes that write at its next start.
    #[command(after_help = "Examples:
  tidelog log verify data
  tidelog log verify --output json \\
    data/7d444840-9dc0-11d1-b245-5ffdce74fad2/0")]
    Verify(verify::Verify),

    /// Export a log as a plain Kafka log, with the same batches byte for byte.
    ///
    /// The log is verified during the export, and a damaged log is not exported. Uncommitted records are exported too,
    /// since the files alone do not show exactly which records are committed. So are the records of open and
    /// aborted transactions, without markers; to copy only committed records, use `tidelog backup`.
    ///
    /// Kafka's tools open only files below 2 GiB. They also expect the file name to be the first offset, padded to 20
    /// digits, followed by .log.
    #[command(after_help = "Example:
  tidelog log export data/7d444840-9dc0-11d1-b245-5ffdce74fad2/0 \\
    00000000000000000000.log")]
    Export(export::Export),
}

impl LogCommand {
    pub fn run(self, options: Options) -> Result<Outcome, CommandError> {
        let environment: Arc<dyn Environment> = Arc::new(RealEnvironment::new());
        match self {
            Self::Dump(dump) => dump.run(&environment, options),
            Self::Verify(verify) => verify.run(&environment, options),
            Self::Export(export) => export.run(environment, options),
        }
    }
}
