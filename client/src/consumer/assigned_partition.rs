//! The name of a partition that a consumer reads.

use std::sync::Arc;

use tidelog_proto::ids::{PartitionId, TopicName};

/// A partition that is assigned to a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct AssignedPartition {
    /// The topic of the partition.
    pub topic: Arc<TopicName>,
    /// The number of the partition.
    pub partition: PartitionId,
}
