//! `tidelog queue dlq`: the dead letters of a queue.

mod change;
mod edit;
mod letter_id;
mod show;

use clap::{Arg, Args, Subcommand};
use tidelog_client::{DeadLetters, Filter, RecordSelection};
use tidelog_command::error::{CommandError, UsageError};
use tidelog_command::flags::values;
use tidelog_command::session::Connection;
use tidelog_command::terminal::Output;
use tidelog_proto::queue::DLQ_SUFFIX;

use self::letter_id::LetterId;
use super::listing::Listing;

#[derive(Clone, Debug, Args)]
#[command(mut_args(shared))]
pub struct Dlq {
    /// Name of the queue.
    queue: String,
    #[command(subcommand)]
    verb: Option<Verb>,
    #[command(flatten)]
    list: List,
    #[command(flatten)]
    connection: Connection,
}

/// Lets a connection flag follow the subcommand too.
fn shared(flag: Arg) -> Arg {
    if flag.get_help_heading() == Some("Connection") { flag.global(true) } else { flag }
}

#[derive(Clone, Debug, Subcommand)]
enum Verb {
    /// List the dead letters that are neither redriven nor dropped.
    #[command(after_help = "Example:
  tidelog queue dlq emails list --filter 'header.tidelog-dlq-reason ~ \"429\"'")]
    List(List),
    /// Show a dead letter with its headers and its last failures.
    #[command(after_help = "Example:
  tidelog queue dlq emails show orders/0@1")]
    Show {
        /// ID of the dead letter, as the `list` subcommand prints it: TOPIC/PARTITION@OFFSET.
        record: LetterId,
    },
    /// Change a dead letter and deliver it again.
    ///
    /// Without flags, this opens the value in $VISUAL or $EDITOR. The changed record is produced to the queue's topic.
    /// Other queues skip it, but consumer groups read it.
    #[command(after_help = "Example:
  tidelog queue dlq emails edit orders/0@1 --value '{\"to\":\"ann@example.com\"}'")]
    Edit(edit::Edit),
    /// Discard dead letters. They stay in the dead-letter topic until retention deletes them.
    #[command(after_help = "Example:
  tidelog queue dlq emails drop --filter 'header.tidelog-dlq-cause == \"expired\"'")]
    Drop(change::Discard),
    /// Deliver dead letters again, with their attempt count reset to 0. Without RECORD or --filter, all dead letters
    /// are selected.
    ///
    /// The queue delivers the original record, so other consumers see no duplicate. If the original has been deleted, a
    /// copy is produced to the queue's topic. Other queues skip the copy, but consumer groups read it.
    #[command(after_help = "Examples:
  tidelog queue dlq emails redrive --filter 'header.code == \"429\"' --dry-run
  tidelog queue dlq emails redrive --rate 50")]
    Redrive(change::Selected),
}

#[derive(Clone, Debug, Args)]
struct List {
    /// Select the dead letters that match this expression; see `tidelog consume --help` for the syntax.
    #[arg(long, value_name = "EXPR", value_parser = values::filter)]
    filter: Option<Filter>,
    #[command(flatten)]
    listing: Listing,
}

impl Dlq {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let List { filter, listing } = &self.list;
        // Reject the flags of `list` if they come before a subcommand. If they were ignored, `--filter ... redrive`
        // would redrive all dead letters.
        if self.verb.is_some() && (filter.is_some() || listing.count.is_some() || listing.format.is_some()) {
            return Err(UsageError::FlagsBeforeVerb.into());
        }
        let mut queue = self.connection.queue(&self.queue).await?;
        // Accept QUEUE.dlq as another name for QUEUE. Users need this form if their queue has the name of a subcommand,
        // such as `list`.
        if let (Some(source), None) = (self.queue.strip_suffix(DLQ_SUFFIX), &queue.listing().dead_letter_topic) {
            queue = self.connection.queue(source).await?;
        }
        let letters = queue.dead_letters().await?;
        match &self.verb {
            None => self.list.run(&letters, output).await,
            Some(Verb::List(verb)) => verb.run(&letters, output).await,
            Some(Verb::Show { record }) => show::one(&record.find(&queue, &letters).await?, output),
            Some(Verb::Edit(verb)) => verb.run(&queue, &letters, output).await,
            Some(Verb::Drop(verb)) => verb.run(&self.connection.cluster()?, &queue, &letters, output).await,
            Some(Verb::Redrive(verb)) => verb.redrive(&queue, &letters, output).await,
        }
    }
}

impl List {
    async fn run(&self, letters: &DeadLetters, output: &mut Output) -> Result<(), CommandError> {
        self.listing.check(output)?;
        let filter = self.filter.as_ref().map(|filter| filter.as_str().to_owned());
        show::list(&self.listing, letters, &[RecordSelection { filter, ..RecordSelection::default() }], output).await
    }
}
