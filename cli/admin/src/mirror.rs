//! `tidelog mirror`: makes the brokers copy another cluster.

mod change;
mod create;
mod promote;
mod show;
mod verify;

use clap::Subcommand;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::running;

#[derive(Clone, Debug, Subcommand)]
pub enum MirrorCommand {
    /// Start copying topics with their configs and groups; from Tidelog also queues and schedules.
    ///
    /// Each broker needs a file SOURCE.toml in its mirror_sources_dir, with at least: bootstrap = "HOST:PORT". The
    /// topics must not exist here, unless you add --replace. They are read-only until they are promoted.
    #[command(after_help = "Examples:
  tidelog mirror create kafka
  tidelog mirror create shop --source kafka --topics 'orders.*' --groups billing
  tidelog mirror create east --standby
  tidelog mirror create west --standby --replace")]
    Create(create::Create),
    /// Change settings of a mirror. Topics that it has created stay in it.
    ///
    /// You become the mirror's owner, unless you change only the rate.
    #[command(after_help = "Example:
  tidelog mirror alter kafka --rate 20MiB")]
    Alter(change::Put),
    /// List the mirrors, each with the state of its worst partition.
    #[command(after_help = "Example:
  tidelog mirror list")]
    List(show::List),
    /// Show the progress of a mirror's topics, groups and queues, and its problems.
    ///
    /// LAG counts offsets. BEHIND is the age of the newest state of the source that is copied in full.
    #[command(after_help = "Examples:
  tidelog mirror describe kafka
  tidelog mirror describe kafka --partitions")]
    Describe(show::Describe),
    /// Stop copying until the mirror is resumed. Its topics stay read-only.
    #[command(after_help = "Example:
  tidelog mirror pause kafka")]
    Pause(change::Named),
    /// Resume a paused mirror, and check diverged partitions again.
    #[command(after_help = "Example:
  tidelog mirror resume kafka")]
    Resume(change::Resume),
    /// Compare the copied records with those of the source, and list what else will differ after a promotion.
    ///
    /// Exits with code 1 if records differ, if the mirror has a problem, or for a loss that --accept does not name.
    #[command(after_help = "Examples:
  tidelog mirror verify kafka
  tidelog mirror verify kafka orders")]
    Verify(verify::Verify),
    /// End the copy, open the topics for producers, and start their queues and schedules. This cannot be undone.
    ///
    /// First stop the source's producers and consumers. The command waits until all their records and offsets are
    /// copied, and prints the end of each partition. If the source is lost, add --force.
    #[command(after_help = "Examples:
  tidelog mirror promote kafka
  tidelog mirror promote kafka orders
  tidelog mirror promote kafka --force")]
    Promote(promote::Promote),
    /// Delete a mirror whose topics are all promoted. The topics stay.
    #[command(after_help = "Example:
  tidelog mirror delete kafka")]
    Delete(change::Named),
}

impl MirrorCommand {
    pub fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        running::run(async {
            match self {
                Self::Create(verb) => verb.run(options).await,
                Self::Alter(verb) => verb.alter(options).await,
                Self::List(verb) => verb.run(options).await,
                Self::Describe(verb) => verb.run(options).await,
                Self::Pause(verb) => verb.pause(options).await,
                Self::Resume(verb) => verb.run(options).await,
                Self::Verify(verb) => verb.run(options).await,
                Self::Promote(verb) => verb.run(options).await,
                Self::Delete(verb) => verb.delete(options).await,
            }
        })
    }
}
