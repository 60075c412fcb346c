//! Consumer groups: members, partitions and committed offsets.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, stream};
use tidelog_proto::api::grpc::{Method, Payload};
use tidelog_proto::api::v1::groups_client;
use tidelog_proto::api::{self, Assignor, FieldError, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::{COORDINATOR_TOPIC, GroupId};
use tidelog_proto::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicName};

use super::{Admin, AdminError, CheckedOffset, Refusal, Subject, topic_name, topic_ref};
use crate::cluster::Target;
use crate::{CallError, OffsetCommit};

/// How many groups are described at a time.
const DESCRIBED_AT_ONCE: usize = 32;

/// A summary of a consumer group, as returned when groups are listed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct GroupListing {
    /// The name of the group.
    pub group_id: String,
    /// The number of members.
    pub member_count: u32,
    /// The number of partitions with a committed offset.
    pub offset_count: u32,
    /// The group's lag when the coordinator last measured it, typically a few seconds ago; `None` if unknown.
    pub lag: Option<GroupLag>,
}

/// The lag of a group over all of its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct GroupLag {
    /// The number of records after the committed offsets.
    pub records: u64,
    /// The age of the oldest record that the group has not committed, in milliseconds.
    pub age_ms: u64,
}

/// A consumer group in detail.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct GroupDescription {
    /// The coordinator of the group.
    pub coordinator: BrokerId,
    /// The group epoch, which increases when members or assignments change.
    pub epoch: u64,
    /// The assignor, which distributes the partitions among the members.
    pub assignor: Assignor,
    /// The members, ordered by id.
    pub members: Vec<GroupMember>,
    /// All partitions that are assigned to a member or have a committed offset, ordered by topic and partition number.
    pub partitions: Vec<GroupPartition>,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct GroupMember {
    /// The id of the member.
    pub member_id: String,
    /// The instance id of a static member.
    pub instance_id: Option<String>,
    /// The client id that the application has set.
    pub client_id: String,
    /// The rack of the member, if configured.
    pub rack: Option<String>,
    /// The subscribed topics, ordered by name.
    pub topics: Vec<String>,
    /// A regular expression: the member also subscribes to all topics that match it.
    pub topic_pattern: Option<String>,
}

/// A partition that a group consumes, with its assigned member and its committed offset.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct GroupPartition {
    /// The id of the topic.
    pub topic_id: TopicId,
    /// The name of the topic; `None` if it was deleted.
    pub topic: Option<TopicName>,
    /// The number of the partition.
    pub partition: PartitionId,
    /// The member that reads the partition; `None` if it has no reader.
    pub member_id: Option<String>,
    /// The committed offset, if any.
    pub committed: Option<CommittedOffset>,
    /// What the committed offset was one or two minutes ago, and when it was sampled; `None` if unknown. The time is in
    /// milliseconds since the Unix epoch, by the coordinator's clock.
    pub earlier: Option<(Offset, i64)>,
}

/// The offset that a group has committed for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct CommittedOffset {
    /// The offset of the next record to read.
    pub offset: Offset,
    /// The leader epoch of the record before `offset`, if the member reported one.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Any text that the application stored with the offset.
    pub metadata: String,
    /// The time of the commit in milliseconds since the Unix epoch, by the coordinator's clock.
    pub time_ms: i64,
}

impl Admin {
    /// Lists the consumer groups of the cluster, ordered by name.
    ///
    /// # Errors
    /// If any coordinator is offline or does not answer, because its groups would be missing from the list.
    pub async fn list_groups(&self) -> Result<Vec<GroupListing>, AdminError> {
        let mut listed = BTreeMap::new();
        for group in self.list_at_coordinators(None).await?.into_iter().flat_map(|answer| answer.groups) {
            let v1::GroupListing { group_id, member_count, offset_count, lag, .. } = group;
            let lag = lag.map(|lag| GroupLag { records: lag.records, age_ms: lag.age_ms });
            listed.insert(group_id.clone(), GroupListing { group_id, member_count, offset_count, lag });
        }
        Ok(listed.into_values().collect())
    }

