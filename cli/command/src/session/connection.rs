//! Decides which cluster a command uses, and connects to it.

use std::collections::BTreeSet;
use std::env;
use std::fmt;
use std::io::{self, IsTerminal as _};

use clap::Args;
use tidelog_client::{Admin, CallError, Client, ClientBuilder, Credentials, Queue};
use tidelog_raft::peers::OPERATOR_WINDOW_BYTES;

use crate::error::{CommandError, DevError};
use crate::session::contexts::{Contexts, contexts_path};
use crate::session::credential_files::CredentialFiles;
use crate::session::dev_cluster::DevState;
use crate::session::trust::Trust;
use crate::session::{http_port, sessions};
use crate::terminal::note;

/// The default address of a broker.
const DEFAULT_BOOTSTRAP: &str = "127.0.0.1:7420";

/// The retry limit for a request. It is high enough to outlast an election, yet low enough to fail soon if no broker is
/// running.
const RETRIES_MAX: u32 = 5;

/// Selects the cluster. In order of precedence: `--bootstrap` or `--context`, TIDELOG_BOOTSTRAP, TIDELOG_CONTEXT, the
/// current context, the running cluster of `tidelog dev`, 127.0.0.1:7420.
#[derive(Clone, Debug, Default, Args)]
pub struct Connection {
    /// Addresses of the bootstrap brokers. The defaults, in order of precedence, are --context, TIDELOG_BOOTSTRAP,
    /// TIDELOG_CONTEXT, the current context, the running cluster of `tidelog dev`, 127.0.0.1:7420.
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        conflicts_with = "context",
        help_heading = "Connection",
        aliases = ["bootstrap-server", "brokers", "broker-list"],
        short_alias = 'b'
    )]
    bootstrap: Option<String>,
    /// Named cluster to connect to; `tidelog context add` creates one.
    #[arg(long, value_name = "NAME", help_heading = "Connection")]
    context: Option<String>,
    #[command(flatten)]
    files: CredentialFiles,
    /// Whether this is the second cluster of a command.
    #[arg(skip)]
    is_second: bool,
}

/// The selected cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// The bootstrap addresses, separated by commas.
    pub addresses: String,
    pub chosen_by: ChosenBy,
}

/// The setting that selected a cluster. If it is a flag or an environment variable, the variant holds its value: either
/// addresses or a context name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChosenBy {
    BootstrapFlag(String),
    ContextFlag(String),
    BootstrapVariable(String),
    ContextVariable(String),
    /// The current context.
    ContextInUse(String),
    /// The running cluster of `tidelog dev`, with its addresses.
    LocalCluster(String),
    Default,
}

impl ChosenBy {
    /// Returns the name under which this setting appears in JSON output.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::BootstrapFlag(_) => "--bootstrap",
            Self::ContextFlag(_) => "--context",
            Self::BootstrapVariable(_) => "TIDELOG_BOOTSTRAP",
            Self::ContextVariable(_) => "TIDELOG_CONTEXT",
            Self::ContextInUse(_) => "context",
            Self::LocalCluster(_) => "dev",
            Self::Default => "default",
        }
    }

    /// Returns the context that selected the cluster, if any.
    pub fn context(&self) -> Option<&str> {
        match self {
            Self::ContextFlag(name) | Self::ContextVariable(name) | Self::ContextInUse(name) => Some(name),
            Self::BootstrapFlag(_) | Self::BootstrapVariable(_) | Self::LocalCluster(_) | Self::Default => None,
        }
    }

    /// Returns the bootstrap addresses.
    ///
    /// # Errors
    /// There is no such context.
    pub fn addresses(&self) -> Result<String, CommandError> {
        match self {
            Self::BootstrapFlag(addresses) | Self::BootstrapVariable(addresses) | Self::LocalCluster(addresses) => {
                Ok(addresses.clone())
            }
            Self::ContextFlag(name) | Self::ContextVariable(name) | Self::ContextInUse(name) => {
                Ok(Contexts::load(&contexts_path()?)?.addresses(name)?.to_owned())
            }
            Self::Default => Ok(DEFAULT_BOOTSTRAP.to_owned()),
        }
    }

    /// Returns the addresses of a running `tidelog dev` cluster, if a context or an environment variable sends commands
    /// to a different cluster at `addresses`.
    pub fn overrides_local_cluster(&self, addresses: &str) -> Result<Option<String>, CommandError> {
        match self {
            Self::BootstrapVariable(_) | Self::ContextVariable(_) | Self::ContextInUse(_) => {
                Ok(local_cluster()?.filter(|local| !shares_broker(local, addresses)))
            }
            Self::BootstrapFlag(_) | Self::ContextFlag(_) | Self::LocalCluster(_) | Self::Default => Ok(None),
        }
    }
}

