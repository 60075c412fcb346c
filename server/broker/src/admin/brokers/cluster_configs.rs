//! `Admin.DescribeClusterConfigs` and `Admin.AlterClusterConfigs`.

use tidelog_proto::api::v1;
use tidelog_proto::ids::RaftIndex;
use tidelog_raft::metadata::{ClusterConfigs, HealConfigKey, MetadataCommand, MetadataState, QUEUES_FROZEN};

use crate::access::permission::{AlterClusterConfigs, DescribeClusterConfigs};
use crate::access::permit::Permit;
use crate::cluster::change;
use crate::cluster::checks::invalid;
use crate::replicas::Node;
use crate::replicas::defaults::Defaults;
use crate::reply_error::CallError;

pub async fn describe(
    node: &Node,
    _: &Permit<DescribeClusterConfigs>,
    _: v1::DescribeClusterConfigsRequest,
) -> Result<v1::DescribeClusterConfigsResponse, CallError> {
    let metadata = node.metadata.state().borrow().clone();
    Ok(v1::DescribeClusterConfigsResponse { configs: listed(node, &metadata) })
}

pub async fn alter(
    node: &Node,
    permit: &Permit<AlterClusterConfigs>,
    request: v1::AlterClusterConfigsRequest,
) -> Result<v1::AlterClusterConfigsResponse, CallError> {
    Ok(match apply(node, permit, request).await {
        Ok(configs) => v1::AlterClusterConfigsResponse { error: None, configs },
        Err(error) => v1::AlterClusterConfigsResponse { error: Some(error), configs: Vec::new() },
    })
}

/// Returns the configs after the change.
async fn apply(
    node: &Node,
    permit: &Permit<AlterClusterConfigs>,
    request: v1::AlterClusterConfigsRequest,
) -> Result<Vec<v1::ClusterConfig>, v1::Error> {
    let changes = request.changes.into_iter().map(|change| ClusterConfigs::canonical(&change.key, change.value));
    let command = MetadataCommand::AlterClusterConfigs { changes: changes.collect() };
    let mut metadata = node.metadata.state().borrow().clone();
    let before = Defaults::at(node, &metadata);
    let next = RaftIndex::new(metadata.metadata_version().get() + 1);
    metadata.apply(next, &command).map_err(|error| v1::Error::from(&error))?;
    let after = Defaults::at(node, &metadata);
    for queue in metadata.queues().filter(|queue| queue.configs.hold_on_low_disk()) {
        let Some(topic) = metadata.topic(queue.topic_id) else { continue };
        let compacts = |defaults: &Defaults| defaults.settings(&topic.configs).cleanup_policy.compacts();
        if compacts(&after) && !compacts(&before) {
            let remedy = format!("first set cleanup_policy=delete for topic {}", topic.name);
            let message = format!("compaction would delete unsettled records of queue {}; {remedy}", queue.name);
            return Err(invalid("changes".to_owned(), message));
        }
    }
    if !request.validate_only {
        change::propose(node, permit, &command).await?;
        node.wait_until_reconciled().await;
    }
    Ok(listed(node, &metadata))
}

/// Lists the defaults and the configs that only the cluster has, sorted by key.
fn listed(node: &Node, metadata: &MetadataState) -> Vec<v1::ClusterConfig> {
    let mut configs = Defaults::at(node, metadata).describe();
    for &key in HealConfigKey::ALL {
        let set = metadata.cluster_configs().heal(key);
        configs.push(v1::ClusterConfig {
            key: key.as_str().to_owned(),
            value: set.unwrap_or(key.default_value()).to_string(),
            is_set: set.is_some(),
            brokers: Vec::new(),
        });
    }
    let is_frozen = metadata.cluster_configs().queues_frozen;
    configs.push(v1::ClusterConfig {
        key: QUEUES_FROZEN.to_owned(),
        value: is_frozen.to_string(),
        is_set: is_frozen,
        brokers: Vec::new(),
    });
    configs.sort_unstable_by(|one, other| one.key.cmp(&other.key));
    configs
}
