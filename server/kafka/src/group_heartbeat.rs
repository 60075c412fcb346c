//! `ConsumerGroupHeartbeat`, the only request of a member in the consumer protocol of KIP-848.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_broker::access::permission::ReadGroup;
use tidelog_broker::consumer_groups::classic::Refusal;
use tidelog_broker::consumer_groups::heartbeats::{Alive, Heartbeat, HeartbeatError, Step};
use tidelog_log::LogIdentity;
use tidelog_proto::api::Assignor;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::{InstanceId, MemberId};
use tidelog_proto::ids::{TopicId, TopicName};
use tidelog_raft::metadata::Rack;
use tokio::time::Instant;

use super::call::{Call, partition_id, signed};
use super::codec::Nullable;
use super::codec::consumer_group_heartbeat::{Assignment, Request, Response, TopicPartitions};
use super::failure::{Failure, INVALID_REGULAR_EXPRESSION, UNRELEASED_INSTANCE_ID, UNSUPPORTED_ASSIGNOR, code};
use super::groups::{coordinator, new_member_id};

/// Returns Kafka's name of an assignor.
pub const fn assignor_name(assignor: Assignor) -> &'static str {
    match assignor {
        Assignor::Sticky => "uniform",
        Assignor::Range => "range",
        Assignor::RoundRobin => "roundrobin",
    }
}

/// Returns the numbers of partitions for each of their topics.
pub fn by_topic(partitions: &BTreeSet<LogIdentity>) -> BTreeMap<TopicId, Vec<i32>> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    partitions.iter().for_each(|it| topics.entry(it.topic_id).or_default().push(signed(it.partition.get())));
    topics
}

pub(crate) async fn heartbeat(call: &Call, mut request: Request) -> Response {
    // From version 1 on, the client chooses its ID.
    if call.version == 0 && request.member_id.is_empty() && request.member_epoch == 0 {
        request.member_id = new_member_id(&call.client_id);
    }
    let (member_id, member_epoch) = (Some(request.member_id.clone()), request.member_epoch);
    match served(call, request).await {
        Ok(Some(Alive { epoch, interval, assignment })) => {
            if assignment.as_ref().is_some_and(|partitions| !partitions.is_empty()) {
                *call.shared.last_assignment.lock() = Some(Instant::now());
            }
            let topic = |(id, partitions): (TopicId, _)| TopicPartitions { topic_id: *id.as_bytes(), partitions };
            let topics = assignment.map(|partitions| by_topic(&partitions).into_iter().map(topic).collect());
            Response {
                member_id,
                member_epoch: epoch,
                heartbeat_interval_ms: signed(interval.as_millis()),
                assignment: Nullable(topics.map(|topic_partitions| Assignment { topic_partitions })),
                ..Default::default()
            }
        }
        Ok(None) => Response { member_id, member_epoch, ..Default::default() },
        Err(Failure { code, message }) => Response { error_code: code, error_message: message, ..Default::default() },
    }
}

async fn served(call: &Call, request: Request) -> Result<Option<Alive>, Failure> {
    let (groups, group_id) = coordinator::<ReadGroup>(call, &request.group_id).await?;
    call.node.check_usable(&groups, &group_id)?;
    groups.heartbeat(&group_id, &call.access, parsed(call, request)?).await.map_err(|error| {
        let message = Some(error.to_string());
        let code = match error {
            HeartbeatError::NotCoordinator => Failure::from(Refusal::NotCoordinator).code,
            HeartbeatError::UnknownMember => code(ErrorCode::UnknownMemberId),
            HeartbeatError::FencedEpoch => code(ErrorCode::FencedMemberEpoch),
            HeartbeatError::FencedInstance => code(ErrorCode::FencedInstanceId),
            HeartbeatError::UnreleasedInstance(_) => UNRELEASED_INSTANCE_ID,
            // As in Kafka, if it may not convert the group.
            HeartbeatError::Classic(_) => code(ErrorCode::GroupIdNotFound),
            HeartbeatError::Changing => code(ErrorCode::CoordinatorLoadInProgress),
            HeartbeatError::Pattern(_) => INVALID_REGULAR_EXPRESSION,
            HeartbeatError::Failed(error) => Failure::from(error).code,
        };
        Failure { code, message }
    })
}

fn parsed(call: &Call, request: Request) -> Result<Heartbeat, Failure> {
    let invalid = |message: String| Failure::new(ErrorCode::InvalidRequest, message);
    let is_subscribed = request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    let owns = request.topic_partitions.iter().flatten().any(|topic| !topic.partitions.is_empty());
    let step = match request.member_epoch {
        0 if is_subscribed && !owns => Step::Join,
        0 => return Err(invalid("a member must join with a subscription, and without partitions".to_owned())),
        -1 => Step::Leave,
        -2 => Step::Stop,
        epoch @ 1.. => Step::Stay(epoch),
        epoch => return Err(invalid(format!("the member epoch is {epoch}, but must be at least -2"))),
    };
    let assignor = request.server_assignor.map(|name| {
        let found = [Assignor::Sticky, Assignor::Range].into_iter().find(|it| assignor_name(*it) == name);
        let message = || Some(format!("there is no assignor {name:?}; choose uniform or range"));
        found.ok_or_else(|| Failure { code: UNSUPPORTED_ASSIGNOR, message: message() })
    });
    let owned = |topic: TopicPartitions| {
        let topic_id = TopicId::new(topic.topic_id);
        topic.partitions.into_iter().map(move |number| LogIdentity { topic_id, partition: partition_id(number) })
    };
    let instance_id = request.instance_id.map(InstanceId::new).transpose();
    Ok(Heartbeat {
        member_id: MemberId::new(request.member_id).map_err(|error| invalid(format!("member ID: {error}")))?,
        step,
        instance_id: instance_id.map_err(|error| invalid(format!("instance ID: {error}")))?,
        client_id: call.client_id.clone(),
        // No broker is in a rack with an invalid name, and no topic has one. `Metadata` reports the latter.
        rack: request.rack_id.and_then(|rack| Rack::new(rack).ok()),
        topics: request.subscribed_topic_names.map(|all| all.into_iter().flat_map(TopicName::new).collect()),
        rebalance_timeout_ms: u32::try_from(request.rebalance_timeout_ms).ok(),
        pattern: request.subscribed_topic_regex,
        assignor: assignor.transpose()?,
        owned: request.topic_partitions.map(|topics| topics.into_iter().flat_map(owned).collect()),
    })
}
