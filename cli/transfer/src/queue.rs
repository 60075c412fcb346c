//! `tidelog queue`: queues, with one module for each subcommand.

mod consume;
mod create;
mod delete;
mod describe;
mod dlq;
pub mod list;
mod listing;
mod owner;
mod policy;
mod records;
mod replay;
mod schedule;
mod seek;
mod submit;
mod task;

use clap::Subcommand;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::running;
use tidelog_command::terminal::Output;

#[derive(Clone, Debug, Subcommand)]
pub enum QueueCommand {
    /// Create a queue, which delivers the records of a topic one by one.
    ///
    /// The consumers of a queue, called members, share its records and acknowledge each one individually: accept,
    /// retry, release or reject. Consumers outside the queue still read the whole topic. If a record fails repeatedly,
    /// it moves to the dead-letter topic (QUEUE.dlq by default).
    ///
    /// If the queue already exists, the command only sets the given configs. The queue keeps its position in the topic.
    #[command(after_help = "Examples:
  tidelog queue create emails --topic orders
  tidelog queue create invoices --topic orders --start earliest \\
    --attempts 10 --backoff 1s..10m --lock 30s --order key
  tidelog queue create new-orders --topic orders --binding 'order.*.created'")]
    Create(create::Create),
    /// List all queues with their backlog.
    ///
    /// READY counts the records that can be delivered now. WAITING counts the records that are delayed, waiting for a
    /// retry, or blocked by an earlier record with the same key. OLDEST is the age of the oldest record that the queue
    /// has not finished processing.
    #[command(after_help = "Example:
  tidelog queue list --output json")]
    List(list::List),
    /// Describe a queue: the number of records in each state, the members, and the configs.
    #[command(after_help = "Example:
  tidelog queue describe emails")]
    Describe(describe::Describe),
    /// Alter configs of a queue.
    ///
    /// A new filter applies only to records that the queue reads from now on. To apply it to older records, move the
    /// queue back with `tidelog queue seek`.
    #[command(after_help = "Examples:
  tidelog queue alter emails --lock 2m -c retention_hold_ms=14d
  tidelog queue alter emails -c lock_ms=          # back to the default")]
    Alter(policy::Alter),
    /// Pause the deliveries of a queue. Its consumers can still acknowledge the records that they have already
    /// received.
    #[command(after_help = "Example:
  tidelog queue pause emails")]
    Pause(policy::Pause),
    /// Resume the deliveries of a paused queue.
    #[command(after_help = "Example:
  tidelog queue resume emails")]
    Resume(policy::Pause),
    /// Delete a queue with its delivery state. Its topic and its dead-letter topic stay.
    #[command(after_help = "Example:
  tidelog queue delete emails")]
    Delete(delete::Delete),
    Consume(consume::Consume),
    /// List the records of a queue with their delivery state, without consuming or locking them.
    #[command(after_help = "Examples:
  tidelog queue records emails --state backoff --filter 'key == \"u7\"'
  tidelog queue records emails --member mailer-1 -f '%o %v\\n'")]
    Records(records::Records),
    /// Move a queue to another position in its topic.
    ///
    /// Records before the position are no longer delivered. Records from the position onward are delivered as if they
    /// were new. Consumers may stay connected, but lose their locks on any records in progress.
    #[command(after_help = "Examples:
  tidelog queue seek emails --to @-1h --dry-run
  tidelog queue seek emails --to end              # the same as queue purge")]
    Seek(seek::Seek),
    /// Discard the backlog of a queue, including delayed records and those in progress.
    ///
    /// The queue moves to the end of its topic. The topic keeps the records, so `tidelog queue seek` can move it back.
    /// Dead letters stay; to discard them, use `tidelog queue dlq QUEUE drop --all`.
    #[command(after_help = "Examples:
  tidelog queue purge emails --dry-run
  tidelog queue purge emails")]
    Purge(seek::Moved),
    /// Deliver selected records again, in this queue only. Other records are not affected.
    ///
    /// If a replayed record is a dead letter, it stays in the list of dead letters. To deliver it again and also remove
    /// it from that list, use `tidelog queue dlq QUEUE redrive`.
    #[command(after_help = "Examples:
  tidelog queue replay emails --from @-1h --filter 'key == \"u7\"' --rate 100
  tidelog queue replay emails --from start --state backoff   # retry now")]
    Replay(replay::Replay),
    /// List, show, edit, drop and redrive the dead letters of a queue.
    ///
    /// Without a subcommand, the dead letters are listed. To select them by cause of failure, use --filter with the
    /// headers tidelog-dlq-cause and tidelog-dlq-reason.
    Dlq(dlq::Dlq),
    /// Submit a task: produce one record to the topic of a queue, and print the ID of the task.
    #[command(after_help = "Examples:
  tidelog queue submit emails --value 'reminder' --delay 5m --ttl 1h
  echo 'welcome' | tidelog queue submit emails --message-id u7-welcome")]
    Submit(submit::Submit),
    /// Submit a task at fixed times, and list and delete such schedules.
    #[command(subcommand)]
    Schedule(schedule::ScheduleCommand),
    /// Show the state and the result of a task.
    #[command(after_help = "Example:
  tidelog queue status emails/0/1")]
    Status(task::Status),
    /// Cancel tasks. If a consumer is already processing a task, the broker asks that consumer to stop.
    #[command(after_help = "Example:
  tidelog queue cancel \"$(tidelog queue submit emails -v hello --delay 1h)\"")]
    Cancel(task::Cancel),
}

impl QueueCommand {
    pub fn run(self, options: Options) -> Result<Outcome, CommandError> {
        match self {
            Self::Create(verb) => print(options, async |output| verb.run(output).await),
            Self::List(verb) => print(options, async |output| verb.run(output).await),
            Self::Describe(verb) => print(options, async |output| verb.run(output).await),
            Self::Alter(verb) => print(options, async |output| verb.run(output).await),
            Self::Pause(verb) => print(options, async |output| verb.run(true, output).await),
            Self::Resume(verb) => print(options, async |output| verb.run(false, output).await),
            Self::Delete(verb) => print(options, async |output| verb.run(output).await),
            Self::Consume(verb) => verb.run(options),
            Self::Records(verb) => print(options, async |output| verb.run(output).await),
            Self::Seek(verb) => print(options, async |output| verb.run(output).await),
            Self::Purge(verb) => print(options, async |output| verb.purge(output).await),
            Self::Replay(verb) => print(options, async |output| verb.run(output).await),
            Self::Dlq(verb) => print(options, async |output| verb.run(output).await),
            Self::Submit(verb) => print(options, async |output| verb.run(output).await),
            Self::Schedule(verb) => print(options, async |output| verb.run(output).await),
            Self::Status(verb) => print(options, async |output| verb.run(output).await),
            Self::Cancel(verb) => print(options, async |output| verb.run(output).await),
        }
    }
}

/// Runs a subcommand that prints its results.
fn print(
    options: Options,
    verb: impl AsyncFnOnce(&mut Output) -> Result<(), CommandError>,
) -> Result<Outcome, CommandError> {
    running::run(async {
        let mut output = Output::new(options.output);
        verb(&mut output).await?;
        output.finish()?;
        Ok(Outcome::Done)
    })
}
