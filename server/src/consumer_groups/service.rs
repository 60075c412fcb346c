//! The gRPC service `tidelog.v1.Groups`.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;

use futures_util::Stream;
use futures_util::future::{Either, select};
use futures_util::stream::poll_fn;
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1::groups_server::{Groups as GroupsApi, GroupsServer};
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::group::{GroupId, MemberId};
use tidelog_proto::ids::{PartitionId, TopicName};
use tidelog_raft::CoordinateError;
use tidelog_raft::coordinator::{ConsumerGroup, GroupChange, GroupError, GroupOutcome, Member};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

use super::Groups;
use super::member::{Answers, Membership, Subscription, coordinate_error};
use super::offsets::{check_readable, committed, described, group_id, id_bytes, partitions, topic_partitions};
use crate::access::Access;
use crate::access::permission::{DeleteGroup, DescribeGroup, Permission, SeekGroup};
use crate::clock::now_ms;
use crate::consumer_groups::rebalance::assignor;
use crate::kafka::codec::{consumer_protocol, read_embedded};
use crate::replicas::Node;
use crate::reply_error::{refused_field, status};
use crate::transport::request_limits::sizes::MESSAGE_BYTES_MAX;

/// Maximum number of responses queued for one member.
const ANSWERS_MAX: usize = 4;

#[derive(Debug)]
pub(crate) struct GroupsService {
    node: Arc<Node>,
}

impl GroupsService {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node }
    }

    /// Wraps the service in a gRPC server that limits the size of messages.
    pub(crate) fn into_server(self) -> GroupsServer<Self> {
        GroupsServer::new(self)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Authorizes an operation on a group, and returns its coordinator. Confirms first that this broker still leads the
    /// group's partition of `__coordinator`.
    async fn groups<P: Permission<Target = GroupId>>(
        &self,
        access: &Access,
        name: &str,
    ) -> Result<(Arc<Groups>, GroupId), Status> {
        self.node.joined().await;
        let permit = access.permit::<P>(group_id(name).map_err(|error| status(&error))?)?;
        let groups = self.node.groups_of(&permit).map_err(|error| status(&error))?;
        groups.coordinator.confirm().await.map_err(|error| status(&self.node.coordination_error(&error)))?;
        Ok((groups, permit.target().clone()))
    }

    fn access<T>(&self, request: &Request<T>) -> Access {
        Access::of(&self.node.path.gate, request)
    }
}

#[tonic::async_trait]
impl GroupsApi for GroupsService {
    type JoinStream = Pin<Box<dyn Stream<Item = Result<v1::JoinResponse, Status>> + Send>>;

    async fn join(&self, request: Request<Streaming<v1::JoinRequest>>) -> Result<Response<Self::JoinStream>, Status> {
        let (answers, mut receiver) = mpsc::channel(ANSWERS_MAX);
        let (node, access, requests) = (Arc::clone(&self.node), self.access(&request), request.into_inner());
        // Serve the member in a separate task, so that a cancelled stream cannot interrupt a join halfway.
        tokio::spawn(async move {
            if let Err(status) = serve(node, access, requests, &answers).await {
                drop(answers.send(Err(status)).await);
            }
        });
        Ok(Response::new(Box::pin(poll_fn(move |context| receiver.poll_recv(context)))))
    }

    async fn commit_offsets(
        &self,
        request: Request<v1::CommitOffsetsRequest>,
    ) -> Result<Response<v1::CommitOffsetsResponse>, Status> {
        let (access, request) = (self.access(&request), request.into_inner());
        let (groups, group_id) = self.groups::<SeekGroup>(&access, &request.group_id).await?;
        self.node.check_not_queue(&groups, &group_id).map_err(|error| status(&error))?;
        let offsets = committed(&request.offsets, &groups.metadata.borrow().clone(), &access, now_ms());
        let offsets = offsets.map_err(|error| status(&error))?;
        let outcome = groups.change(&group_id, GroupChange::Commit { by: None, offsets }).await;
        outcome.map_err(|error| status(&coordinate_error(&error)))?;
        Ok(Response::new(v1::CommitOffsetsResponse {}))
    }

    async fn describe_group(
        &self,
        request: Request<v1::DescribeGroupRequest>,
    ) -> Result<Response<v1::DescribeGroupResponse>, Status> {
        let access = self.access(&request);
        let (groups, group_id) = self.groups::<DescribeGroup>(&access, &request.get_ref().group_id).await?;
        let earlier = groups.earlier.lock().front().cloned();
        let earlier = earlier.as_ref().and_then(|(time_ms, state)| Some((*time_ms, state.group(&group_id)?)));
        let described = groups
            .coordinator
            .look(|state| state.group(&group_id).map(|group| describe(&groups, &access, group, earlier)));
        let described = described
            .map(|group| v1::DescribeGroupResponse { coordinator_id: self.node.config.node_id.get(), ..group });
        let unknown = || CoordinateError::Refused(GroupError::UnknownGroup { group_id });
        described.map(Response::new).ok_or_else(|| status(&coordinate_error(&unknown())))
    }

