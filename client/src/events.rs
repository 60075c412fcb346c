//! The `tracing` events of the client, all with the target `tidelog_client`. They report what the client handles by
//! itself, and the application would otherwise not see.

use std::fmt::Display;
use std::sync::Arc;

use tidelog_proto::ids::TopicName;
use tracing::{Level, enabled, info, warn};

use crate::cluster::Cluster;
use crate::spawn::spawn;

const TARGET: &str = "tidelog_client";

/// Reports that a call has failed, and is repeated.
pub(crate) fn call_retried(failures: u32, error: &dyn Display) {
    info!(target: TARGET, failures, %error, "call failed, retrying");
}

/// Reports that a stream has ended. `client` is `producer`, `consumer`, `group member` or `queue member`.
pub(crate) fn stream_lost(client: &str, error: &dyn Display) {
    info!(target: TARGET, client, %error, "stream lost, reconnecting");
}

/// Reports that a broker has refused a batch or a read, which is repeated.
pub(crate) fn partition_retried(topic: &TopicName, partition: u32, error: &dyn Display) {
    info!(target: TARGET, %topic, partition, %error, "partition unavailable, retrying");
}

/// Warns of subscribed topics that the group cannot read. It waits for them, so a misspelt name is no error.
pub(crate) fn check_subscribed(cluster: &Arc<Cluster>, group: String, topics: &[String]) {
    if topics.is_empty() || !enabled!(target: TARGET, Level::WARN) {
        return;
    }
    let topics: Vec<TopicName> = topics.iter().filter_map(|topic| TopicName::new(topic).ok()).collect();
    let cluster = Arc::clone(cluster);
    spawn(async move {
        let Ok(errors) = cluster.metadata.refresh(topics.clone()).await else { return };
        for (topic, error) in topics.iter().filter_map(|topic| Some((topic, errors.get(topic)?))) {
            warn!(target: TARGET, group, %topic, %error, "subscribed topic unavailable, waiting for it");
        }
    });
}
