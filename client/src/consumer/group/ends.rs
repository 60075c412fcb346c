//! Fixes where a new group starts, if it starts at the end.
//!
//! A member gets its partitions only some time after it is built. It must not skip the records of that time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use regex::Regex;
use tidelog_proto::api::IsolationLevel;
use tidelog_proto::api::v1::{self, admin_client};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{Offset, PartitionId, TopicId, TopicName};
use tokio::time::timeout;

use crate::admin::lookups::Lookup;
use crate::cluster::{Cluster, Target};
use crate::{Admin, OffsetSpec};

/// How long a member waits for the list of topics. It must also start during an outage.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// The ends of all subscribed partitions when the member was built; `None` where the leader has not answered.
#[derive(Clone, Debug)]
pub(crate) struct Ends(BTreeMap<(TopicId, PartitionId), Option<Offset>>);

impl Ends {
    /// Looks up the ends; `None` if the subscribed partitions cannot be listed.
    pub(crate) async fn look_up(
        cluster: &Arc<Cluster>,
        subscription: &v1::MemberSubscription,
        isolation: IsolationLevel,
    ) -> Option<Self> {
        let mut names = subscription.topics.clone();
        if let Some(pattern) = &subscription.topic_pattern {
            names.extend(matching_topics(cluster, pattern).await?);
        }
        let names: Vec<TopicName> = names.iter().filter_map(|name| TopicName::new(name.as_str()).ok()).collect();
        let errors = cluster.metadata.find_all(&names).await.ok()?;
        if errors.values().any(|error| error.code != Some(ErrorCode::UnknownTopicOrPartition)) {
            return None;
        }
        let mut keys = Vec::new();
        let mut lookups = Vec::new();
        for topic in names.iter().filter_map(|name| cluster.metadata.known_topic(name.as_str())) {
            for partition in 0..topic.partition_count() {
                keys.push((topic.id, PartitionId::new(partition)));
                lookups.push(Lookup::new(topic.name.as_str(), partition, OffsetSpec::Latest(isolation)));
            }
        }
        let answers = Admin::new(Arc::clone(cluster)).ask_leaders(&lookups).await;
        let ends = answers.into_iter().map(|listed| listed?.offset.map(Offset::new));
        Some(Self(keys.into_iter().zip(ends).collect()))
    }

    /// Returns the end of a partition, if it is known. A partition that did not exist yet had no records.
    pub(crate) fn of(&self, key: (TopicId, PartitionId)) -> Option<Offset> {
        self.0.get(&key).copied().unwrap_or(Some(Offset::ZERO))
    }
}

/// Lists the topics whose whole name matches. It is up to the coordinator to refuse an invalid pattern.
async fn matching_topics(cluster: &Cluster, pattern: &str) -> Option<Vec<String>> {
    let pattern = Regex::new(&format!("^(?:{pattern})$")).ok()?;
    // Unlike the call, a refresh fails at once if all brokers are down.
    cluster.metadata.refresh(Vec::new()).await.ok()?;
    let request = v1::ListTopicsRequest { include_internal: true };
    let listed =
        timeout(LIST_TIMEOUT, cluster.call(Target::Any, admin_client::LIST_TOPICS, request)).await.ok()?.ok()?;
    Some(listed.topics.into_iter().map(|topic| topic.name).filter(|name| pattern.is_match(name)).collect())
}
