//! `tidelog mirror alter`, `pause`, `resume` and `delete`.

use clap::Args;
use serde_json::json;
use tidelog_client::{MirrorSettings, MirrorState};
use tidelog_command::error::CommandError;
use tidelog_command::flags::values;
use tidelog_command::flags::values::key_value;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;
use tidelog_command::terminal::note;

#[derive(Clone, Debug, Args)]
pub struct Put {
    /// Name of the mirror.
    pub(super) name: String,
    /// File in the brokers' mirror_sources_dir, without .toml [default: the name of the mirror].
    #[arg(long, value_name = "SOURCE")]
    source: Option<String>,
    /// Copy the topics whose whole name matches, also those that are created later [default: all].
    #[arg(long, value_name = "REGEX")]
    topics: Option<String>,
    /// Leave out the topics whose whole name matches.
    #[arg(long, value_name = "REGEX")]
    exclude: Option<String>,
    /// Copy the groups and queues whose whole name matches; '' for none [default: all].
    #[arg(long, value_name = "REGEX")]
    groups: Option<String>,
    /// Number of replicas of new topics [default: 3, but at most the number of brokers].
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=7))]
    replication_factor: Option<u32>,
    /// Config of new topics, which takes precedence over that of the source. Can be repeated.
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
    /// Delete records by the retention of the topics here, and not when the source deletes them.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    own_retention: Option<bool>,
    /// Most bytes that each broker fetches in a second, such as 20MiB; 0 for no limit [default: 0].
    #[arg(long, value_name = "SIZE", value_parser = values::bytes)]
    rate: Option<u32>,
    /// Make this cluster the standby of a Tidelog source. Its promotion then also takes over the source's logins,
    /// cluster configs and AMQP topology. Until then, it refuses AMQP clients and the source's groups.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) standby: Option<bool>,
    #[command(flatten)]
    pub(super) connection: Connection,
}

#[derive(Clone, Debug, Args)]
pub struct Named {
    /// Name of the mirror.
    name: String,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Clone, Debug, Args)]
pub struct Resume {
    /// Let the partitions that have stopped at deleted records or tombstones continue without them.
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    mirror: Named,
}

impl Put {
    pub(super) async fn alter(&self, options: Options) -> Result<Outcome, CommandError> {
        let admin = self.connection.admin().await?;
        admin.alter_mirror(&self.name, self.settings()).await?;
        done(options, &self.name, "altered")
    }

    pub(super) fn settings(&self) -> MirrorSettings {
        let mut settings = MirrorSettings::default();
        settings.source.clone_from(&self.source);
        settings.topics.clone_from(&self.topics);
        settings.excluded_topics.clone_from(&self.exclude);
        settings.groups.clone_from(&self.groups);
        settings.replication_factor = self.replication_factor;
        settings.configs.clone_from(&self.config);
        settings.own_retention = self.own_retention;
        settings.rate_bytes = self.rate.map(u64::from);
        settings.standby = self.standby;
        settings
    }
}

impl Named {
    pub(super) async fn pause(&self, options: Options) -> Result<Outcome, CommandError> {
        self.connection.admin().await?.pause_mirror(&self.name).await?;
        done(options, &self.name, "paused")
    }

    pub(super) async fn delete(&self, options: Options) -> Result<Outcome, CommandError> {
        self.connection.admin().await?.delete_mirror(&self.name).await?;
        done(options, &self.name, "deleted")
    }
}

impl Resume {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let Named { name, connection } = &self.mirror;
        let admin = connection.admin().await?;
        admin.resume_mirror(name, self.accept_loss).await?;
        if !self.accept_loss {
            let partitions = admin.describe_mirror(name).await?.partitions;
            if let Some(it) = partitions.into_iter().find(|partition| partition.state == MirrorState::Stopped) {
                note(format_args!(
                    "{}/{} is still stopped: {}",
                    it.topic,
                    it.partition,
                    it.problem.unwrap_or_default()
                ));
            }
        }
        done(options, name, "resumed")
    }
}

fn done(options: Options, name: &str, what: &str) -> Result<Outcome, CommandError> {
    options.print_line(format_args!("mirror {name} was {what}"), || json!({ "type": what, "mirror": name }))
}
