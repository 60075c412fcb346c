//! The commands of `tidelog`. This crate has those that run brokers, and backups; `tidelog-transfer` and
//! `tidelog-admin` have the others.

pub(crate) mod backup;
pub(crate) mod broker;
pub(crate) mod demo;
pub(crate) mod dev;
pub(crate) mod shell;

use clap::Subcommand;
use tidelog_admin::{
    amqp, cluster, context, definitions, group, log, mirror, monitoring, security, tier, topic, transaction,
};
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;
use tidelog_command::terminal::warnings::show_client_warnings;
use tidelog_transfer::{bench, consume, produce, queue, replay, route};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a demo: start three brokers, produce text, kill a leader, consume everything, and check every record.
    ///
    /// The brokers run in this process and stop at the end. Each line of an input file becomes a record, with the
    /// file's path as its key.
    #[command(after_help = "Examples:
  tidelog demo
  tidelog demo /var/log --data-dir demo-data")]
    Demo(demo::Demo),
    /// Run a local cluster of broker processes, and inject faults: kill, pause or disconnect brokers.
    #[command(subcommand)]
    Dev(dev::DevCommand),
    /// Run a broker. A single broker is a complete cluster.
    ///
    /// Flags override environment variables, which override the config file. The variable for a config is TIDELOG_ plus
    /// its name in upper case: TIDELOG_NODE_ID sets node_id.
    ///
    /// Once the broker is ready, it writes its addresses to standard output. It logs to standard error: TIDELOG_LOG
    /// sets the log filter (default: info), and TIDELOG_LOG_FORMAT=json writes one JSON object per line.
    ///
    /// SIGINT or SIGTERM starts a clean shutdown; a second signal stops the broker at once. With TLS or JWTs,
    /// SIGHUP makes the broker read its certificates and keys again.
    #[command(after_help = "Examples:
  tidelog serve --data-dir data
  tidelog serve --dev
  tidelog serve --config tidelog.toml --listen 0.0.0.0:7420 \\
    --advertise broker1.example:7420")]
    Serve(Box<broker::serve::Serve>),
    /// Create, list, describe, alter and delete topics.
    #[command(subcommand)]
    Topic(Box<topic::TopicCommand>),
    Produce(Box<produce::Produce>),
    Consume(Box<consume::Consume>),
    Replay(Box<replay::Replay>),
    Route(Box<route::Route>),
    Export(Box<definitions::Export>),
    Apply(Box<definitions::Apply>),
    /// Back up a topic or the whole cluster to a directory, while clients keep running.
    ///
    /// The backup ends at the current log end offsets. Each partition is written to a file in Kafka's log format; a
    /// partition above 2 GiB is split into several files. The backup includes the committed offsets of consumer groups,
    /// and the queues of the topic with their state and dead letters. Only with --cluster does it have users, and AMQP
    /// exchanges, bindings and queue arguments.
    ///
    /// Records of aborted transactions are left out, and a partition with an open transaction ends before it.
    #[command(after_help = "Example:
  tidelog backup orders /backups/orders-2026-12-18")]
    #[command(override_usage = "tidelog backup [OPTIONS] <TOPIC> <DIR>
       tidelog backup [OPTIONS] --cluster <DIR>")]
    Backup(backup::Backup),
    /// Restore a topic or a cluster from a backup, with the same partitions, records, timestamps and configs.
    ///
    /// The restored records are renumbered from offset 0, so offsets saved for the old topic do not apply to the new
    /// one. The output shows how far the offsets of each partition moved. With --groups, the committed offsets of
    /// consumer groups are converted to the new numbering and restored too.
    #[command(after_help = "Examples:
  tidelog restore orders /backups/orders-2026-12-18
  tidelog restore orders /backups/orders-2026-12-18 --groups")]
    #[command(override_usage = "tidelog restore [OPTIONS] <TOPIC> <DIR>
       tidelog restore [OPTIONS] --cluster <DIR>")]
    Restore(backup::Restore),
    /// Restore topics or a whole cluster from the object store of tiered storage, and list and verify what it has.
    #[command(subcommand)]
    Tier(Box<tier::TierCommand>),
    /// Copy topics and groups from Kafka or another Tidelog at the same offsets, to move in or to keep a standby.
    #[command(subcommand)]
    Mirror(Box<mirror::MirrorCommand>),
    /// List, describe and delete consumer groups, and reset their offsets.
    #[command(subcommand)]
    Group(Box<group::GroupCommand>),
    /// Manage queues, consume their records one by one, submit tasks, and redrive dead letters.
    #[command(subcommand)]
    Queue(Box<queue::QueueCommand>),
    /// Manage the definitions, policies and connections of AMQP (RabbitMQ) clients.
    #[command(subcommand)]
    Amqp(Box<amqp::AmqpCommand>),
    /// List and describe transactions, and end those that hold back consumers.
    #[command(subcommand)]
    Transaction(Box<transaction::TransactionCommand>),
    /// Check the cluster's health, manage brokers, replicas and leaders, and secure the cluster.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Log in with a password. Later commands for the same cluster use the session, which lasts 12 hours by default.
    #[command(after_help = "Examples:
  tidelog login
  tidelog login --user ana --password-stdin < password.txt")]
    Login(Box<security::login::Login>),
    /// Forget the session of `tidelog login`.
    Logout(Box<Connection>),
    /// Show the user and the roles with which commands run.
    Whoami(Box<Connection>),
    /// Create, list, change and delete users.
    #[command(subcommand)]
    User(Box<security::user::UserCommand>),
    /// Create, list and delete roles.
    #[command(subcommand)]
    Role(Box<security::role::RoleCommand>),
    /// Allow and deny operations to users and roles.
    #[command(subcommand)]
    Acl(Box<security::acl::AclCommand>),
    /// Create, list and revoke the tokens with which programs authenticate.
    #[command(subcommand)]
    Token(Box<security::token::TokenCommand>),
    /// Limit the rates of users.
    #[command(subcommand)]
    Quota(Box<security::quota::QuotaCommand>),
    /// Monitor brokers, topics, consumer groups and queues: leaders, throughput, lag and backlog. Press `q` to quit.
    #[command(after_help = "Examples:
  tidelog top
  tidelog top --rounds 1 --output json")]
    Top(monitoring::top::Top),
    /// List active alerts.
    #[command(subcommand)]
    Alert(monitoring::alert::AlertCommand),
    /// Check that one broker serves clients, without a login. Exit with code 10 if it does not.
    Ready(monitoring::ready::Ready),
    /// Measure throughput and latency.
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Manage contexts: saved names for cluster addresses, for use with --context.
    #[command(subcommand)]
    Context(context::ContextCommand),
    /// Check and print broker configs.
    #[command(subcommand)]
    Config(broker::config::ConfigCommand),
    /// Inspect segment files offline.
    #[command(subcommand)]
    Log(log::LogCommand),
    /// Print a shell completion script.
    #[command(after_help = "Examples:
  mkdir -p ~/.local/share/bash-completion/completions
  tidelog completions bash \\
    > ~/.local/share/bash-completion/completions/tidelog")]
    Completions(shell::completions::Completions),
    /// Write the manual pages, one for each command.
    #[command(after_help = "Example:
  tidelog manual ~/.local/share/man/man1")]
    Manual(shell::manual::Manual),
}

