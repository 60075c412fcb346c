//! Changes to topic configs.

use std::sync::Arc;

use tidelog_proto::ids::TopicId;

use super::{Applied, MetadataError, MetadataOutcome, MetadataState, check_configs_bytes};
use crate::metadata::command::ConfigChange;
use crate::metadata::state::Cluster;
use crate::metadata::{Topic, TopicConfigs};

impl MetadataState {
    pub(super) fn alter_topic_configs(
        &mut self,
        cluster: Cluster,
        topic_id: TopicId,
        changes: &[ConfigChange],
    ) -> Applied {
        let mut topic = Arc::clone(self.changeable_topic(topic_id)?);
        if changes.is_empty() {
            return Err(MetadataError::NoChanges);
        }
        check_configs_bytes(changes)?;
        let mut configs = topic.configs.altered(changes)?;
        cluster.require(TopicConfigs::cluster_version(changes))?;
        self.keep_compaction(&topic, &mut configs)?;
        if configs == topic.configs {
            return Ok(MetadataOutcome::Unchanged);
        }
        if configs.is_tiered() {
            self.start_tiering(topic_id)?;
        }
        Arc::make_mut(&mut topic).configs = configs;
        Arc::make_mut(&mut self.topics).insert(topic_id, Arc::clone(&topic));
        Ok(MetadataOutcome::TopicConfigsAltered(topic))
    }

    /// Looks up a topic, and checks that clients may change it.
    pub(super) fn changeable_topic(&self, topic_id: TopicId) -> Result<&Arc<Topic>, MetadataError> {
        let topic = self.topic(topic_id).ok_or(MetadataError::UnknownTopic { topic_id })?;
        if topic.internal { Err(MetadataError::InternalTopic { name: topic.name.clone() }) } else { Ok(topic) }
    }
}
