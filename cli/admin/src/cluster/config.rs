//! `tidelog cluster config`: the defaults that hold for the whole cluster.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tidelog_client::{Client, ClusterConfig, ConfigChange};
use tidelog_command::error::CommandError;
use tidelog_command::flags::values::key_value;
use tidelog_command::losses::{Loss, Losses, Preview, records};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, as_operator};
use tidelog_command::terminal::{Output, Table};
use tidelog_command::topic_configs::own_configs;
use tidelog_command::views::health::is_deleted;
use tidelog_command::views::partitions::describe_listed;
use tidelog_command::views::text::listed;

/// Starts the keys of self-healing, which are no defaults of topics.
const HEAL_PREFIX: &str = "heal_";

/// The only other config of a cluster that is no default of topics.
const OFFSETS_RETENTION: &str = "offsets_retention_minutes";

#[derive(Clone, Debug, Subcommand)]
pub enum ConfigCommand {
    /// List the defaults in force, and where the config files of brokers differ.
    #[command(after_help = "Example:
  tidelog cluster config list")]
    List(Connection),
    /// Set defaults for all brokers, without a restart. They apply at once to every topic without its own value.
    #[command(after_help = "Examples:
  tidelog cluster config set retention_ms=3d --dry-run
  tidelog cluster config set retention_ms=30d offsets_retention_minutes=30d")]
    Set {
        /// A topic config, offsets_retention_minutes, queues_frozen, or for self-healing heal_after_ms,
        /// heal_disk_percent or heal_moves_max. Several are set atomically.
        #[arg(value_name = "KEY=VALUE", value_parser = key_value, required = true)]
        configs: Vec<(String, String)>,
        #[command(flatten)]
        change: Change,
    },
    /// Remove defaults of the cluster, so that the config files of the brokers apply again.
    #[command(after_help = "Example:
  tidelog cluster config reset retention_ms")]
    Reset {
        /// The configs to remove.
        #[arg(value_name = "KEY", required = true)]
        keys: Vec<String>,
        #[command(flatten)]
        change: Change,
    },
}

#[derive(Clone, Debug, Args)]
pub struct Change {
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    connection: Connection,
}

impl ConfigCommand {
    pub(super) async fn run(self, options: Options) -> Result<Outcome, CommandError> {
        let mut output = Output::new(options.output);
        match self {
            Self::List(connection) => {
                let client = connection.connect_with(as_operator).await?;
                print(&client.admin().describe_cluster_configs().await?, &mut output)?;
            }
            Self::Set { configs, change } => {
                let changes = configs.into_iter().map(|(key, value)| ConfigChange::Set { key, value });
                change.apply(changes.collect(), &mut output).await?;
            }
            Self::Reset { keys, change } => {
                change.apply(keys.into_iter().map(|key| ConfigChange::Reset { key }).collect(), &mut output).await?;
            }
        }
        output.finish()?;
        Ok(Outcome::Done)
    }
}

impl Change {
    async fn apply(&self, changes: Vec<ConfigChange>, output: &mut Output) -> Result<(), CommandError> {
        let client = self.connection.connect_with(as_operator).await?;
        let before = client.admin().describe_cluster_configs().await?;
        let mut changed = client.admin().validate_cluster_configs(changes.clone()).await?;
        changed.retain(|config| !before.contains(config));
        if self.preview.ends_with(losses(&client, &before, &changed), output).await? {
            return Ok(());
        }
        client.admin().alter_cluster_configs(changes).await?;
        if changed.is_empty() {
            output.heading("the cluster has these configs already")
        } else {
            print(&changed, output)
        }
    }
}

/// Looks up what groups, and topics without their own values, lose by the `changed` defaults.
async fn losses(client: &Client, before: &[ClusterConfig], changed: &[ClusterConfig]) -> Losses {
    let mut losses = Vec::new();
    let minutes =
        |configs: &[ClusterConfig]| configs.iter().find(|it| it.key == OFFSETS_RETENTION)?.value.parse::<u64>().ok();
    if let Some(minutes) = minutes(changed).filter(|new| Some(*new) < minutes(before)) {
        let text = format!("groups lose their offsets after {minutes} min without members");
        losses.push(Loss::new(text, json!({ "records": null })));
    }
    let topics = client.admin().list_topics(false).await?;
    for (topic, described) in topics.iter().zip(describe_listed(&client.admin(), &topics).await) {
        let own = match described {
            Err(error) if is_deleted(&error) => continue,
            described => own_configs(&described?),
        };
        let of_topics = changed.iter().filter(|it| it.key != OFFSETS_RETENTION && !it.key.starts_with(HEAL_PREFIX));
        let inherited = of_topics.filter(|it| !own.contains_key(&it.key));
        let changes: Vec<_> =
            inherited.map(|it| ConfigChange::Set { key: it.key.clone(), value: it.value.clone() }).collect();
        if !changes.is_empty() {
            losses.extend(records::of_configs(client, topic.name.as_str(), &changes).await?);
        }
    }
    Ok(losses)
}

fn print(configs: &[ClusterConfig], output: &mut Output) -> Result<(), CommandError> {
    let mut table = Table::new(&["CONFIG", "VALUE", "FROM"]);
    for config in configs {
        table.row([config.key.clone(), config.value.clone(), source(config)], object(config));
    }
    table.write(output)
}

fn source(config: &ClusterConfig) -> String {
    if config.is_set {
        return "cluster".to_owned();
    }
    if config.brokers.is_empty() {
        return "default".to_owned();
    }
    if BTreeSet::from_iter(config.brokers.values()).len() <= 1 {
        return "brokers".to_owned();
    }
    format!("brokers, which differ: {}", listed(config.brokers.iter().map(|(id, value)| format!("{id} has {value}"))))
}

fn object(config: &ClusterConfig) -> Value {
    let brokers: BTreeMap<_, _> = config.brokers.iter().map(|(id, value)| (id.to_string(), value)).collect();
    let ClusterConfig { key, value, is_set, .. } = config;
    json!({ "type": "config", "key": key, "value": value, "is_set": is_set, "brokers": brokers })
}
