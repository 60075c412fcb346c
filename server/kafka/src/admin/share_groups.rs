//! `ShareGroupDescribe`, and the part of share groups in `ListGroups` and `DeleteGroups`.

pub(super) mod offsets;

use std::collections::BTreeSet;

use tidelog_broker::access::permission::{DeleteGroup, DescribeGroup};
use tidelog_broker::access::permit::Permit;
use tidelog_broker::consumer_groups::Groups;
use tidelog_broker::consumer_groups::share::{self, Subscriber};
use tidelog_broker::queues::share::{leaders, lifecycle};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::{GroupId, MemberId};
use tidelog_proto::security::Resource;

use crate::call::{Call, signed};
use crate::codec::list_groups::ListedGroup;
use crate::codec::share_group_describe::{Assignment, DescribedGroup, Member, Request, Response, TopicPartitions};
use crate::failure::Failure;
use crate::operations::authorized;
use crate::share::coordinator;

pub(super) async fn describe(call: &Call, request: Request) -> Response {
    let mut groups = Vec::new();
    let mut seen = BTreeSet::new();
    for group_id in request.group_ids.into_iter().filter(|group_id| seen.insert(group_id.clone())) {
        let group = match describe_one(call, &group_id, request.include_authorized_operations).await {
            Ok(group) => group,
            Err(Failure { code, message }) => {
                DescribedGroup { error_code: code, error_message: message, ..Default::default() }
            }
        };
        groups.push(DescribedGroup { group_id, ..group });
    }
    Response { groups, throttle_time_ms: 0 }
}

pub(super) fn list(call: &Call) -> impl Iterator<Item = ListedGroup> {
    let seen = share::list(&call.node).into_iter().filter(|(name, _)| call.access.sees_group(name.as_str()));
    seen.map(|(name, has_members)| ListedGroup {
        group_id: name.to_string(),
        protocol_type: "share".to_owned(),
        group_state: state_name(has_members),
        group_type: "share".to_owned(),
    })
}

pub(super) async fn delete(call: &Call, groups: &Groups, permit: &Permit<DeleteGroup>) -> Result<(), Failure> {
    check_empty(groups, permit.target())?;
    let group = call.node.metadata.state().borrow().share_group(permit.target()).cloned().unwrap_or_default();
    for queue in group.queues.values().filter(|queue| queue.is_created) {
        leaders::describe_unused(&call.node, &call.shared.queues, &queue.name).await?;
    }
    Ok(lifecycle::delete_group(&call.node, &call.access, permit).await?)
}

async fn describe_one(call: &Call, name: &str, with_operations: bool) -> Result<DescribedGroup, Failure> {
    let (groups, permit) = coordinator::<DescribeGroup>(call, name).await?;
    check_exists(&groups, permit.target())?;
    let members = groups.share_members().of_group(permit.target());
    let epoch = members.values().map(|member| member.epoch).max().unwrap_or(0);
    Ok(DescribedGroup {
        group_state: state_name(!members.is_empty()),
        group_epoch: epoch,
        assignment_epoch: epoch,
        assignor_name: "simple".to_owned(),
        members: members.into_iter().map(|(id, member)| described(call, &id, member)).collect(),
        authorized_operations: authorized(with_operations, &call.access, Resource::Group(name)),
        ..Default::default()
    })
}

fn described(call: &Call, id: &MemberId, member: Subscriber) -> Member {
    let state = call.node.metadata.state().borrow().clone();
    let assigned = member.assignment.into_iter().filter_map(|(id, count)| {
        let topic_name = state.topic(id).filter(|topic| call.access.sees_topic(topic.name.as_str()))?.name.to_string();
        Some(TopicPartitions { topic_id: *id.as_bytes(), topic_name, partitions: (0..count).map(signed).collect() })
    });
    let topics = member.topics.iter().map(ToString::to_string).filter(|name| call.access.sees_topic(name));
    Member {
        member_id: id.to_string(),
        rack_id: member.rack.map(|rack| rack.to_string()),
        member_epoch: member.epoch,
        client_id: member.client_id,
        client_host: member.host,
        subscribed_topic_names: topics.collect(),
        assignment: Assignment { topic_partitions: assigned.collect() },
    }
}

fn state_name(has_members: bool) -> String {
    if has_members { "Stable" } else { "Empty" }.to_owned()
}

fn check_exists(groups: &Groups, name: &GroupId) -> Result<(), Failure> {
    if groups.is_share_group(name) {
        return Ok(());
    }
    Err(Failure::new(ErrorCode::GroupIdNotFound, format!("no share group is named {name}")))
}

fn check_empty(groups: &Groups, name: &GroupId) -> Result<(), Failure> {
    if groups.share_members().has_any(name) {
        return Err(Failure::new(ErrorCode::NonEmptyGroup, format!("share group {name} has members")));
    }
    Ok(())
}