    /// Returns the offsets that groups have committed in a topic, by group and partition. Makes one call for each
    /// coordinating broker, or one for each group if the offsets exceed the size of a message.
    ///
    /// # Errors
    /// If any coordinator is offline or does not answer.
    pub async fn list_group_offsets(&self, topic: &str) -> Result<BTreeMap<String, BTreeMap<u32, Offset>>, AdminError> {
        let answers = match self.list_at_coordinators(Some(topic)).await {
            // The offsets exceed the size of a message.
            Err(AdminError::Call(CallError::Status { .. })) => self.list_at_coordinators(None).await?,
            answers => answers?,
        };
        let mut groups = BTreeMap::new();
        let mut lookups = Vec::new();
        for answer in answers {
            for group in answer.groups {
                if answer.is_of_topic {
                    let offsets = group.offsets.iter().map(|it| (it.partition, Offset::new(it.offset)));
                    groups.insert(group.group_id, offsets.collect::<BTreeMap<_, _>>());
                } else if group.offset_count > 0 {
                    lookups.push(async move { (self.committed_in(&group.group_id, topic).await, group.group_id) });
                }
            }
        }
        let mut described = stream::iter(lookups).buffer_unordered(DESCRIBED_AT_ONCE);
        while let Some((offsets, group_id)) = described.next().await {
            groups.insert(group_id, offsets?);
        }
        groups.retain(|_, offsets| !offsets.is_empty());
        Ok(groups)
    }

    /// Returns the offsets of one group in a topic; none if the group was deleted.
    async fn committed_in(&self, group_id: &str, topic: &str) -> Result<BTreeMap<u32, Offset>, AdminError> {
        let mut partitions = match self.describe_group(group_id).await {
            Err(AdminError::Refused { error, .. }) if error.code == Some(ErrorCode::GroupIdNotFound) => Vec::new(),
            described => described?.partitions,
        };
        partitions.retain(|it| it.topic.as_ref().is_some_and(|name| name.as_str() == topic));
        Ok(partitions.into_iter().filter_map(|it| Some((it.partition.get(), it.committed?.offset))).collect())
    }

    async fn list_at_coordinators(&self, topic: Option<&str>) -> Result<Vec<v1::ListGroupsResponse>, AdminError> {
        let mut coordinators = self.coordinators().await?;
        loop {
            let mut answers = Vec::new();
            for broker in coordinators.values().copied().collect::<BTreeSet<_>>() {
                let subject = Subject::Broker(broker);
                let request = v1::ListGroupsRequest { topic: topic.map(str::to_owned) };
                answers
                    .push(self.about(subject, Target::Broker(broker), groups_client::LIST_GROUPS, request, Ok).await?);
            }
            // List again if the coordinators have changed meanwhile. A group would be missing from the list if it moved
            // to a broker after that broker had answered.
            let now = self.coordinators().await?;
            if now == coordinators {
                return Ok(answers);
            }
            coordinators = now;
        }
    }

    /// Returns the leader of each partition of `__coordinator`, keyed by partition and leader epoch. These leaders are
    /// the group coordinators.
    pub(super) async fn coordinators(&self) -> Result<BTreeMap<(PartitionId, LeaderEpoch), BrokerId>, AdminError> {
        let described = match self.describe_topic(COORDINATOR_TOPIC).await {
            Ok(described) => described,
            // `__coordinator` is created on first use. If it does not exist, there are no groups.
            Err(AdminError::Refused { error, .. }) if error.code == Some(ErrorCode::UnknownTopicOrPartition) => {
                return Ok(BTreeMap::new());
            }
            Err(error) => return Err(error),
        };
        let mut coordinators = BTreeMap::new();
        for partition in described.partitions {
            let leader = partition.leader.ok_or(AdminError::Call(CallError::NoLeader))?;
            coordinators.insert((partition.partition, partition.leader_epoch), leader);
        }
        Ok(coordinators)
    }

    /// Describes a consumer group.
    ///
    /// # Errors
    /// If the group does not exist, or its coordinator is offline.
    pub async fn describe_group(&self, group_id: &str) -> Result<GroupDescription, AdminError> {
        let request = v1::DescribeGroupRequest { group_id: group_id.to_owned() };
        self.at_coordinator(group_id, groups_client::DESCRIBE_GROUP, request, |answer| Ok(described(answer)?)).await
    }

