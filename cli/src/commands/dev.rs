//! `tidelog dev`: runs a local cluster of broker processes, and injects faults.

mod cluster;
mod majority;

use std::env;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::json;

pub(crate) use self::cluster::DevCluster;
use crate::error::{CommandError, UsageError};
use crate::flags::values;
use crate::options::{Options, Outcome};
use crate::session::dev_cluster::DevState;
use crate::session::{ChosenBy, Connection, running};
use crate::terminal::{Output, Table, or_dash, unoptimised};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum DevCommand {
    /// Start the cluster and wait until it is ready. If it is partly running, start the brokers that are down.
    ///
    /// Unlike other brokers, these create a topic when it is first produced to, and their consoles allow changes.
    #[command(after_help = "Examples:
  tidelog dev up
  tidelog dev up -n 5 --data-dir /tmp/five")]
    Up(Up),
    /// Show the state, the address and the console of every broker.
    Status,
    /// Kill a broker (SIGKILL).
    Kill(Node),
    /// Restart a broker with a clean shutdown, or start it if it is down.
    Restart(Node),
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
    /// Stop all brokers with a clean shutdown. Their data and ports are kept.
    Down,
    /// Stop all brokers, and delete their data.
    Purge(Purge),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Up {
    /// Number of brokers [default: 3 for a new cluster; an existing cluster keeps its size].
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=9))]
    nodes: Option<u32>,
    /// Directory for the data [default: the directory used last time, or ~/.local/share/tidelog/dev].
    #[arg(long, value_name = "DIR", value_parser = values::path())]
    data_dir: Option<PathBuf>,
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
        let takes_away = matches!(self, Self::Kill(_) | Self::Pause(_) | Self::Cut(_));
        match self {
            Self::Up(up) => {
                unoptimised::warn();
                let mut cluster = DevCluster::open(up.data_dir.map_or_else(default_data_dir, Ok)?, up.nodes)?;
                cluster.up().await?;
                print_cluster(&cluster, &mut output)?;
            }
            Self::Status => print_status(&DevCluster::last()?, &mut output).await?,
            Self::Kill(Node { node }) => {
                DevCluster::last()?.kill(node).await?;
                say(format!("broker {node} was killed"), Some(node), "killed")?;
            }
            Self::Restart(Node { node }) => {
                DevCluster::last()?.restart(node).await?;
                say(format!("broker {node} was restarted"), Some(node), "restarted")?;
            }
            Self::Pause(Node { node }) => {
                DevCluster::last()?.pause(node).await?;
                say(
                    format!("broker {node} is paused; to resume it, run: tidelog dev resume {node}"),
                    Some(node),
                    "paused",
                )?;
            }
            Self::Resume(Node { node }) => {
                DevCluster::last()?.resume(node).await?;
                say(format!("broker {node} was resumed"), Some(node), "resumed")?;
            }
            Self::Cut(Cut { from, to, one_way }) => {
                DevCluster::last()?.cut(from, to, one_way).await?;
                let way = if one_way { "from broker" } else { "between brokers" };
                let and = if one_way { "to" } else { "and" };
                say(
                    format!("the link {way} {from} {and} {to} is cut; to restore it, run: tidelog dev heal"),
                    None,
                    "cut",
                )?;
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
                say(format!("the cluster is down, and {data_dir} is deleted"), None, "purged")?;
            }
        }
        if takes_away && let Some(text) = DevCluster::last()?.lost_majority() {
            output.line(&text, || json!({ "type": "dev", "event": "majority_lost", "warning": text }))?;
        }
        output.finish()?;
        Ok(Outcome::Done)
    }
}

/// Returns the data directory that `tidelog dev` used last, or the default directory if there is no saved state.
fn default_data_dir() -> Result<PathBuf, CommandError> {
    if let Some(last) = DevState::load()? {
        return Ok(last.data_dir);
    }
    let set = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let dir = set("XDG_DATA_HOME").or_else(|| set("HOME").map(|home| home.join(".local/share")));
    Ok(dir.ok_or(UsageError::NoConfigDir)?.join("tidelog/dev"))
}

fn print_cluster(cluster: &DevCluster, output: &mut Output) -> Result<(), CommandError> {
    for node in &cluster.state.nodes {
        let (id, address, http_address) = (node.id, node.address.to_string(), node.http_address.to_string());
        output.line(
            format_args!("broker {id} serves at {address}, its console at http://{http_address}/"),
            || json!({ "type": "broker", "node": id, "address": address, "http_address": http_address }),
        )?;
    }
    let data_dir = cluster.state.data_dir.display().to_string();
    if let Some(advice) = other_cluster(&cluster.state.bootstrap().unwrap_or_default())? {
        return output.line(
            format_args!("the cluster is up, data and logs in {data_dir}\n{advice}"),
            || json!({ "type": "dev", "event": "up", "data_dir": data_dir, "in_use": false, "warning": advice }),
        );
    }
    let text = format!(
        "the cluster is up, data and logs in {data_dir}; commands connect to it by default:
  tidelog topic create events -p 6
  echo hello | tidelog produce events
  tidelog consume events -o start
  tidelog dev kill 1"
    );
    output.line(text, || json!({ "type": "dev", "event": "up", "data_dir": data_dir, "in_use": true }))
}

/// Returns a warning if commands would not connect to the local cluster at `bootstrap`. The warning gives the reason,
/// and says how to switch.
fn other_cluster(bootstrap: &str) -> Result<Option<String>, CommandError> {
    let chosen_by = Connection::default().chosen_by()?;
    // A context that does not exist has no addresses.
    let addresses = chosen_by.addresses().unwrap_or_default();
    let is_other = chosen_by.overrides_local_cluster(&addresses)?.is_some();
    Ok(is_other.then(|| match &chosen_by {
        ChosenBy::ContextInUse(name) => format!(
            "commands do not use this cluster, since the current context is {name} ({addresses}); to change that:
  tidelog context add dev {bootstrap}
  tidelog context use dev"
        ),
        chosen_by => format!(
            "commands do not use this cluster, since {variable} is {}; unset {variable}, or add --bootstrap {bootstrap}",
            chosen_by.context().unwrap_or(&addresses),
            variable = chosen_by.name(),
        ),
    }))
}

async fn print_status(cluster: &DevCluster, output: &mut Output) -> Result<(), CommandError> {
    let mut table = Table::new(&["NODE", "STATE", "ADDRESS", "PID", "LEADS", "REPLICAS", "CUT OFF FROM", "CONSOLE"]);
    for node in &cluster.state.nodes {
        let state = cluster.state_of(node).name();
        let status = cluster.ask(node).await;
        let pid = node.process.filter(|process| process.is_alive()).map(|process| process.pid);
        let cuts: Vec<u32> =
            cluster.state.cuts.iter().filter(|(from, _)| *from == node.id).map(|(_, to)| *to).collect();
        let (leads, replicas) = status.as_ref().map(|status| (status.leader_count, status.replica_count)).unzip();
        table.row(
            [
                node.id.to_string(),
                state.to_owned(),
                node.address.to_string(),
                or_dash(pid),
                or_dash(leads),
                or_dash(replicas),
                or_dash(cuts.iter().map(u32::to_string).reduce(|all, next| format!("{all},{next}"))),
                format!("http://{}/", node.http_address),
            ],
            json!({
                "type": "broker",
                "node": node.id,
                "state": state,
                "address": node.address.to_string(),
                "http_address": node.http_address.to_string(),
                "pid": pid,
                "leads": leads,
                "replicas": replicas,
                "cut_off_from": cuts,
            }),
        );
    }
    table.write(output)
}
