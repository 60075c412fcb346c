//! `ShareGroupHeartbeat`. It also gives the group a queue for each topic of the member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::access::permission::{DescribeTopic, Permission, ReadGroup};
use tidelog_broker::access::permit::Permit;
use tidelog_broker::consumer_groups::Groups;
use tidelog_broker::consumer_groups::classic::Refusal;
use tidelog_broker::consumer_groups::share::Subscriber;
use tidelog_broker::queues::share::{configs, lifecycle};
use tidelog_proto::api::TopicSelector;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::{GroupId, MemberId};
use tidelog_proto::ids::{TopicId, TopicName};
use tidelog_raft::metadata::Rack;
use tokio::time::{Instant, timeout_at};

use crate::call::{Call, shortened, signed};
use crate::codec::Nullable;
use crate::codec::share_group_heartbeat::{Assignment, Request, Response, TopicPartitions};
use crate::failure::Failure;
use crate::groups::permitted;

const INVALID_REQUEST: i16 = 42;

/// The most topics of a member, which is the metadata's limit for a group.
const TOPICS_MAX: usize = 32;

/// The interval of a member that waits for a topic or its queue.
const WAITING_INTERVAL: Duration = Duration::from_millis(500);

/// How long one heartbeat creates queues. The next one continues.
const CREATION_TIME_MAX: Duration = Duration::from_secs(10);

/// Authorizes an operation on a share group, which need not exist, and returns its coordinator if this broker is it.
pub(crate) async fn coordinator<P: Permission<Target = GroupId>>(
    call: &Call,
    name: &str,
) -> Result<(Arc<Groups>, Permit<P>), Failure> {
    let (groups, permit) = permitted::<P>(call, name).await?;
    if groups.is_consumer_group(permit.target()) {
        return Err(Failure::new(ErrorCode::GroupIdNotFound, format!("{name} is a consumer group, not a share group")));
    }
    Ok((groups, permit))
}

pub(crate) async fn heartbeat(call: &Call, request: Request) -> Response {
    let group = request.group_id.clone();
    served(call, request).await.unwrap_or_else(|failure| {
        // The error ends the member, and librdkafka does not show its message.
        if failure.code == INVALID_REQUEST {
            tracing::info!(?group, reason = ?failure.message, "member of a share group refused");
        }
        Response { error_code: failure.code, error_message: failure.message, ..Default::default() }
    })
}

async fn served(call: &Call, request: Request) -> Result<Response, Failure> {
    let (groups, permit) = coordinator::<ReadGroup>(call, &request.group_id).await?;
    let group_id = permit.target();
    let id = MemberId::new(request.member_id.as_str()).map_err(|error| invalid(format!("member ID: {error}")))?;
    let member_id = Some(id.to_string());
    if request.member_epoch == -1 {
        groups.share_members().remove(group_id, &id);
        return Ok(Response { member_id, member_epoch: -1, ..Default::default() });
    }
    let mut member = updated(call, groups.share_members().get(group_id, &id), &request)?;
    let assignment = assignment(call, &permit, &member).await?;
    if member.epoch == 0 || assignment != member.assignment {
        member.epoch = member.epoch.saturating_add(1);
        member.assignment = assignment;
    }
    let state = call.node.metadata.state().borrow().clone();
    let group = state.share_group(group_id);
    let is_waiting = member.assignment.len() < member.topics.len();
    let interval = if is_waiting { WAITING_INTERVAL } else { configs::heartbeat_interval(&call.node, group) };
    // A member with an older epoch has missed a response.
    let is_news = member.epoch != request.member_epoch || request.subscribed_topic_names.is_some();
    let topics = member
        .assignment
        .iter()
        .map(|(id, count)| TopicPartitions { topic_id: *id.as_bytes(), partitions: (0..*count).map(signed).collect() });
    let response = Response {
        member_id,
        member_epoch: member.epoch,
        heartbeat_interval_ms: signed(interval.as_millis()),
        assignment: Nullable(is_news.then(|| Assignment { topic_partitions: topics.collect() })),
        ..Default::default()
    };
    let put = groups.share_members().put(group_id, id, member, configs::session_timeout(&call.node, group));
    put.map(|()| response).map_err(|error| Failure { message: Some(error.to_string()), ..Refusal::Full.into() })
}

/// Checks the epoch of a heartbeat, and returns its member with the fields that it sets.
fn updated(call: &Call, known: Option<Subscriber>, request: &Request) -> Result<Subscriber, Failure> {
    let topics = request.subscribed_topic_names.as_ref();
    let mut member = match (request.member_epoch, known) {
        (..0, _) => return Err(invalid("the member epoch must be at least -1")),
        (0, _) if topics.is_none_or(Vec::is_empty) => return Err(invalid("a member must join with its topics")),
        (0, known) => known.unwrap_or_default(),
        (_, None) => return Err(Failure::new(ErrorCode::UnknownMemberId, "the member must join again")),
        (epoch, Some(known)) if epoch <= known.epoch => known,
        _ => return Err(Failure::new(ErrorCode::FencedMemberEpoch, "the member's epoch is ahead of its coordinator")),
    };
    if let Some(topics) = topics {
        // No topic has an invalid name, as `Metadata` reports.
        member.topics = topics.iter().flat_map(|name| TopicName::new(name.as_str())).collect();
        if member.topics.len() > TOPICS_MAX {
            return Err(invalid(format!("a share group can read at most {TOPICS_MAX} topics")));
        }
    }
    member.client_id = shortened(&call.client_id).to_owned();
    member.host = format!("/{}", call.address);
    member.rack = request.rack_id.clone().and_then(|rack| Rack::new(rack).ok()).or(member.rack);
    Ok(member)
}

/// Returns the partition count of each topic of a member whose queue is ready.
async fn assignment(
    call: &Call,
    permit: &Permit<ReadGroup>,
    member: &Subscriber,
) -> Result<BTreeMap<TopicId, u32>, Failure> {
    let state = call.node.metadata.state().borrow().clone();
    let deadline = Instant::now() + CREATION_TIME_MAX;
    let mut assignment = BTreeMap::new();
    for name in &member.topics {
        call.access.topic::<DescribeTopic>(&TopicSelector::Name(name.clone()), None)?;
        let Some(topic) = state.topic_by_name(name) else { continue };
        match timeout_at(deadline, lifecycle::open(&call.node, &call.access, permit, topic)).await {
            Ok(Ok(queue)) => assignment.extend(queue.map(|_| (topic.id, topic.partition_count()))),
            Ok(Err(error)) if !error.retriable => return Err(error.into()),
            outcome => {
                tracing::debug!(group = %permit.target(), topic = %name, ?outcome, "queue not created, will retry");
            }
        }
    }
    Ok(assignment)
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, message)
}
