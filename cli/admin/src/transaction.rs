//! `tidelog transaction`: finds and ends the transactions that hold back consumers.

mod change;
mod show;

use clap::Subcommand;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::running;
use tidelog_command::terminal::Output;

#[derive(Clone, Debug, Subcommand)]
pub enum TransactionCommand {
    /// List the transactional ids: orphans first, then open transactions from the oldest.
    ///
    /// HOLDS BACK names the partitions and offsets at which consumers wait for the transaction. An orphan is a
    /// transaction that its coordinator has lost. It does not time out: end it with `tidelog transaction end`.
    #[command(after_help = "Examples:
  tidelog transaction list
  tidelog transaction list --topic orders   # what do its consumers wait for?")]
    List(show::List),
    /// Describe a transactional id, and the partitions of its open transaction.
    #[command(after_help = "Example:
  tidelog transaction describe nightly-import")]
    Describe(show::Describe),
    /// Abort the open transaction of an id. Its producer gets an error, and can go on with the next transaction.
    #[command(after_help = "Example:
  tidelog transaction abort nightly-import")]
    Abort(change::Abort),
    /// Delete a transactional id that has no open transaction. Its producer, if it still runs, is fenced.
    #[command(after_help = "Example:
  tidelog transaction delete nightly-import")]
    Delete(change::Delete),
    /// Commit or abort an orphan in one partition.
    ///
    /// An orphan remains when a coordinator has lost data, as after `tidelog cluster recover`. Choose the same outcome
    /// for all its partitions. Commit only if you know that the producer has committed: otherwise the transaction may
    /// be incomplete.
    #[command(after_help = "Example:
  tidelog transaction end --partition orders/0 --producer 17 --abort")]
    End(change::End),
}

impl TransactionCommand {
    pub fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        running::run(async {
            let mut output = Output::new(options.output);
            let done = match self {
                Self::List(verb) => verb.run(&mut output).await,
                Self::Describe(verb) => verb.run(&mut output).await,
                Self::Abort(verb) => verb.run(&mut output).await,
                Self::Delete(verb) => verb.run(&mut output).await,
                Self::End(verb) => verb.run(&mut output).await,
            };
            output.finish().and(done).map(|()| Outcome::Done)
        })
    }
}
