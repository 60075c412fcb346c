//! Finds the partitions of a topic that a consumer reads as a whole, and their ends.

use std::sync::Arc;

use tidelog_proto::api::IsolationLevel;
use tidelog_proto::ids::Offset;
use tokio::time::Instant;

use super::builder::{Assigned, lookup_failed, topic_name};
use crate::cluster::Cluster;
use crate::cluster::metadata_cache::MetadataError;
use crate::{Admin, AdminError, CallError, ConsumerConfigError, OffsetSpec, Position};

#[derive(Debug)]
pub(super) struct WholeTopic {
    pub(super) topic: String,
    pub(super) start: Position,
    pub(super) extent: Extent,
}

/// How much of a topic is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    /// The current partitions, up to their current ends.
    CurrentRecords,
    /// The current partitions, without an end.
    CurrentPartitions,
    /// Also the partitions that are added later.
    Everything,
}

impl WholeTopic {
    pub(super) async fn partitions(
        &self,
        cluster: &Arc<Cluster>,
        isolation: IsolationLevel,
        deadline: Instant,
    ) -> Result<Vec<Assigned>, ConsumerConfigError> {
        let topic = topic_name(&self.topic)?;
        let failed = |error| lookup_failed(&topic, error);
        // The cache may lack partitions that were added lately.
        while let Err(error) = cluster.metadata.find(topic.clone()).await {
            // One try waits only briefly for each broker, which is too short at a peak of load.
            if !matches!(error, CallError::TimedOut { .. }) || Instant::now() >= deadline {
                return Err(failed(MetadataError::Call(error)));
            }
        }
        let count = cluster.metadata.look_up(&topic, false, deadline).await.map_err(failed)?.partitions.len();
        let numbers = (0_u32..).take(count);
        let mut assigned: Vec<Assigned> =
            numbers.map(|number| (self.topic.clone(), number, self.start, None)).collect();
        let is_bounded = self.extent == Extent::CurrentRecords;
        // A record that arrives after the consumer is built must not count as one before the end.
        if is_bounded || self.start == Position::End {
            let latest = OffsetSpec::Latest(isolation);
            let queries: Vec<_> = assigned.iter().map(|(topic, number, ..)| (topic.clone(), *number, latest)).collect();
            let ends = Admin::new(Arc::clone(cluster)).list_offsets(queries).await;
            for ((.., start, end), listed) in assigned.iter_mut().zip(ends) {
                let offset = match listed {
                    Ok(listed) => listed.offset.unwrap_or(Offset::ZERO),
                    Err(AdminError::Call(error)) => return Err(failed(MetadataError::Call(error))),
                    Err(AdminError::Refused { error, .. }) => return Err(failed(MetadataError::Topic(error))),
                    Err(AdminError::TopicName { .. } | AdminError::GroupName { .. }) => {
                        unreachable!("the topic's name is valid, and no group is named")
                    }
                };
                *end = is_bounded.then_some(offset);
                if *start == Position::End {
                    *start = Position::Offset(offset);
                }
            }
        }
        if let Position::Offset(start) = self.start
            && let Some(end) = assigned.iter().filter_map(|(.., end)| *end).max().filter(|end| *end < start)
        {
            crate::events::replay_beyond_end(&topic, start, end);
        }
        Ok(assigned)
    }
}
