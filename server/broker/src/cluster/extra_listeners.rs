//! Publishes the addresses of a broker's extra listeners in the metadata, and finds brokers that lack one.

use std::sync::Arc;
use std::time::Duration;

use tidelog_raft::metadata::{ListenerAddresses, MetadataCommand, MetadataState};
use tidelog_raft::tasks::{TaskKind, spawn};

use crate::config::BrokerConfig;
use crate::replicas::Node;

/// The pause after a failed proposal.
const RETRY: Duration = Duration::from_secs(1);

/// Replaces the listeners that the metadata has for this broker, which must be registered. Tries once before it
/// returns. After a failure, it continues in the background.
pub async fn publish(node: &Arc<Node>, listeners: ListenerAddresses) {
    let (broker_id, boot_id) = (node.config.node_id, node.host.me().boot_id);
    let state = node.metadata.state().borrow().clone();
    if state.broker(broker_id).is_some_and(|broker| broker.listeners == listeners) {
        return;
    }
    let command = MetadataCommand::SetListeners { broker_id, boot_id, listeners };
    if node.propose_or_log(&command).await {
        return;
    }
    let held = Arc::clone(node);
    spawn(TaskKind::Background(&node.scope), "publish listeners", async move {
        while !held.propose_or_log(&command).await {
            tokio::time::sleep(RETRY).await;
        }
    });
}

/// Describes the brokers that the clients of this broker's extra listeners cannot reach, with the remedy.
pub fn warnings(state: &MetadataState, config: &BrokerConfig) -> Vec<String> {
    let warning = |name| {
        let others = state.brokers().filter(|(id, _)| *id != config.node_id);
        let lacking = others.filter(|(_, broker)| !broker.listeners.contains_key(name));
        let ids = lacking.map(|(id, _)| id.to_string()).collect::<Vec<_>>().join(", ");
        let problem = format!("clients of the listener {name} cannot reach the brokers that lack it ({ids})");
        (!ids.is_empty()).then(|| format!("{problem}; set extra_listen there"))
    };
    let own = state.broker(config.node_id).into_iter().flat_map(|own| &own.listeners);
    let shared = own.filter_map(|(name, address)| {
        let mut others = state.brokers().filter(|(id, _)| *id > config.node_id);
        let (id, _) = others.find(|(_, broker)| broker.listeners.get(name) == Some(address))?;
        let me = config.node_id;
        Some(format!("brokers {me} and {id} both advertise {address} for the listener {name}; correct extra_advertise"))
    });
    config.extra_listen.keys().filter_map(warning).chain(shared).collect()
}
