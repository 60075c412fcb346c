//! The calls of the members of groups, and of their administrators.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use futures_util::future::{Either, select};
use futures_util::stream::poll_fn;
use tidelog_log::LogIdentity;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::{GroupId, MemberId};
use tidelog_proto::ids::{PartitionId, TopicId, TopicName};
use tidelog_raft::CoordinateError;
use tidelog_raft::coordinator::{ConsumerGroup, GroupChange, GroupError, GroupOutcome, Member};
use tidelog_raft::tasks::{TaskKind, spawn};
use tokio::sync::mpsc;

use super::group_lags::SharedLags;
use super::member::{Answers, Membership, Subscription, coordinate_error};
use super::offsets::{check_readable, committed, described, group_id, id_bytes, partitions, topic_partitions};
use super::{Groups, consumer_protocol};
use crate::access::Access;
use crate::access::permission::{DeleteGroup, DescribeGroup, Permission, SeekGroup};
use crate::consumer_groups::rebalance::assignor;
use crate::replicas::Node;
use crate::reply_error::{CallError, CallStream, refused_field};

/// Maximum number of responses queued for one member.
const ANSWERS_MAX: usize = 4;

/// Serves the stream of a member.
pub fn join(node: Arc<Node>, access: Access, requests: CallStream<v1::JoinRequest>) -> CallStream<v1::JoinResponse> {
    let (answers, mut receiver) = mpsc::channel(ANSWERS_MAX);
    // Serve the member in a separate task, so that a cancelled stream cannot interrupt a join halfway.
    spawn(TaskKind::Detached, "group member", async move {
        if let Err(error) = serve(node, access, requests, &answers).await {
            drop(answers.send(Err(error)).await);
        }
    });
    Box::pin(poll_fn(move |context| receiver.poll_recv(context)))
}

pub async fn commit_offsets(
    node: &Node,
    access: Access,
    request: v1::CommitOffsetsRequest,
) -> Result<v1::CommitOffsetsResponse, CallError> {
    let (groups, group_id) = coordinator::<SeekGroup>(node, &access, &request.group_id).await?;
    node.check_usable(&groups, &group_id)?;
    let metadata = groups.metadata.borrow().clone();
    let offsets = committed(&request.offsets, &metadata, &access, groups.clock.now_ms());
    let offsets = offsets?;
    let outcome = groups.change(&group_id, GroupChange::Commit { by: None, offsets }).await;
    outcome.map_err(|error| coordinate_error(&error))?;
    Ok(v1::CommitOffsetsResponse {})
}

pub async fn describe_group(
    node: &Node,
    access: Access,
    request: v1::DescribeGroupRequest,
) -> Result<v1::DescribeGroupResponse, CallError> {
    let (groups, group_id) = coordinator::<DescribeGroup>(node, &access, &request.group_id).await?;
    let earlier = groups.earlier.lock().front().cloned();
    let earlier = earlier.as_ref().and_then(|(time_ms, state)| Some((*time_ms, state.group(&group_id)?)));
    let described =
        groups.coordinator.look(|state| state.group(&group_id).map(|group| describe(&groups, &access, group, earlier)));
    let described =
        described.map(|group| v1::DescribeGroupResponse { coordinator_id: node.config.node_id.get(), ..group });
    let unknown = || CoordinateError::Refused(GroupError::UnknownGroup { group_id });
    described.ok_or_else(|| CallError::from(coordinate_error(&unknown())))
}

