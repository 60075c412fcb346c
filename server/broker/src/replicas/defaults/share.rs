//! Makes the configs of brokers known to each other: through the metadata, or before cluster version 4 by asking.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_proto::api::v1::config_resource::Resource;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::{ClusterConfigs, ClusterVersion, MetadataCommand, MetadataState, TopicConfigKey};
use tokio::time::{sleep, timeout};

use super::{Defaults, own_configs, reported_configs};
use crate::replicas::Node;

/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(1);

/// How often other brokers are asked, and how long they may take to answer.
const ASK_INTERVAL: Duration = Duration::from_secs(5);

/// Asks the other brokers until the cluster has version 4, then reports this broker's configs in the metadata.
pub(crate) async fn share(node: Arc<Node>) {
    let mut metadata = node.metadata.state();
    tokio::select! {
        biased;
        _ = metadata.wait_for(|state| state.cluster_version() >= Some(ClusterVersion::FOURTH)) => {}
        () = keep_asking(&node) => {}
    }
    let broker_id = node.config.node_id;
    let own = reported_configs(&node.config, &metadata.borrow());
    if let Some(remembered) = Defaults::at(&node, &metadata.borrow()).remembered(broker_id) {
        tracing::warn!("{remembered}");
    }
    if metadata.borrow().broker_configs().get(&broker_id) == Some(&own) {
        return;
    }
    let report =
        MetadataCommand::ReportConfigs { broker_id, boot_id: node.host.me().boot_id, configs: own.as_changes() };
    while !node.propose_or_log(&report).await {
        sleep(RETRY).await;
    }
}

async fn keep_asking(node: &Node) {
    loop {
        let metadata = node.metadata.state().borrow().clone();
        let others = metadata.brokers().map(|(id, _)| id).filter(|id| node.peers().is_up(*id));
        let asked: Vec<_> = others.map(|id| timeout(ASK_INTERVAL, ask(node, &metadata, id))).collect();
        join_all(asked).await;
        sleep(if node.defaults().is_confirmed { ASK_INTERVAL } else { RETRY }).await;
    }
}

/// Asks a broker for its defaults, and notes them. Returns `None` if it does not answer.
async fn ask(node: &Node, metadata: &MetadataState, broker_id: BrokerId) -> Option<()> {
    // A broker before 0.4.0 shows a default only in the configs of a topic that does not override it.
    let user_of = |key: &TopicConfigKey| metadata.topics().find(|topic| topic.configs.get(*key).is_none());
    let topic_ids: BTreeSet<_> = TopicConfigKey::ALL.iter().filter_map(user_of).map(|topic| topic.id).collect();
    let topics = topic_ids.into_iter().map(|id| Resource::Topic((&TopicSelector::Id(id)).into()));
    // The broker's own entries come last, and so prevail.
    let resources = topics.chain([Resource::BrokerId(broker_id.get())]);
    let resources = resources.map(|resource| v1::ConfigResource { resource: Some(resource) }).collect();
    let request = v1::DescribeConfigsRequest { resources };
    let response = node.plane.other_brokers().ok()?.describe_configs(node.peers(), broker_id, request).await.ok()?;
    if response.results.iter().any(|result| result.error.is_some()) {
        return None;
    }
    // A default that no topic uses cannot be compared, and deletes nothing.
    let mut configs = own_configs(&node.config);
    let described = response.results.into_iter().flat_map(|result| result.configs);
    for config in described.filter(|config| config.source() != v1::ConfigSource::Topic) {
        // Most configs of a broker are no defaults, and are rejected here.
        configs = configs.altered(&[ClusterConfigs::canonical(&config.key, config.value)]).unwrap_or(configs);
    }
    node.reports.send_if_modified(|reports| reports.insert(broker_id, configs.clone()) != Some(configs));
    Some(())
}
