//! `tidelog cluster`: health, brokers, replicas and leaders of the cluster.

mod bundle;
mod config;
mod fork;
mod health;
mod kept_defaults;
mod leaders;
mod members;
mod moves;
mod ok_to_stop;
mod outage;
mod owner;
mod recover;
pub mod targets;
mod upgrade;

use clap::Subcommand;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, running};

use self::bundle::Bundle;
use self::config::ConfigCommand;
use self::fork::Fork;
use self::health::Health;
use self::leaders::TransferLeader;
use self::moves::{Broker, Reassign};
use self::ok_to_stop::OkToStop;
use self::recover::Recover;
use crate::security::cluster::AccessCommand;

#[derive(Clone, Debug, Subcommand)]
pub enum ClusterCommand {
    /// Check that every broker answers, and that every partition has a leader and all replicas in sync. If not, exit with code 10.
    #[command(after_help = "Examples:
  tidelog cluster health
  tidelog cluster health --watch
  tidelog cluster health --exit-when-healthy --timeout 60")]
    Health(Health),
    /// Check that every partition and the metadata stay writable if a broker stops. If not, exit with code 10.
    #[command(after_help = "Example, before broker 3 is restarted:
  tidelog cluster ok-to-stop 3 --timeout 600")]
    OkToStop(OkToStop),
    /// List the brokers of the cluster and their state.
    Members(Connection),
    /// Show or change the defaults of topics and groups for the whole cluster.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Move a share of each topic to a broker that has joined the cluster.
    #[command(after_help = "Example:
  tidelog serve --node-id 4 --data-dir DIR --join BROKER1:7420
  tidelog cluster add 4")]
    Add(Broker),
    /// Move all replicas off a broker, then remove it from the cluster. If interrupted, run the command again to
    /// resume.
    ///
    /// If the broker's config keeps data longer than that of another broker, its value is set for the cluster.
    #[command(after_help = "Example:
  tidelog cluster remove 4")]
    Remove(Broker),
    /// Prepare the cluster for restarting a broker with an empty data directory. After the restart, the broker copies
    /// its replicas from the other brokers. From cluster version 3 on, a restart with the old directory cancels this.
    ///
    /// If the broker's config keeps data longer than that of another broker, its value is set for the cluster.
    #[command(after_help = "Example, after the disk of broker 2 was replaced:
  tidelog cluster replace 2
  tidelog serve --node-id 2 --data-dir NEW --join BROKER1:7420")]
    Replace(Broker),
    /// Transfer leadership of a partition to another replica.
    #[command(after_help = "Example:
  tidelog cluster transfer-leader orders/0 2")]
    TransferLeader(TransferLeader),
    /// Move a partition to other brokers, and wait until the move completes. If you interrupt the command, the brokers
    /// still complete the move.
    #[command(after_help = "Example:
  tidelog cluster reassign orders/0 4,2,3")]
    Reassign(Reassign),
    /// Balance racks, topics and bytes across all brokers, then transfer leadership of each partition to its preferred
    /// replica.
    Rebalance(Connection),
    /// Recover after a majority of the replicas is permanently lost (data loss possible).
    #[command(after_help = "Examples:
  tidelog cluster recover --all --dry-run
  tidelog cluster recover --all --accept-loss
  tidelog cluster recover orders/0 --accept-loss
If the metadata group has no leader, run this first:
  tidelog cluster recover --data-dir DIR --accept-loss")]
    Recover(Recover),
    /// Turn a copy of a broker's data directory into a broker of a separate cluster, for a restore or a drill.
    ///
    /// Run it on each copy before its first start. A fork never talks to the brokers that it came from. If the copies
    /// are of different moments, records from after the oldest one may be lost.
    #[command(after_help = "Example, with the copy of each broker:
  tidelog cluster fork --data-dir DIR --name may-3")]
    Fork(Fork),
    /// Finalize an upgrade: enable new features once all brokers run the new version. This cannot be undone.
    ///
    /// Until you run this command, brokers can be downgraded to the old version. Afterwards, a broker with the old
    /// version cannot join the cluster.
    #[command(after_help = "Example, after every broker was started with the new program:
  tidelog cluster health
  tidelog cluster upgrade")]
    Upgrade(Connection),
    /// Write a support bundle: health, alerts, brokers, topics, groups, configs and metrics in one file.
    ///
    /// The bundle contains no records, no values of secret configs, and no metadata of committed offsets. It does
    /// contain addresses, paths, and the names of topics, groups and clients, so review it before you share it. The
    /// bundle lists anything that could not be collected.
    #[command(after_help = "Examples:
  tidelog cluster bundle
  tidelog cluster bundle --to /tmp/orders-are-late.tar.gz")]
    Bundle(Bundle),
    #[command(flatten)]
    Access(AccessCommand),
}

impl ClusterCommand {
    pub fn run(self, options: Options) -> Result<Outcome, CommandError> {
        match self {
            Self::Health(health) => running::run(health.run(options)),
            Self::OkToStop(check) => running::run(check.run(options)),
            Self::Members(connection) => running::run(members::list(connection, options)),
            Self::Config(command) => running::run(command.run(options)),
            Self::Add(broker) => running::run_moves(async move || broker.add(options).await),
            Self::Remove(broker) => running::run_moves(async move || broker.remove(options).await),
            Self::Replace(broker) => running::run(broker.replace(options)),
            Self::TransferLeader(transfer) => running::run(transfer.run(options)),
            Self::Reassign(reassign) => running::run_moves(async move || reassign.run(options).await),
            Self::Rebalance(connection) => running::run_moves(async move || {
                leaders::rebalance(&connection.admin().await?, options, leaders::Offline::Report).await
            }),
            Self::Recover(recover) => running::run(recover.run(options)),
            Self::Fork(fork) => fork.run(options),
            Self::Upgrade(connection) => running::run(upgrade::finalize(connection, options)),
            Self::Access(command) => command.run(options),
            Self::Bundle(bundle) => running::run(bundle.run(options)),
        }
    }
}