    /// Sets the committed offsets of a group, which must have no members. Creates the group if it does not exist. An
    /// offset below the log start is replaced by the log start offset.
    ///
    /// # Errors
    /// If the group has members, a partition does not exist, or an offset is beyond the log end. Nothing is changed
    /// then.
    pub async fn commit_group_offsets(&self, group_id: &str, offsets: &[OffsetCommit]) -> Result<(), AdminError> {
        let offsets = self.check_offsets(offsets, &BTreeMap::new()).await?;
        self.commit_checked_offsets(group_id, &offsets).await
    }

    /// Sets the committed offsets of a group that has no members. `offsets` is the result of [`Admin::check_offsets`].
    ///
    /// # Errors
    /// If the group has members, or a topic was deleted since the check. Nothing is changed then.
    pub async fn commit_checked_offsets(&self, group_id: &str, offsets: &[CheckedOffset]) -> Result<(), AdminError> {
        let offset = |CheckedOffset { commit: it, .. }: &CheckedOffset| {
            Ok(v1::GroupOffset {
                topic: Some(topic_ref(&topic_name(&it.topic)?)),
                partition: it.partition,
                offset: it.offset.get(),
                leader_epoch: None,
                metadata: it.metadata.clone(),
            })
        };
        let offsets: Vec<v1::GroupOffset> = offsets.iter().map(offset).collect::<Result<_, AdminError>>()?;
        let request = v1::CommitOffsetsRequest { group_id: group_id.to_owned(), offsets };
        self.at_coordinator(group_id, groups_client::COMMIT_OFFSETS, request, |_| Ok(())).await
    }

    /// Deletes a group and its committed offsets. The group must have no members.
    ///
    /// # Errors
    /// If the group does not exist or has members.
    pub async fn delete_group(&self, group_id: &str) -> Result<(), AdminError> {
        let request = v1::DeleteGroupRequest { group_id: group_id.to_owned() };
        self.at_coordinator(group_id, groups_client::DELETE_GROUP, request, |_| Ok(())).await
    }

    /// Calls the coordinator of a group.
    async fn at_coordinator<Q: Payload, T, A: Send>(
        &self,
        group_id: &str,
        method: Method<Q, T>,
        request: Q,
        read: impl Fn(T) -> Result<A, Refusal> + Sync,
    ) -> Result<A, AdminError> {
        let subject = Subject::Group(group_id.to_owned());
        let group =
            GroupId::new(group_id).map_err(|error| AdminError::GroupName { group_id: group_id.to_owned(), error })?;
        let (topic, partition) = self.cluster.coordinator(&group).await.map_err(AdminError::Call)?;
        self.about(subject, Target::Leader(&topic, partition), method, request, read).await
    }
}

fn described(answer: v1::DescribeGroupResponse) -> Result<GroupDescription, FieldError> {
    let members = answer.members.into_iter().map(|member| {
        let v1::GroupMember { member_id, instance_id, client_id, rack, topics, topic_pattern } = member;
        GroupMember { member_id, instance_id, client_id, rack, topics, topic_pattern }
    });
    let committed = |committed: v1::CommittedOffset| {
        Ok(CommittedOffset {
            offset: api::offset("partitions.committed.offset", committed.offset)?,
            leader_epoch: committed.leader_epoch.map(LeaderEpoch::new),
            metadata: committed.metadata,
            time_ms: committed.time_ms,
        })
    };
    let partitions = answer.partitions.into_iter().map(|partition| {
        Ok(GroupPartition {
            topic_id: api::topic_id("partitions.topic_id", &partition.topic_id)?,
            topic: TopicName::new(partition.topic).ok(),
            partition: PartitionId::new(partition.partition),
            member_id: partition.member_id,
            committed: partition.committed.map(committed).transpose()?,
            earlier: partition.earlier.map(|earlier| (Offset::new(earlier.offset), earlier.time_ms)),
        })
    });
    Ok(GroupDescription {
        coordinator: BrokerId::new(answer.coordinator_id),
        epoch: answer.epoch,
        assignor: Assignor::from_field(answer.assignor)?,
        members: members.collect(),
        partitions: partitions.collect::<Result<_, _>>()?,
    })
}
