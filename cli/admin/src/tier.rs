//! `tidelog tier`: lists, restores, verifies and claims what the object store has.

mod claim;
mod list;
mod restore;
mod verify;

use clap::Subcommand;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::running;

#[derive(Clone, Debug, Subcommand)]
pub enum TierCommand {
    /// List the clusters in the object store, or the topics of one. They include deleted topics that can be restored.
    #[command(after_help = "Examples:
  tidelog tier list
  tidelog tier list --from 6f1c2a9e-53b7-4d08-9a41-c07e8b2d35f6")]
    List(list::List),
    /// Restore a lost cluster, one of its topics, or a deleted topic of this cluster. Records keep their offsets.
    ///
    /// Start new brokers with the former tier_url, and keep clients away until the command ends. A cluster comes back
    /// with its groups, queues, schedules, users, configs and AMQP topology. Records that were not uploaded are lost.
    /// Queues are paused, and the retention of tiered topics is off.
    ///
    /// The command looks for conflicts first, and only adds what is missing. If it is interrupted, run it again.
    #[command(after_help = "Examples:
  tidelog tier restore --dry-run
  tidelog tier restore --own
  tidelog tier restore orders
  tidelog tier restore orders --as orders-old")]
    Restore(restore::Restore),
    /// Read this cluster's objects, and verify their checksums. Exit with code 1 if any is missing or damaged.
    #[command(after_help = "Examples:
  tidelog tier verify
  tidelog tier verify orders")]
    Verify(verify::Verify),
    /// Let brokers that have lost the lease on their objects upload again.
    ///
    /// Brokers lose it if they start from older copies of their disks, or if a copy of the cluster has run. The command
    /// shows what the store has beyond them, and changes nothing without --accept records.
    #[command(after_help = "Examples:
  tidelog tier claim --dry-run
  tidelog tier claim --accept records")]
    Claim(claim::Claim),
}

impl TierCommand {
    pub fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        running::run(async {
            match self {
                Self::List(verb) => verb.run(options).await,
                Self::Restore(verb) => verb.run(options).await,
                Self::Claim(verb) => verb.run(options).await,
                Self::Verify(verb) => verb.run(options).await,
            }
        })
    }
}