    async fn list_groups(
        &self,
        request: Request<v1::ListGroupsRequest>,
    ) -> Result<Response<v1::ListGroupsResponse>, Status> {
        self.node.joined().await;
        let (access, mut listed) = (self.access(&request), Vec::new());
        access.authenticated()?;
        for groups in self.node.all_groups() {
            if groups.coordinator.confirm().await.is_err() {
                continue;
            }
            groups.coordinator.look(|state| {
                listed.extend(state.groups().map(|(group_id, group)| {
                    let lag = self.node.lags.lock().of(group_id);
                    v1::GroupListing {
                        group_id: group_id.to_string(),
                        member_count: u32::try_from(group.member_count()).unwrap_or(u32::MAX),
                        offset_count: u32::try_from(group.offsets().len()).unwrap_or(u32::MAX),
                        lag: lag.map(|lag| v1::GroupLag { records: lag.records, age_ms: lag.age_ms }),
                    }
                }));
            });
        }
        listed.retain(|group| access.sees_group(&group.group_id));
        listed.sort_by(|a, b| a.group_id.cmp(&b.group_id));
        Ok(Response::new(v1::ListGroupsResponse { groups: listed }))
    }

    async fn delete_offsets(
        &self,
        request: Request<v1::DeleteOffsetsRequest>,
    ) -> Result<Response<v1::DeleteOffsetsResponse>, Status> {
        let (access, request) = (self.access(&request).about(request.get_ref()), request.into_inner());
        let (groups, group_id) = self.groups::<DeleteGroup>(&access, &request.group_id).await?;
        let partitions = partitions(&request.partitions).map_err(|error| refused_field(error, ""))?;
        let metadata = groups.metadata.borrow().clone();
        partitions.iter().try_for_each(|it| check_readable(&metadata, &access, &TopicSelector::Id(it.topic_id)))?;
        let change = GroupChange::DeleteOffsets { partitions: partitions.into_iter().collect() };
        let outcome = groups.change(&group_id, change).await.map_err(|error| status(&coordinate_error(&error)))?;
        let refused = match outcome {
            GroupOutcome::Committed { refused } => topic_partitions(refused),
            GroupOutcome::Changed(_) | GroupOutcome::Unchanged => Vec::new(),
        };
        Ok(Response::new(v1::DeleteOffsetsResponse { refused }))
    }

    async fn delete_group(
        &self,
        request: Request<v1::DeleteGroupRequest>,
    ) -> Result<Response<v1::DeleteGroupResponse>, Status> {
        let (groups, group_id) = self
            .groups::<DeleteGroup>(&self.access(&request).about(request.get_ref()), &request.get_ref().group_id)
            .await?;
        let outcome = groups.change(&group_id, GroupChange::Delete { inactive_since_ms: None }).await;
        outcome.map_err(|error| status(&coordinate_error(&error)))?;
        Ok(Response::new(v1::DeleteGroupResponse {}))
    }
}

/// Serves one member, starting with its first request.
async fn serve(
    node: Arc<Node>,
    access: Access,
    mut requests: Streaming<v1::JoinRequest>,
    answers: &Answers,
) -> Result<(), Status> {
    let mut ending = node.path.ending();
    let membership = async {
        node.joined().await;
        let Some(first) = requests.message().await? else { return Ok(None) };
        let subscription = Subscription::read(&first, &access).map_err(|error| status(&error))?;
        let groups = node.groups_of(&subscription.permit).map_err(|error| status(&error))?;
        node.check_not_queue(&groups, &subscription.group_id).map_err(|error| status(&error))?;
        Membership::join(groups, access, subscription).await.map(Some).map_err(|error| status(&error))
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
    let mut owners: BTreeMap<LogIdentity, &MemberId> =
        group.owners().map(|(it, owner)| (it, &owner.member_id)).collect();
    for (member_id, member) in group.generation().into_iter().flat_map(|generation| &generation.members) {
        let is_consumer = group.generation().is_some_and(|generation| generation.protocol_type == "consumer");
        let subscription =
            read_embedded::<consumer_protocol::Subscription>(&member.subscription).filter(|_| is_consumer);
        let assignment = read_embedded::<consumer_protocol::Assignment>(&member.assignment).filter(|_| is_consumer);
        for assigned in assignment.unwrap_or_default().assigned_partitions {
            let Some(topic) = TopicName::new(&assigned.topic).ok().and_then(|name| metadata.topic_by_name(&name))
            else {
                continue;
            };
            let numbers = assigned.partitions.into_iter().filter_map(|number| u32::try_from(number).ok());
            owners.extend(
                numbers.map(|it| (LogIdentity { topic_id: topic.id, partition: PartitionId::new(it) }, member_id)),
            );
        }
        members.push(v1::GroupMember {
            member_id: member_id.to_string(),
            instance_id: member.instance_id.as_ref().map(ToString::to_string),
            client_id: member.client_id.clone(),
            topics: subscription
                .unwrap_or_default()
                .topics
                .into_iter()
                .filter(|topic| access.sees_topic(topic))
                .collect(),
            ..v1::GroupMember::default()
        });
    }
    let partitions: BTreeSet<LogIdentity> = owners.keys().copied().chain(group.offsets().map(|(it, _)| it)).collect();
    let partition = |partition: LogIdentity| v1::GroupPartition {
        topic_id: id_bytes(partition.topic_id),
        topic: metadata.topic(partition.topic_id).map(|topic| topic.name.to_string()).unwrap_or_default(),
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
