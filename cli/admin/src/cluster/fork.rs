//! `tidelog cluster fork`: turns a copy of a data directory into a broker of a separate cluster.

use std::path::PathBuf;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde_json::json;
use tidelog_broker::offline::fork_directory;
use tidelog_command::error::CommandError;
use tidelog_command::flags::values;
use tidelog_command::options::{Options, Outcome};

use super::owner;

#[derive(Clone, Debug, Args)]
pub struct Fork {
    /// The copy of a broker's data directory. Never name the directory of the original.
    #[arg(long, value_name = "DIR", value_parser = values::path())]
    data_dir: PathBuf,
    /// A name that no earlier fork had, the same for all copies.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Take the object store over, because the original is gone for good. Without this, the fork only reads the store.
    #[arg(long, requires = "accept_loss")]
    own: bool,
    /// With --own: confirm that you give up the records and topics that the original has uploaded after the copies were
    /// made. To keep those, use "tidelog tier restore" on a new cluster instead.
    #[arg(long, requires = "own")]
    accept_loss: bool,
}

impl Fork {
    pub(super) fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let name = self.name.trim();
        let forked = fork_directory(&self.data_dir, name, self.own);
        owner::give_files_back(&self.data_dir)?;
        let (broker, id) = forked.map_err(|error| CommandError::Broker(Box::new(error)))?;
        let id = format!("{id:016x}");
        options.print(|output| {
            output.line(
                format_args!(
                    "broker {broker} now belongs to the fork {name} ({id}); fork the other copies in the same way, then \
                     start each with --join naming the others"
                ),
                || json!({ "type": "forked", "broker": broker.get(), "name": name, "fork_id": id, "own": self.own }),
            )
        })
    }
}
