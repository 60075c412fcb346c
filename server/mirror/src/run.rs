//! What the tasks of one mirror share, until its definition changes.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tidelog_broker::amqp_topology::AmqpTopology;
use tidelog_broker::mirrors::Changes;
use tidelog_broker::replicas::Node;
use tidelog_link::ProtocolContext;
use tidelog_proto::group::COORDINATOR_TOPIC;
use tidelog_proto::ids::TopicName;
use tidelog_proto::security::Name;
use tidelog_raft::metadata::{
    ConfigValue, MetadataState, MirrorPhase, MirroredTopic, StopCause, Topic, TopicConfigKey,
};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::progress::Progress;
use crate::selection::Selection;
use crate::source::Source;
use crate::source::layout::Layout;

/// The pause between two rounds over the source's topics, queues and groups.
pub(crate) const ROUND_INTERVAL: Duration = Duration::from_secs(5);

/// The shortest pause, for a promotion that asks for one round after the other.
pub(crate) const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(250);

pub(crate) struct Run {
    pub(crate) changes: Changes,
    pub(crate) selection: Selection,
    pub(crate) progress: Arc<Progress>,
    pub(crate) amqp_topology: Arc<dyn AmqpTopology>,
    pub(crate) fetched_bytes: Counter,
    /// Tells the copier to look for the source's leaders again.
    pub(crate) layout_is_outdated: Notify,
    /// The earliest time of the next fetch that keeps to `rate_bytes`. All links of the mirror on this broker share it.
    pub(crate) paced_until: Mutex<Instant>,
    /// A stopping broker waits until nothing holds this. It is the last field, so that it is dropped after the node.
    pub(crate) protocol: Arc<ProtocolContext>,
}

/// A topic of a mirror.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TopicCopy<'a> {
    pub(crate) topic: &'a Arc<Topic>,
    pub(crate) mirrored: &'a MirroredTopic,
}

impl Run {
    pub(crate) fn node(&self) -> &Node {
        &self.changes.node
    }

    pub(crate) fn source(&self) -> Source {
        let definition = &self.changes.definition;
        Source::new(self.node(), &definition.source, Some(&definition.source_cluster))
    }

    pub(crate) fn topics_in<'a>(&'a self, state: &'a MetadataState, phase: MirrorPhase) -> Vec<TopicCopy<'a>> {
        topics_of(state, &self.changes.name).filter(|copy| copy.mirrored.phase == phase).collect()
    }
}

pub(crate) fn topics_of<'a>(state: &'a MetadataState, name: &'a Name) -> impl Iterator<Item = TopicCopy<'a>> {
    state.mirrors().topics_of(name).filter_map(|(id, mirrored)| Some(TopicCopy { topic: state.topic(id)?, mirrored }))
}

pub(crate) fn coordinator_topic(state: &MetadataState) -> Option<&Arc<Topic>> {
    state.topic_by_name(&TopicName::new(COORDINATOR_TOPIC).ok()?)
}

impl TopicCopy<'_> {
    /// Checks whether the copy still follows the source's topic: that is the same topic, and has not diverged. Only
    /// then does an offset stand for the same record on both sides.
    pub(crate) fn follows(self, layout: &Layout) -> bool {
        layout.check_topic(&self.topic.name, self.mirrored.source_id).is_ok()
            && self.mirrored.stops.values().all(|stop| stop.cause != StopCause::Diverged)
    }

    /// Checks whether this is a repartition topic of Kafka Streams. It has no retention, and the application deletes
    /// the records that it has processed, often within seconds.
    pub(crate) fn is_transient(self) -> bool {
        let name = self.topic.name.as_str().to_ascii_lowercase();
        let is_of_join = name.ends_with("-topic")
            && ["-subscription-registration-", "-subscription-response-"].iter().any(|part| name.contains(part));
        let limits = [TopicConfigKey::RetentionMs, TopicConfigKey::RetentionBytes]
            .map(|key| self.mirrored.source_configs.get(key));
        (name.ends_with("-repartition") || is_of_join)
            && !limits.iter().any(|it| matches!(it, Some(ConfigValue::Number(_))))
    }

    /// Checks whether either side compacts the topic.
    pub(crate) fn is_compacted(self) -> bool {
        let policies =
            [&self.topic.configs, &self.mirrored.source_configs].map(|it| it.get(TopicConfigKey::CleanupPolicy));
        policies.into_iter().flatten().any(|policy| policy.to_string().contains("compact"))
    }
}

/// Lists the topics of clients that a mirror has not created.
pub(crate) fn other_topics<'a>(state: &'a MetadataState, name: &'a Name) -> impl Iterator<Item = &'a Arc<Topic>> {
    state
        .topics()
        .filter(|topic| !topic.internal && state.mirrors().topic(topic.id).is_none_or(|it| it.mirror != *name))
}