pub async fn list_groups(
    node: &Node,
    lags: &SharedLags,
    access: Access,
    request: v1::ListGroupsRequest,
) -> Result<v1::ListGroupsResponse, CallError> {
    node.joined().await;
    access.authenticated()?;
    let name = request.topic.as_deref().filter(|name| access.sees_topic(name));
    let name = name.and_then(|name| TopicName::new(name).ok());
    let topic_id = name.and_then(|name| node.metadata.state().borrow().topic_by_name(&name).map(|topic| topic.id));

    let mut listed = Vec::new();
    let mut active = 0;
    for groups in node.all_groups() {
        if groups.coordinator.confirm().await.is_err() {
            continue;
        }
        active += 1;
        groups.coordinator.look(|state| {
            listed.extend(state.groups().map(|(group_id, group)| {
                let lag = lags.lock().of(group_id);
                v1::GroupListing {
                    group_id: group_id.to_string(),
                    member_count: u32::try_from(group.member_count()).unwrap_or(u32::MAX),
                    offset_count: u32::try_from(group.offsets().len()).unwrap_or(u32::MAX),
                    lag: lag.map(|lag| v1::GroupLag { records: lag.records, age_ms: lag.age_ms }),
                    offsets: topic_id.map_or_default(|topic_id| offsets_in(group, topic_id)),
                }
            }));
        });
    }
    if !node.knows_all_coordinators(active) {
        let message = "a group coordinator has no leader now, so its groups would be missing from the list";
        return Err(v1::Error::new(ErrorCode::CoordinatorLoadInProgress, message).into());
    }

    let is_of_topic = request.topic.is_some();
    listed.retain(|group| !(is_of_topic && group.offsets.is_empty()) && access.sees_group(&group.group_id));
    listed.sort_by(|a, b| a.group_id.cmp(&b.group_id));
    Ok(v1::ListGroupsResponse { groups: listed, is_of_topic })
}

fn offsets_in(group: &ConsumerGroup, topic_id: TopicId) -> Vec<v1::GroupListingOffset> {
    let offsets = group.offsets().filter(|(log, _)| log.topic_id == topic_id);
    offsets
        .map(|(log, it)| v1::GroupListingOffset { partition: log.partition.get(), offset: it.offset.get() })
        .collect()
}

pub async fn delete_offsets(
    node: &Node,
    access: Access,
    request: v1::DeleteOffsetsRequest,
) -> Result<v1::DeleteOffsetsResponse, CallError> {
    let access = access.about(&request);
    let (groups, group_id) = coordinator::<DeleteGroup>(node, &access, &request.group_id).await?;
    let partitions = partitions(&request.partitions).map_err(|error| refused_field(error, ""))?;
    let metadata = groups.metadata.borrow().clone();
    partitions.iter().try_for_each(|it| check_readable(&metadata, &access, &TopicSelector::Id(it.topic_id)))?;

    let change = GroupChange::DeleteOffsets { partitions: partitions.into_iter().collect() };
    let outcome = groups.change(&group_id, change).await.map_err(|error| coordinate_error(&error))?;
    let refused = match outcome {
        GroupOutcome::Committed { refused } => topic_partitions(refused),
        _ => Vec::new(),
    };
    Ok(v1::DeleteOffsetsResponse { refused })
}

pub async fn delete_group(
    node: &Node,
    access: Access,
    request: v1::DeleteGroupRequest,
) -> Result<v1::DeleteGroupResponse, CallError> {
    let (groups, group_id) = coordinator::<DeleteGroup>(node, &access.about(&request), &request.group_id).await?;
    let outcome = groups.change(&group_id, GroupChange::Delete { inactive_since_ms: None }).await;
    outcome.map_err(|error| coordinate_error(&error))?;
    Ok(v1::DeleteGroupResponse {})
}

/// Authorizes an operation on a group, and returns its coordinator. Confirms first that this broker still leads the
/// group's partition of `__coordinator`.
async fn coordinator<P: Permission<Target = GroupId>>(
    node: &Node,
    access: &Access,
    name: &str,
) -> Result<(Arc<Groups>, GroupId), CallError> {
    node.joined().await;
    let permit = access.permit::<P>(group_id(name)?)?;
    let groups = node.groups_of(&permit)?;
    groups.coordinator.confirm().await.map_err(|error| CallError::from(node.coordination_error(&error)))?;
    Ok((groups, permit.target().clone()))
}

