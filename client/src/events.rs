//! The `tracing` events of the client, all with the target `tidelog_client`. They report what the client handles by
//! itself, and the application would otherwise not see.

use std::fmt::Display;

use tidelog_proto::ids::TopicName;
use tracing::{Level, enabled, info, warn};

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

/// Warns of a subscribed topic that the group cannot read. It waits for the topic, so a misspelt name is no error.
pub(crate) fn subscribed_topic_unavailable(group: &str, topic: &TopicName, error: &dyn Display) {
    warn!(target: TARGET, group, %topic, %error, "subscribed topic unavailable, waiting for it");
}

/// Warns that a group member commits records which the application may not have processed.
pub(crate) fn read_ahead(topic: &TopicName) {
    warn!(target: TARGET, %topic, "committing records that the application still holds; use a GroupWorker or AutoCommit::Marked");
}

/// Checks whether the application receives warnings.
pub(crate) fn has_warnings() -> bool {
    enabled!(target: TARGET, Level::WARN)
}
