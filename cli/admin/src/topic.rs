//! `tidelog topic`: topics, with one module for each subcommand.

mod alter;
pub mod configs;
mod create;
mod delete;
pub(crate) mod describe;
mod list;
mod replication_factor;

use clap::Subcommand;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::running;
use tidelog_command::terminal::Output;

#[derive(Clone, Debug, Subcommand)]
pub enum TopicCommand {
    /// Create a topic.
    #[command(after_help = "Examples:
  tidelog topic create orders -p 6
  tidelog topic create orders -p 6 -r 3 --if-not-exists \\
    -c retention_ms=86400000 -c cleanup_policy=compact")]
    Create(create::Create),
    /// List all topics.
    #[command(after_help = "Example:
  tidelog topic list --output json")]
    List(list::List),
    /// Describe a topic: its partitions, leaders, replicas, offsets and configs.
    #[command(after_help = "Example:
  tidelog topic describe orders")]
    Describe(describe::Describe),
    /// Alter the configs or the replication factor of a topic.
    #[command(after_help = "Examples:
  tidelog topic alter orders -c retention_ms=3600000
  tidelog topic alter orders --replication-factor 3
  tidelog topic alter orders -c retention_ms=          # back to the default")]
    Alter(alter::Alter),
    /// Increase the number of partitions of a topic. Existing keys may then map to other partitions.
    ///
    /// New records of such a key can overtake its earlier ones, in consumer groups and in queues with order=key. To
    /// keep the order, first stop the producers, and wait until the lag and the backlog are 0.
    #[command(after_help = "Example:
  tidelog topic add-partitions orders 12")]
    AddPartitions(alter::AddPartitions),
    /// Delete a topic with all its records and queues. This cannot be undone.
    #[command(after_help = "Example:
  tidelog topic delete orders")]
    Delete(delete::Delete),
    /// Delete all records before a given offset in one partition. This cannot be undone.
    #[command(after_help = "Examples:
  tidelog topic delete-records orders/0 --before 1000
  tidelog topic delete-records orders/0 --before end")]
    DeleteRecords(delete::DeleteRecords),
}

impl TopicCommand {
    pub fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        running::run(async {
            let mut output = Output::new(options.output);
            match self {
                Self::Create(verb) => verb.run(&mut output).await?,
                Self::List(verb) => verb.run(&mut output).await?,
                Self::Describe(verb) => verb.run(&mut output).await?,
                Self::Alter(verb) => verb.run(&mut output, options.quiet).await?,
                Self::AddPartitions(verb) => verb.run(&mut output).await?,
                Self::Delete(verb) => verb.run(&mut output).await?,
                Self::DeleteRecords(verb) => verb.run(&mut output).await?,
            }
            output.finish()?;
            Ok(Outcome::Done)
        })
    }
}
