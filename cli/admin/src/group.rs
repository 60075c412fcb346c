//! `tidelog group`: consumer groups, with one module for each subcommand.

mod delete;
pub(crate) mod describe;
pub mod list;
mod offsets_file;
mod seek;

use clap::Subcommand;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::running;
use tidelog_command::terminal::Output;

#[derive(Clone, Debug, Subcommand)]
pub enum GroupCommand {
    /// List all consumer groups and queues.
    ///
    /// If there are queues, an extra column KIND marks each row as consumer or queue. The lag of a queue is the number
    /// of records that it has not finished processing.
    #[command(after_help = "Example:
  tidelog group list")]
    List(list::List),
    /// Describe a consumer group: its members, partitions, committed offsets and lag.
    ///
    /// LAG is the number of unread records. BEHIND is the age of the oldest unread record. TREND says whether that age
    /// has grown in the last minute or two.
    #[command(after_help = "Example:
  tidelog group describe billing --output json")]
    Describe(describe::Describe),
    /// Reset the committed offsets of a consumer group. The group must have no members.
    ///
    /// Without --topics, the command resets every partition for which the group has a committed offset. In a
    /// partition with an open transaction, `end` is the first offset of that transaction.
    #[command(after_help = "Examples:
  tidelog group seek billing --to @-1h --dry-run
  tidelog group seek billing --to start --topics orders,payments
  tidelog group seek billing --to -100   # 100 records back
  tidelog group seek billing --to end --topics orders -p 0   # one partition
  tidelog group seek billing --to-group billing-old
  tidelog group describe billing --output json > offsets.json
  tidelog group seek billing --from-file offsets.json")]
    Seek(seek::Seek),
    /// Delete a consumer group with its committed offsets. The group must have no members.
    #[command(after_help = "Example:
  tidelog group delete billing")]
    Delete(delete::Delete),
}

impl GroupCommand {
    pub fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        running::run(async {
            let mut output = Output::new(options.output);
            match self {
                Self::List(verb) => verb.run(&mut output).await?,
                Self::Describe(verb) => verb.run(&mut output).await?,
                Self::Seek(verb) => verb.run(&mut output).await?,
                Self::Delete(verb) => verb.run(&mut output).await?,
            }
            output.finish()?;
            Ok(Outcome::Done)
        })
    }
}
