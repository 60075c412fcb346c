//! `tidelog dev`: runs a local cluster of broker processes, and injects faults.
//!
//! - `up`: brings the cluster to the requested size and settings, with `ports` and `start`
//! - `cluster`: faults, restarts and stops; `logs`: the brokers' logs
//! - `survey`: measures the state of each broker, with `access` and `majority`; `report` prints it

mod access;
mod cluster;
mod logs;
mod majority;
mod ports;
mod report;
mod start;
mod survey;
mod up;

use std::path::Path;

use clap::{Args, Subcommand};
use serde_json::json;
use tidelog_command::error::{CommandError, UsageError};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::dev_cluster::variables::Assignment;
use tidelog_command::session::running;
use tidelog_command::terminal::{Output, unoptimised};

pub(crate) use self::cluster::DevCluster;
use self::survey::{BrokerState, Survey};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum DevCommand {
    /// Start the cluster and wait until it is ready. If it is partly running, start or resume the other brokers.
    ///
    /// The cluster remembers --config, --set, --port and --secure, and variables that set broker configs, such as
    /// TIDELOG_NUM_PARTITIONS. If the settings or the config file have changed, running brokers are restarted.
    ///
    /// Unlike other brokers, these create a topic when it is first produced to, and their consoles allow changes.
    #[command(after_help = "Examples:
  tidelog dev up
  tidelog dev up --config tidelog.toml --set num_partitions=6
  tidelog dev up --secure
  tidelog dev up -n 5 --data-dir /tmp/five")]
    Up(up::Up),
    /// Show the state, the address and the console of every broker, and the remembered settings.
    Status,
    /// Print the logs of the brokers, merged by time.
    #[command(after_help = "Examples:
  tidelog dev logs
  tidelog dev logs 2 --tail 20")]
    Logs(logs::Logs),
    /// Kill a broker (SIGKILL).
    Kill(Node),
    /// Restart a broker with a clean shutdown, or start it if it is down. It gets the settings of `tidelog dev up`.
    Restart(Restart),
    /// Pause a broker (SIGSTOP). It keeps its connections, but does not answer.
    Pause(Node),
    /// Resume a paused broker (SIGCONT).
    Resume(Node),
    /// Cut the network link between two brokers. Clients still reach both.
    #[command(after_help = "Examples:
  tidelog dev cut 1 2
  tidelog dev cut 1 2 --one-way    # only from 1 to 2")]
    Cut(Cut),
    /// Restore all network links.
    Heal,
    /// Stop all brokers with a clean shutdown. Their data, ports and settings are kept.
    Down,
    /// Stop all brokers, and delete their data and settings.
    Purge(Purge),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Restart {
    /// ID of the broker.
    #[arg(value_name = "N")]
    node: u32,
    /// Give only this broker another config, until its next restart or `tidelog dev up`; repeat it for several.
    #[arg(long, value_name = "KEY=VALUE", value_parser = Assignment::parse)]
    set: Vec<Assignment>,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Node {
    /// ID of the broker.
    #[arg(value_name = "N")]
    node: u32,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Cut {
    /// One broker.
    #[arg(value_name = "A")]
    from: u32,
    /// The other broker.
    #[arg(value_name = "B")]
    to: u32,
    /// Cut only the direction from A to B.
    #[arg(long)]
    one_way: bool,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Purge {
    /// Confirm the deletion.
    #[arg(long)]
    yes: bool,
}

impl DevCommand {
    pub(crate) fn run(self, options: Options) -> Result<Outcome, CommandError> {
        running::run(self.run_async(options))
    }

    async fn run_async(self, options: Options) -> Result<Outcome, CommandError> {
        let mut output = Output::new(options.output);
        let mut say = |text: String, node: Option<u32>, event: &str| {
            output.line(&text, || json!({ "type": "dev", "event": event, "node": node }))
        };
        let checks_majority = matches!(self, Self::Kill(_) | Self::Pause(_) | Self::Cut(_) | Self::Restart(_));
        match self {
            Self::Up(up) => {
                unoptimised::warn();
                let state = up.run(&mut output).await?;
                let outcome = report::up(&state, &mut output).await?;
                return output.finish().map(|()| outcome);
            }
            Self::Status => report::status(&DevCluster::last()?.state, &mut output).await?,
            Self::Logs(logs) => logs.run(DevCluster::last()?.state, &mut output).await?,
            Self::Kill(Node { node }) => {
                DevCluster::last()?.kill(node).await?;
                say(format!("broker {node} was killed"), Some(node), "killed")?;
            }
            Self::Restart(Restart { node, set }) => {
                let mut cluster = DevCluster::last()?;
                report::note_unapplied_settings(&cluster.state);
                let is_ready = cluster.restart(node, &set).await? == BrokerState::Up;
                let waits = if is_ready { "" } else { ", and is not ready until it reaches a majority of the brokers" };
                say(format!("broker {node} was restarted{waits}"), Some(node), "restarted")?;
            }
            Self::Pause(Node { node }) => {
                DevCluster::last()?.pause(node).await?;
                let text = format!("broker {node} is paused; to resume it, run: tidelog dev resume {node}");
                say(text, Some(node), "paused")?;
            }
            Self::Resume(Node { node }) => {
                DevCluster::last()?.resume(node).await?;
                say(format!("broker {node} was resumed"), Some(node), "resumed")?;
            }
            Self::Cut(Cut { from, to, one_way }) => {
                DevCluster::last()?.cut(from, to, one_way).await?;
                let way = if one_way { "from broker" } else { "between brokers" };
                let and = if one_way { "to" } else { "and" };
                let text = format!("the link {way} {from} {and} {to} is cut; to restore it, run: tidelog dev heal");
                say(text, None, "cut")?;
            }
            Self::Heal => {
                DevCluster::last()?.heal().await?;
                say("all network links are restored".to_owned(), None, "healed")?;
            }
            Self::Down => {
                let mut cluster = DevCluster::last()?;
                cluster.down().await?;
                let data_dir = cluster.state.data_dir.display().to_string();
                say(format!("the cluster is down; its data is kept in {data_dir}"), None, "down")?;
            }
            Self::Purge(Purge { yes }) => {
                let mut cluster = DevCluster::last()?;
                let data_dir = cluster.state.data_dir.display().to_string();
                if !yes {
                    return Err(UsageError::PurgeUnconfirmed { data_dir }.into());
                }
                cluster.purge().await?;
                say(purged(&data_dir), None, "purged")?;
            }
        }
        if checks_majority {
            let state = DevCluster::last()?.state;
            report::warn_of_lost_majority(&state, &Survey::take(&state).await, &mut output)?;
        }
        output.finish()?;
        Ok(Outcome::Done)
    }
}

/// Describes the result of `dev purge`, which keeps a directory that has other files.
fn purged(data_dir: &str) -> String {
    if Path::new(data_dir).exists() {
        format!("the cluster is down, and its files in {data_dir} are deleted")
    } else {
        format!("the cluster is down, and {data_dir} is deleted")
    }
}