impl Command {
    /// Runs the command. `program` returns the definition of the whole command line.
    pub(crate) fn run(self, options: Options, program: fn() -> clap::Command) -> Result<Outcome, CommandError> {
        if matches!(self, Self::Consume(_) | Self::Replay(_) | Self::Route(_) | Self::Backup(_) | Self::Queue(_)) {
            show_client_warnings();
        }
        match self {
            Self::Demo(command) => command.run(options),
            Self::Dev(command) => command.run(options),
            Self::Serve(command) => command.run(options),
            Self::Topic(command) => command.run(options),
            Self::Produce(command) => command.run(options),
            Self::Consume(command) => command.run(options),
            Self::Replay(command) => command.run(options),
            Self::Route(command) => command.run(options),
            Self::Export(command) => command.run(options),
            Self::Apply(command) => command.run(options),
            Self::Backup(command) => command.run(options),
            Self::Restore(command) => command.run(options),
            Self::Tier(command) => command.run(options),
            Self::Mirror(command) => command.run(options),
            Self::Group(command) => command.run(options),
            Self::Queue(command) => command.run(options),
            Self::Amqp(command) => command.run(options),
            Self::Transaction(command) => command.run(options),
            Self::Cluster(command) => command.run(options),
            Self::Login(command) => command.run(options),
            Self::Logout(connection) => security::login::logout(&connection, options),
            Self::Whoami(connection) => security::login::whoami(&connection, options),
            Self::User(command) => command.run(options),
            Self::Role(command) => command.run(options),
            Self::Acl(command) => command.run(options),
            Self::Token(command) => command.run(options),
            Self::Quota(command) => command.run(options),
            Self::Top(command) => command.run(options),
            Self::Alert(command) => command.run(options),
            Self::Ready(command) => command.run(options),
            Self::Bench(command) => command.run(options),
            Self::Context(command) => command.run(options),
            Self::Config(command) => command.run(options),
            Self::Log(command) => command.run(options),
            Self::Completions(command) => command.run(options, program()),
            Self::Manual(command) => command.run(options, program()),
        }
    }
}
