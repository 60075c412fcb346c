//! Connects to every known address separately, so that an unreachable broker does not hide the others.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use tidelog_client::{CallError, Client};
use tidelog_command::error::CommandError;
use tidelog_command::session::{ANSWER_TIMEOUT, Connection, Trust, as_operator};

/// The addresses of a cluster, split into those that answer and those that do not.
pub(super) struct Reachable {
    /// A client for the addresses that answer; `None` if none does, or if they belong to different clusters.
    pub(super) client: Option<Client>,
    /// The addresses that do not answer, each with its error.
    pub(super) silent: Vec<(String, CallError)>,
    /// The addresses that answer, by the ID of their cluster.
    clusters: BTreeMap<String, Vec<String>>,
}

impl Reachable {
    /// Connects to all addresses of a cluster in parallel.
    ///
    /// # Errors
    /// An address is invalid.
    pub(super) async fn ask(connection: &Connection) -> Result<Self, CommandError> {
        let cluster = connection.cluster()?;
        let (trust, addresses) = (connection.trust(&cluster)?, cluster.addresses);
        let each = addresses.split(',').map(str::trim).filter(|address| !address.is_empty());
        let asked =
            join_all(each.map(async |address| (address.to_owned(), connect(&trust, address.to_owned()).await))).await;
        let (mut answering, mut silent) = (Vec::new(), Vec::new());
        for (address, connected) in asked {
            match connected {
                Ok(client) => answering.push((address, client)),
                Err(error) if error.is_retriable() => silent.push((address, error)),
                Err(error) if let Some(refused) = CommandError::unauthenticated(&error) => return Err(refused),
                // An error that a retry cannot solve, such as an invalid address.
                Err(error) => return Err(CommandError::Connect { addresses: address, error }),
            }
        }
        let mut clusters = BTreeMap::<String, Vec<String>>::new();
        for (address, client) in &answering {
            clusters.entry(client.cluster_id()).or_default().push(address.clone());
        }
        let client = match answering.as_slice() {
            _ if clusters.len() > 1 => None,
            [] if silent.is_empty() => {
                let error = CallError::Address { address: addresses.clone() };
                return Err(CommandError::Connect { addresses, error });
            }
            [] => None,
            [(_, only)] => Some(only.clone()),
            several => {
                let addresses: Vec<&str> = several.iter().map(|(address, _)| address.as_str()).collect();
                let addresses = addresses.join(",");
                match connect(&trust, addresses.clone()).await {
                    Ok(client) => Some(client),
                    // The brokers have stopped answering since the first attempt.
                    Err(error) if error.is_retriable() => {
                        silent.push((addresses, error));
                        None
                    }
                    Err(error) => return Err(CommandError::Connect { addresses, error }),
                }
            }
        };
        Ok(Self { client, silent, clusters })
    }

    /// Returns the message for when there is no client. It includes each broker's cluster or error.
    pub(super) fn outage(&self) -> String {
        if self.clusters.len() > 1 {
            let each: Vec<_> =
                self.clusters.iter().map(|(id, addresses)| format!("{id} at {}", addresses.join(","))).collect();
            return format!(
                "the addresses belong to different clusters ({}); a broker that starts on an empty data directory \
                 without --join creates a new one",
                each.join("; ")
            );
        }
        let addresses: Vec<&str> = self.silent.iter().map(|(address, _)| address.as_str()).collect();
        let reasons: Vec<String> = self.silent.iter().map(|(_, error)| error.to_string()).collect();
        let is_waiting = self.silent.iter().any(|(_, error)| matches!(error, CallError::TimedOut { .. }));
        let hint = if is_waiting { "; a starting broker answers once it reaches a majority of the others" } else { "" };
        format!("no broker answers at {}: {}{hint}", addresses.join(","), reasons.join("; "))
    }
}

async fn connect(trust: &Trust, addresses: String) -> Result<Client, CallError> {
    as_operator(trust.client(addresses)).request_timeout(ANSWER_TIMEOUT).retries_max(1).connect().await
}
