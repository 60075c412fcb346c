//! `tidelog demo`: produces real text to three brokers, kills a leader, consumes and replays, and checks every record.

mod input;
mod tour;
mod traffic;

use std::path::PathBuf;

use clap::Args;
use tidelog_command::error::CommandError;
use tidelog_command::flags::values;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::running;
use tidelog_command::terminal::{Output, Progress, unoptimised};

/// The default of --input-bytes.
const INPUT_BYTES_MAX: u32 = 64 * 1024 * 1024;

#[derive(Debug, Args)]
pub(crate) struct Demo {
    /// Files and directories to read. The default is the current directory. If it has little text, the demo also reads
    /// the crate sources that Cargo has downloaded. If there is no text, it generates a web server's log.
    #[arg(value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Maximum number of bytes to read.
    #[arg(long, value_name = "BYTES", default_value_t = INPUT_BYTES_MAX, value_parser = values::bytes)]
    input_bytes: u32,
    /// Keep the data in this directory, which must be new or empty. By default, the demo uses a temporary directory and
    /// deletes it at the end.
    #[arg(long, value_name = "DIR", value_parser = values::path())]
    data_dir: Option<PathBuf>,
}

impl Demo {
    pub(crate) fn run(self, options: Options) -> Result<Outcome, CommandError> {
        let input = input::read(&self.paths, self.input_bytes.into())?;
        let progress = || Progress::new(input.bytes, options.quiet);
        let mut output = Output::new(options.output);
        running::run(async {
            tour::run(&input, self.data_dir, &mut output, &progress).await.map_err(CommandError::Demo)?;
            output.finish()?;
            unoptimised::warn();
            Ok(Outcome::Done)
        })
    }
}
