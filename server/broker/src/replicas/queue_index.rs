//! Finds the queues of a topic without a look at all queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_proto::ids::{RaftIndex, TopicId};
use tidelog_raft::metadata::{MetadataState, Queue};

/// The queues of each topic, and the metadata version that they are from.
#[derive(Debug, Default)]
pub(crate) struct QueueIndex(Mutex<(RaftIndex, QueuesByTopic)>);

type QueuesByTopic = BTreeMap<TopicId, Vec<Arc<Queue>>>;

impl QueueIndex {
    /// Returns the queues of a topic. Only the first call for a version of the metadata looks at all queues.
    pub(crate) fn of_topic(&self, metadata: &MetadataState, topic_id: TopicId) -> Vec<Arc<Queue>> {
        let (version, by_topic) = &mut *self.0.lock();
        if std::mem::replace(version, metadata.metadata_version()) != metadata.metadata_version() {
            by_topic.clear();
            metadata.queues().for_each(|queue| by_topic.entry(queue.topic_id).or_default().push(Arc::clone(queue)));
        }
        by_topic.get(&topic_id).cloned().unwrap_or_default()
    }
}