/// Serves one member, starting with its first request.
async fn serve(
    node: Arc<Node>,
    access: Access,
    mut requests: CallStream<v1::JoinRequest>,
    answers: &Answers,
) -> Result<(), CallError> {
    let mut ending = node.plane.ending();
    let membership = async {
        node.joined().await;
        let Some(first) = requests.try_next().await? else { return Ok(None) };
        let subscription = Subscription::read(&first, &access)?;
        let groups = node.groups_of(&subscription.permit)?;
        node.check_usable(&groups, &subscription.group_id)?;
        Membership::join(groups, access, subscription).await.map(Some).map_err(CallError::from)
    };
    let membership = match select(Box::pin(membership), Box::pin(crate::data_plane::ended(&mut ending))).await {
        Either::Left((membership, _)) => membership?,
        Either::Right(((), _)) => return Err(crate::reply_error::shutting_down()),
    };

    // Release the node before the long-lived stream is served: the broker cannot shut down while a stream holds a
    // reference to it.
    drop(node);
    match membership {
        Some(membership) => membership.serve(requests, answers, ending).await,
        None => Ok(()),
    }
}

/// Builds the description of a group. The caller fills in the coordinating broker.
fn describe(
    groups: &Groups,
    access: &Access,
    group: &ConsumerGroup,
    earlier: Option<(i64, &ConsumerGroup)>,
) -> v1::DescribeGroupResponse {
    let metadata = groups.metadata.borrow().clone();
    let member = |(member_id, member): (&MemberId, &Member)| v1::GroupMember {
        member_id: member_id.to_string(),
        instance_id: member.instance_id.as_ref().map(ToString::to_string),
        client_id: member.client_id.clone(),
        rack: member.rack.as_ref().map(ToString::to_string),
        topics: member
            .topics
            .iter()
            .filter(|topic| access.sees_topic(topic.as_str()))
            .map(TopicName::to_string)
            .collect(),
        topic_pattern: member.pattern.clone(),
    };
    let mut members: Vec<v1::GroupMember> = group.members().map(member).collect();

    // The coordinator knows the owners that it has assigned. Those of a classic group are in its members' assignments.
    let mut owners: BTreeMap<LogIdentity, &MemberId> =
        group.owners().map(|(it, owner)| (it, &owner.member_id)).collect();
    for (member_id, member) in group.generation().into_iter().flat_map(|generation| &generation.members) {
        let is_consumer = group.generation().is_some_and(|generation| generation.protocol_type == "consumer");
        let readable = |bytes| if is_consumer { bytes } else { &[][..] };
        for (topic, numbers) in consumer_protocol::assignment(readable(&member.assignment)).unwrap_or_default() {
            let Some(topic) = TopicName::new(&topic).ok().and_then(|name| metadata.topic_by_name(&name)) else {
                continue;
            };
            let numbers = numbers.into_iter().filter_map(|number| u32::try_from(number).ok());
            owners.extend(
                numbers.map(|it| (LogIdentity { topic_id: topic.id, partition: PartitionId::new(it) }, member_id)),
            );
        }
        members.push(v1::GroupMember {
            member_id: member_id.to_string(),
            instance_id: member.instance_id.as_ref().map(ToString::to_string),
            client_id: member.client_id.clone(),
            topics: consumer_protocol::subscription(readable(&member.subscription))
                .unwrap_or_default()
                .into_iter()
                .filter(|topic| access.sees_topic(topic))
                .collect(),
            ..v1::GroupMember::default()
        });
    }

    let partitions: BTreeSet<LogIdentity> = owners.keys().copied().chain(group.offsets().map(|(it, _)| it)).collect();
    let partition = |partition: LogIdentity| v1::GroupPartition {
        topic_id: id_bytes(partition.topic_id),
        topic: metadata.topic(partition.topic_id).map_or_default(|topic| topic.name.to_string()),
        partition: partition.partition.get(),
        member_id: owners.get(&partition).map(ToString::to_string),
        committed: group.offset(partition).map(described),
        earlier: earlier.and_then(|(time_ms, group)| {
            Some(v1::EarlierOffset { offset: group.offset(partition)?.offset.get(), time_ms })
        }),
    };
    let mut partitions: Vec<v1::GroupPartition> = partitions.into_iter().map(partition).collect();
    partitions.retain(|partition| partition.topic.is_empty() || access.sees_topic(&partition.topic));
    partitions.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));

    v1::DescribeGroupResponse {
        coordinator_id: 0,
        epoch: group.epoch().get().get(),
        assignor: v1::Assignor::from(assignor(group)).into(),
        members,
        partitions,
    }
}