impl Cluster {
    /// Returns the cluster that commands use when neither `--bootstrap` nor `--context` is passed.
    pub fn in_use() -> Result<Self, CommandError> {
        Connection::default().cluster()
    }

    /// Checks whether a context or an environment variable directs commands away from a running `tidelog dev` cluster.
    /// If so, returns the addresses of the `tidelog dev` cluster.
    pub fn overrides_local_cluster(&self) -> Result<Option<String>, CommandError> {
        self.chosen_by.overrides_local_cluster(&self.addresses)
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.addresses)?;
        match &self.chosen_by {
            ChosenBy::BootstrapFlag(_) | ChosenBy::Default => Ok(()),
            ChosenBy::BootstrapVariable(_) => f.write_str(" (TIDELOG_BOOTSTRAP)"),
            ChosenBy::ContextVariable(name) => write!(f, " (context {name}, from TIDELOG_CONTEXT)"),
            ChosenBy::ContextFlag(name) | ChosenBy::ContextInUse(name) => write!(f, " (context {name})"),
            ChosenBy::LocalCluster(_) => f.write_str(" (the local cluster of tidelog dev)"),
        }
    }
}

/// Returns the addresses of the running local brokers; `None` if none runs.
fn local_cluster() -> Result<Option<String>, CommandError> {
    // Without a home directory, `tidelog dev` has nowhere to store its state, so there is no local cluster.
    if contexts_path().is_err() {
        return Ok(None);
    }
    Ok(DevState::load()?.and_then(|cluster| cluster.bootstrap()))
}

/// Sets the flow control window for which brokers reserve connections.
pub const fn as_operator(builder: ClientBuilder) -> ClientBuilder {
    builder.window_bytes(OPERATOR_WINDOW_BYTES, 4 * OPERATOR_WINDOW_BYTES)
}

/// Checks whether two lists of addresses have a broker in common.
pub fn shares_broker(one: &str, other: &str) -> bool {
    let addresses = |text: &str| -> BTreeSet<String> {
        let addresses = Client::builder(text.replace("localhost", "127.0.0.1")).addresses();
        addresses.unwrap_or_default().into_iter().collect()
    };
    !addresses(one).is_disjoint(&addresses(other))
}

impl Connection {
    /// Selects the second cluster of a command, which never gets the credentials of the environment.
    pub fn second(bootstrap: Option<String>, context: Option<String>) -> Self {
        Self { bootstrap, context, files: CredentialFiles::default(), is_second: true }
    }

    /// Selects the cluster in the order that [`Connection`] describes.
    pub fn cluster(&self) -> Result<Cluster, CommandError> {
        let chosen_by = self.chosen_by()?;
        Ok(Cluster { addresses: chosen_by.addresses()?, chosen_by })
    }

    /// Returns the setting that selects the cluster.
    pub fn chosen_by(&self) -> Result<ChosenBy, CommandError> {
        let variable = |name| env::var(name).ok().filter(|text| !text.is_empty());
        let flag = self.bootstrap.clone().map(ChosenBy::BootstrapFlag);
        let flag = flag.or_else(|| self.context.clone().map(ChosenBy::ContextFlag));
        let set = flag.or_else(|| variable("TIDELOG_BOOTSTRAP").map(ChosenBy::BootstrapVariable));
        if let Some(set) = set.or_else(|| variable("TIDELOG_CONTEXT").map(ChosenBy::ContextVariable)) {
            return Ok(set);
        }
        // Contexts are stored under the home directory. Without one, there are no contexts.
        let contexts = contexts_path().map_or_else(|_| Ok(Contexts::default()), |path| Contexts::load(&path))?;
        Ok(match contexts.current {
            Some(current) => ChosenBy::ContextInUse(current),
            None => local_cluster()?.map_or(ChosenBy::Default, ChosenBy::LocalCluster),
        })
    }

