//! `tidelog context`: named clusters.

use clap::Subcommand;
use serde_json::json;
use tidelog_client::Client;
use tidelog_command::error::{CommandError, ContextError};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::credential_files::{CredentialFiles, is_https};
use tidelog_command::session::{Cluster, Contexts, contexts_path};
use tidelog_command::terminal::Table;

#[derive(Clone, Debug, Subcommand)]
pub enum ContextCommand {
    /// Add a named cluster. The first cluster that you add becomes the current context.
    #[command(after_help = "Examples:
  tidelog context add staging 10.0.0.1:7420,10.0.0.2:7420
  tidelog context add prod broker1.example:7420 --ca-file ca.pem")]
    Add {
        /// Name of the new context.
        name: String,
        /// Addresses of one or more brokers of the cluster.
        #[arg(value_name = "HOST:PORT,...", value_parser = addresses)]
        bootstrap: String,
        #[command(flatten)]
        files: CredentialFiles,
    },
    /// Set the current context.
    #[command(after_help = "Example:
  tidelog context use staging")]
    Use {
        /// Name of the context.
        name: String,
    },
    /// Show the cluster that commands connect to, and the setting that selects it.
    ///
    /// In order of precedence: --bootstrap or --context, the variable TIDELOG_BOOTSTRAP, the variable TIDELOG_CONTEXT,
    /// the current context, the running cluster of `tidelog dev`, 127.0.0.1:7420.
    #[command(after_help = "Example:
  tidelog context show")]
    Show,
    /// List the named clusters.
    #[command(after_help = "Example:
  tidelog context list")]
    List,
    /// Remove a named cluster from the list. The cluster itself does not change.
    #[command(after_help = "Example:
  tidelog context remove staging")]
    Remove {
        /// Name of the context.
        name: String,
    },
}

/// Validates a list of broker addresses, and returns it as normalized by the client library.
fn addresses(text: &str) -> Result<String, String> {
    let addresses = Client::builder(text).addresses().map_err(|error| error.to_string())?;
    let scheme = if is_https(text) { "https://" } else { "" };
    Ok(addresses.iter().map(|address| format!("{scheme}{address}")).collect::<Vec<_>>().join(","))
}

impl ContextCommand {
    pub fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let path = contexts_path()?;
        let mut contexts = Contexts::load(&path)?;
        let object = |name, bootstrap, is_used| {
            json!({
                "type": "context",
                "name": name,
                "bootstrap": bootstrap,
                "current": is_used,
            })
        };
        match self {
            Self::Add { name, bootstrap, files } => {
                if contexts.bootstrap.contains_key(name) {
                    return Err(ContextError::Exists { name: name.clone() }.into());
                }
                contexts.bootstrap.insert(name.clone(), bootstrap.clone());
                contexts.set_files(name, files.absolute());
                let is_used = *contexts.current.get_or_insert_with(|| name.clone()) == *name;
                contexts.store(&path)?;
                let rest = if is_used { " and is now the current context" } else { "" };
                let text = format!("context {name} ({bootstrap}) was added{rest}");
                options.print_line(text, || object(name, bootstrap, is_used))
            }
            Self::Use { name } => {
                let bootstrap = contexts.addresses(name)?.to_owned();
                contexts.current = Some(name.clone());
                contexts.store(&path)?;
                let text = format!("context {name} ({bootstrap}) is now the current context");
                options.print_line(text, || object(name, &bootstrap, true))
            }
            Self::Show => show(&Cluster::in_use()?, options),
            Self::List => {
                let mut table = Table::new(&["", "NAME", "BOOTSTRAP"]);
                for (name, bootstrap) in &contexts.bootstrap {
                    let is_used = contexts.current.as_ref() == Some(name);
                    let cells = [if is_used { "*" } else { "" }.to_owned(), name.clone(), bootstrap.clone()];
                    table.row(cells, object(name, bootstrap, is_used));
                }
                options.print(|output| table.write(output))
            }
            Self::Remove { name } => {
                contexts.addresses(name)?;
                contexts.bootstrap.remove(name);
                contexts.current = contexts.current.filter(|current| current != name);
                contexts.store(&path)?;
                options.print_line(format!("context {name} was removed"), || json!({ "type": "removed", "name": name }))
            }
        }
    }
}

fn show(cluster: &Cluster, options: Options) -> Result<Outcome, CommandError> {
    let (local, addresses) = (cluster.overrides_local_cluster()?, &cluster.addresses);
    let rest = local.as_ref().map(|local| format!(", not to the local cluster of tidelog dev at {local}"));
    options.print_line(format_args!("commands connect to {cluster}{}", rest.unwrap_or_default()), || {
        json!({
            "type": "cluster",
            "bootstrap": addresses,
            "chosen_by": cluster.chosen_by.name(),
            "context": cluster.chosen_by.context(),
            "local_cluster": local,
        })
    })
}
