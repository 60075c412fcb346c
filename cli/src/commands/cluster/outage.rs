//! Connects to every known address separately, so that an unreachable broker does not hide the others.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tidelog_client::{BrokerId, CallError, Client, ClusterDescription};

use crate::error::CommandError;
use crate::session::{ANSWER_TIMEOUT, Connection, Trust};
use crate::terminal::{Counted, listed};

/// The addresses of a cluster, split into those that answer and those that do not.
pub(super) struct Reachable {
    /// A client for the addresses that answer; `None` if none does.
    pub(super) client: Option<Client>,
    /// The addresses that do not answer, each with its error.
    pub(super) silent: Vec<(String, CallError)>,
}

impl Reachable {
    /// Connects to all addresses of a cluster in parallel.
    ///
    /// # Errors
    /// An address is invalid, or the addresses belong to different clusters.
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
        let client = match answering.as_slice() {
            [] if silent.is_empty() => {
                let error = CallError::Address { address: addresses.clone() };
                return Err(CommandError::Connect { addresses, error });
            }
            [] => None,
            [(_, only)] => Some(only.clone()),
            several => {
                let addresses: Vec<&str> = several.iter().map(|(address, _)| address.as_str()).collect();
                let addresses = addresses.join(",");
                let connected = connect(&trust, addresses.clone()).await;
                Some(connected.map_err(|error| CommandError::Connect { addresses, error })?)
            }
        };
        Ok(Self { client, silent })
    }

    /// Returns the message for when no broker answers. It includes each broker's error.
    pub(super) fn outage(&self) -> String {
        let addresses: Vec<&str> = self.silent.iter().map(|(address, _)| address.as_str()).collect();
        let reasons: Vec<String> = self.silent.iter().map(|(_, error)| error.to_string()).collect();
        let is_waiting = self.silent.iter().any(|(_, error)| matches!(error, CallError::TimedOut { .. }));
        let hint = if is_waiting { "; a starting broker answers once it reaches a majority of the others" } else { "" };
        format!("no broker answers at {}: {}{hint}", addresses.join(","), reasons.join("; "))
    }
}

async fn connect(trust: &Trust, addresses: String) -> Result<Client, CallError> {
    trust.client(addresses).request_timeout(ANSWER_TIMEOUT).retries_max(1).connect().await
}

/// If the metadata group has lost its quorum, returns a message that says so and names the missing brokers.
pub(super) fn missing_majority(cluster: &ClusterDescription, answering: &BTreeSet<BrokerId>) -> Option<String> {
    let voters = &cluster.voters;
    let up = voters.iter().filter(|voter| answering.contains(voter)).count();
    if voters.is_empty() || 2 * up > voters.len() {
        return None;
    }
    let list = |is_wanted: &dyn Fn(&BrokerId) -> bool| {
        let ids = listed(cluster.brokers.iter().map(|broker| broker.id).filter(is_wanted));
        if ids.is_empty() { "none".to_owned() } else { ids }
    };
    let answer = list(&|broker| answering.contains(broker));
    let silent = list(&|broker| !answering.contains(broker));
    let majority = Counted(voters.len() as u64 / 2 + 1, "broker", "brokers");
    let all = list(&|broker| voters.contains(broker));
    Some(format!(
        "the cluster has no quorum: brokers that answer: {answer}; that do not: {silent}. No topic can be changed, and \
         most partitions reject records, until {majority} out of {all} answer again; if the others are lost \
         permanently, see tidelog cluster recover --help"
    ))
}

#[cfg(test)]
mod tests {
    use tidelog_client::BrokerDescription;

    use super::*;

    fn cluster(brokers: u32, voters: u32) -> ClusterDescription {
        let broker = |id| BrokerDescription { id: BrokerId::new(id), address: format!("h:{id}"), rack: None };
        ClusterDescription {
            cluster_id: String::new(),
            controller: None,
            brokers: (1..=brokers).map(broker).collect(),
            voters: (1..=voters).map(BrokerId::new).collect(),
            cluster_version: 2,
            cluster_version_supported: 2,
        }
    }

    #[test]
    fn lost_quorum_lists_the_brokers_that_answer_and_those_that_do_not() {
        let answering = |ids: &[u32]| ids.iter().copied().map(BrokerId::new).collect::<BTreeSet<_>>();
        let text = missing_majority(&cluster(4, 3), &answering(&[3, 4])).unwrap();
        assert!(text.contains("brokers that answer: 3, 4; that do not: 1, 2."), "{text}");
        assert!(text.contains("until 2 brokers out of 1, 2, 3 answer again"), "{text}");
        assert_eq!(missing_majority(&cluster(4, 3), &answering(&[1, 3])), None);
    }
}