    /// Returns the credentials and the TLS settings for the selected cluster.
    pub fn trust(&self, cluster: &Cluster) -> Result<Trust, CommandError> {
        let contexts = cluster
            .chosen_by
            .context()
            .map(|name| Ok::<_, CommandError>(Contexts::load(&contexts_path()?)?.files.remove(name)));
        let of_context = contexts.transpose()?.flatten().unwrap_or_default();
        // The variables are meant neither for a second cluster, nor for the one that `tidelog dev` has started.
        let is_other = self.is_second || matches!(cluster.chosen_by, ChosenBy::LocalCluster(_));
        let of_variables = if is_other { CredentialFiles::default() } else { CredentialFiles::from_environment() };
        let of_local_cluster = match cluster.chosen_by {
            ChosenBy::LocalCluster(_) => DevState::load()?.and_then(|state| state.required_ca_file()),
            _ => None,
        };
        let of_local_cluster = CredentialFiles::by_key(|key| of_local_cluster.clone().filter(|_| key == "ca_file"));
        let tls = self.files.or(&of_variables).or(&of_context).or(&of_local_cluster).tls(&cluster.addresses)?;
        let token = self.files.token_file.clone().map(Credentials::token_file);
        let token = token.or_else(|| Credentials::from_environment().filter(|_| !is_other));
        let token = token.or_else(|| of_context.token_file.clone().map(Credentials::token_file));
        let mut trust = Trust { credentials: Credentials::default(), tls, has_token: token.is_some() };
        let session =
            || sessions::find(trust.destination(&cluster.addresses)).map(|token| Credentials::token(token.expose()));
        // A client certificate is meant to identify the user, but brokers would prefer a token.
        let has_certificate = self.files.or(&of_variables).entries().any(|(key, _)| key == "cert_file");
        trust.credentials = token.or_else(|| session().filter(|_| !has_certificate)).unwrap_or_default();
        Ok(trust)
    }

    /// Connects to the selected cluster, to describe and manage it. That also works while clients hold all connections.
    pub async fn admin(&self) -> Result<Admin, CommandError> {
        Ok(self.connect_with(as_operator).await?.admin())
    }

    /// Connects to the selected cluster, and opens an existing queue.
    pub async fn queue(&self, name: &str) -> Result<Queue, CommandError> {
        Ok(self.connect().await?.queue(name).open().await?)
    }

    /// Connects to the selected cluster.
    pub async fn connect(&self) -> Result<Client, CommandError> {
        self.connect_with(|builder| builder).await
    }

    /// Connects like [`Connection::connect`], but lets `set` change the client settings.
    pub async fn connect_with(&self, set: impl FnOnce(ClientBuilder) -> ClientBuilder) -> Result<Client, CommandError> {
        let cluster = self.cluster()?;
        if io::stderr().is_terminal()
            && let Some(local) = cluster.overrides_local_cluster()?
        {
            note(format_args!(
                "this uses the cluster at {cluster}; to use the local one of tidelog dev, add --bootstrap {local}"
            ));
        }
        let builder = set(self.trust(&cluster)?.client(cluster.addresses.clone()).retries_max(RETRIES_MAX));
        match builder.connect().await {
            Ok(client) => Ok(client),
            Err(error @ CallError::Address { .. }) => {
                Err(CommandError::Connect { addresses: cluster.to_string(), error })
            }
            Err(error) if let Some(refused) = CommandError::unauthenticated(&error) => {
                let is_local = matches!(cluster.chosen_by, ChosenBy::LocalCluster(_));
                match DevState::load().ok().flatten() {
                    Some(state) if is_local && refused.to_string().contains("set TIDELOG_TOKEN_FILE") => {
                        Err(DevError::LoginRequired { login: state.login_command() }.into())
                    }
                    _ => Err(refused),
                }
            }
            Err(error) => Err(match http_port::find(&cluster.addresses).await {
                Some(address) => CommandError::HttpPort { address },
                None => CommandError::Connect { addresses: cluster.to_string(), error },
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_are_shown_with_the_setting_that_selected_them() {
        let shown = |by: fn(String) -> ChosenBy, set: &str| {
            Cluster { addresses: "h:1".to_owned(), chosen_by: by(set.to_owned()) }.to_string()
        };
        assert_eq!(shown(ChosenBy::BootstrapFlag, "h:1"), "h:1");
        assert_eq!(shown(ChosenBy::BootstrapVariable, "h:1"), "h:1 (TIDELOG_BOOTSTRAP)");
        assert_eq!(shown(ChosenBy::ContextInUse, "prod"), "h:1 (context prod)");
        assert_eq!(shown(ChosenBy::ContextVariable, "prod"), "h:1 (context prod, from TIDELOG_CONTEXT)");
    }

    #[test]
    fn a_variable_with_an_address_of_the_local_cluster_selects_the_local_cluster() {
        assert!(shares_broker("127.0.0.1:7420,127.0.0.1:7421", "localhost"));
        assert!(!shares_broker("127.0.0.1:7420", "127.0.0.1:1"));
    }
}
