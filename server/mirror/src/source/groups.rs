//! Reads the groups of the source, and their offsets.

use std::collections::BTreeMap;

use tidelog_kafka::codec::{describe_share_group_offsets as share_offsets, list_groups, offset_fetch};
use tidelog_proto::ids::{Offset, PartitionId};

use super::Source;
use super::error::{SourceError, check};
use super::records::offset;

const LEADER_NOT_AVAILABLE: i16 = 5;
const COORDINATOR_NOT_AVAILABLE: i16 = 15;
const NOT_COORDINATOR: i16 = 16;
const GROUP_AUTHORIZATION_FAILED: i16 = 30;
const GROUP_ID_NOT_FOUND: i16 = 69;

#[derive(Debug)]
pub(crate) struct SourceGroup {
    pub(crate) name: String,
    pub(crate) has_members: bool,
    pub(crate) is_share_group: bool,
    /// The address of its coordinator.
    pub(crate) address: String,
}

/// Where a group continues in a partition.
#[derive(Debug)]
pub(crate) struct Position {
    pub(crate) topic: String,
    pub(crate) partition: PartitionId,
    pub(crate) offset: Offset,
    pub(crate) metadata: String,
}

/// Where a share group continues in the partitions of a topic.
pub(crate) type Starts = BTreeMap<PartitionId, Offset>;

impl Source {
    /// Lists the groups that one broker coordinates.
    pub(crate) async fn groups(&mut self, address: &str) -> Result<Vec<SourceGroup>, SourceError> {
        let response = self.call(address, &list_groups::Request::default(), 5).await?;
        check("list groups", response.error_code)?;
        let groups = response.groups.into_iter().map(|group| SourceGroup {
            has_members: !["", "empty", "dead"].contains(&group.group_state.to_ascii_lowercase().as_str()),
            is_share_group: group.group_type.eq_ignore_ascii_case("share"),
            name: group.group_id,
            address: address.to_owned(),
        });
        Ok(groups.collect())
    }

    /// Checks whether the source's user may describe a group or a queue, so that a listing would have it.
    pub(crate) async fn shows_group(&mut self, address: &str, name: &str) -> Result<bool, SourceError> {
        let request = offset_fetch::Request { group_id: name.to_owned(), ..Default::default() };
        match self.call(address, &request, 7).await?.error_code {
            GROUP_AUTHORIZATION_FAILED => Ok(false),
            // A broker checks the permission before it looks for the coordinator.
            LEADER_NOT_AVAILABLE | COORDINATOR_NOT_AVAILABLE | NOT_COORDINATOR | GROUP_ID_NOT_FOUND => Ok(true),
            code => check("describe a queue", code).map(|()| true),
        }
    }

    /// Returns the committed offsets of a consumer group. It leaves out their leader epochs, because those belong to
    /// the source: Java's consumer would wait here for a leader with such an epoch.
    pub(crate) async fn committed(&mut self, group: &SourceGroup) -> Result<Vec<Position>, SourceError> {
        let action = "fetch offsets";
        // Wait for open transactions only in a group without members, because a running application always has one.
        let request = offset_fetch::Request {
            group_id: group.name.clone(),
            require_stable: !group.has_members,
            ..Default::default()
        };
        let response = self.call(&group.address, &request, 7).await?;
        if response.error_code != GROUP_ID_NOT_FOUND {
            check(action, response.error_code)?;
        }

        let mut positions = Vec::new();
        for topic in response.topics {
            for answer in topic.partitions {
                check(action, answer.error_code)?;
                positions.extend(offset(answer.committed_offset).map(|offset| Position {
                    topic: topic.name.clone(),
                    partition: PartitionId::new(answer.partition_index.cast_unsigned()),
                    offset,
                    metadata: answer.metadata.unwrap_or_default(),
                }));
            }
        }
        Ok(positions)
    }

    /// Returns the first unsettled offsets of a share group. Kafka may lack them for partitions without a settled
    /// record.
    pub(crate) async fn unsettled(&mut self, group: &SourceGroup) -> Result<BTreeMap<String, Starts>, SourceError> {
        let action = "describe the offsets of a share group";
        let asked = share_offsets::DescribeShareGroupOffsetsRequestGroup { group_id: group.name.clone(), topics: None };
        let mut topics = BTreeMap::<String, Starts>::new();
        for described in self.call(&group.address, &share_offsets::Request { groups: vec![asked] }, 0).await?.groups {
            check(action, described.error_code)?;
            for topic in described.topics {
                for answer in topic.partitions {
                    check(action, answer.error_code)?;
                    let partition = PartitionId::new(answer.partition_index.cast_unsigned());
                    let starts = topics.entry(topic.topic_name.clone()).or_default();
                    starts.extend(offset(answer.start_offset).map(|start| (partition, start)));
                }
            }
        }
        Ok(topics)
    }
}
