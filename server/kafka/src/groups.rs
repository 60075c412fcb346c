//! `FindCoordinator`, `JoinGroup`, `SyncGroup`, `Heartbeat` and `LeaveGroup`.

use std::ops::RangeInclusive;
use std::sync::Arc;

use tidelog_broker::access::Access;
use tidelog_broker::access::permission::{DescribeGroup, DescribeTransaction, Permission, ReadGroup};
use tidelog_broker::access::permit::Permit;
use tidelog_broker::consumer_groups::Groups;
use tidelog_broker::consumer_groups::classic::{Claim, Join, Joined, Refusal};
use tidelog_broker::consumer_groups::offsets::group_id;
use tidelog_broker::metadata_calls;
use tidelog_broker::participation::transactional_id;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::{COORDINATOR_TOPIC, GroupId, InstanceId, MemberId};
use tidelog_proto::security::crypto::random;
use tidelog_raft::coordinator::ClassicMember;
use tokio::sync::oneshot::Receiver;
use tokio::time::Instant;

use super::call::{Call, signed, topic_ref};
use super::codec::{find_coordinator, heartbeat, join_group, leave_group, sync_group};
use super::failure::{Failure, TRANSACTIONAL_ID_AUTHORIZATION_FAILED, code};
use super::metadata::brokers;

/// Kafka's lower bound is 6 s, but tests of applications want shorter sessions.
const SESSION_TIMEOUTS_MS: RangeInclusive<u32> = 1000..=30 * 60 * 1000;

/// The characters of a client ID that become part of a member ID.
const PREFIX_CHARACTERS: usize = 50;

/// Authorizes an operation on a group, and returns its coordinator once a quorum has confirmed that this broker is it.
pub async fn coordinator<P>(call: &Call, name: &str) -> Result<(Arc<Groups>, GroupId), Failure>
where
    P: Permission<Target = GroupId>,
{
    permitted::<P>(call, name).await.map(|(groups, permit)| (groups, permit.target().clone()))
}

/// Like [`coordinator`], but returns the permit.
pub(crate) async fn permitted<P: Permission<Target = GroupId>>(
    call: &Call,
    name: &str,
) -> Result<(Arc<Groups>, Permit<P>), Failure> {
    let permit = call.access.permit::<P>(group_id(name)?)?;
    let groups = call.node.groups_of(&permit)?;
    if groups.is_active().await { Ok((groups, permit)) } else { Err(Refusal::NotCoordinator.into()) }
}

pub(crate) fn claim(member_id: &str, instance_id: Option<&str>, generation: i32) -> Claim {
    let instance_id = instance_id.and_then(|instance_id| InstanceId::new(instance_id).ok());
    Claim { member_id: MemberId::new(member_id).ok(), instance_id, generation }
}

pub(crate) fn new_member_id(prefix: &str) -> String {
    format!("{}-{:032x}", String::from_iter(prefix.chars().take(PREFIX_CHARACTERS)), u128::from_be_bytes(random()))
}

/// Authorizes the search for a group or a transactional id, and returns the name that selects its coordinator.
fn coordinated(call: &Call, key_type: i8, key: &str) -> Result<GroupId, Failure> {
    match key_type {
        0 => Ok(call.access.permit::<DescribeGroup>(group_id(key)?)?.target().clone()),
        1 => {
            // Clients give up at once after these errors. For the first, Java's client would not show the message.
            let code =
                if call.version < 3 { TRANSACTIONAL_ID_AUTHORIZATION_FAILED } else { code(ErrorCode::InvalidRequest) };
            let id = transactional_id(key).map_err(|error| Failure { code, message: Some(error.message) })?;
            Ok(call.access.transaction::<DescribeTransaction>(id)?.as_group())
        }
        _ => Err(Failure::new(ErrorCode::InvalidRequest, "only groups and transactional ids have a coordinator")),
    }
}

pub(crate) async fn find_coordinator(call: &Call, request: find_coordinator::Request) -> find_coordinator::Response {
    // This request creates the topic if it is missing.
    let asked = v1::MetadataRequest { topics: vec![topic_ref(COORDINATOR_TOPIC)], ..Default::default() };
    let found = metadata_calls::metadata(&call.node, &Access::own(&call.node.plane.gate), asked).await.ok();
    let partitions = found.and_then(|mut found| found.topics.pop()).map_or_default(|topic| topic.partitions);
    let online = brokers(call);
    let find = |key: &str| {
        let name = coordinated(call, request.key_type, key)?;
        let count = u32::try_from(partitions.len()).ok().filter(|count| *count > 0);
        let leader = count.and_then(|count| partitions[name.coordinator(count).get() as usize].leader_id);
        let broker = leader.and_then(|leader| online.iter().find(|broker| broker.node_id == signed::<i32>(leader)));
        broker.ok_or_else(|| Failure::new(ErrorCode::CoordinatorNotAvailable, "the coordinator has no leader now"))
    };
    let described = |key: String| {
        let found = find(&key);
        let (node_id, host, port) =
            found.as_ref().map_or((-1, String::new(), -1), |it| (it.node_id, it.host.clone(), it.port));
        let Failure { code: error_code, message: error_message } = Failure::of(found);
        find_coordinator::Coordinator { key, node_id, host, port, error_code, error_message }
    };
    if call.version >= 4 {
        let coordinators = request.coordinator_keys.into_iter().map(described).collect();
        return find_coordinator::Response { coordinators, ..Default::default() };
    }
    let find_coordinator::Coordinator { node_id, host, port, error_code, error_message, .. } = described(request.key);
    find_coordinator::Response { node_id, host, port, error_code, error_message, ..Default::default() }
}

pub(crate) async fn join(call: &Call, mut request: join_group::Request) -> join_group::Response {
    let is_new = request.member_id.is_empty();
    if is_new {
        request.member_id = new_member_id(request.group_instance_id.as_ref().unwrap_or(&call.client_id));
    }
    let member_id = request.member_id.clone();
    match joined(call, request, is_new).await {
        Ok(Joined { generation, protocol_type, protocol, mut leader, mut members, skips_assignment }) => {
            if skips_assignment && call.version < 9 {
                // An older client computes an assignment whenever it is the leader, so it must take itself for another.
                leader += "-before";
                members.clear();
            }
            let member = |(member_id, member): (MemberId, ClassicMember)| join_group::JoinGroupResponseMember {
                member_id: member_id.to_string(),
                group_instance_id: member.instance_id.map(|instance_id| instance_id.to_string()),
                metadata: member.subscription,
            };
            join_group::Response {
                generation_id: signed(generation),
                protocol_type: Some(protocol_type),
                protocol_name: Some(protocol),
                leader,
                skip_assignment: skips_assignment,
                member_id,
                members: members.into_iter().map(member).collect(),
                ..Default::default()
            }
        }
        Err(Failure { code: error_code, .. }) => {
            let keeps_id = !is_new || error_code == Failure::from(Refusal::MemberIdRequired).code;
            let member_id = if keeps_id { member_id } else { String::new() };
            join_group::Response { error_code, member_id, ..Default::default() }
        }
    }
}

async fn joined(call: &Call, request: join_group::Request, is_new: bool) -> Result<Joined, Failure> {
    let (groups, group_id) = coordinator::<ReadGroup>(call, &request.group_id).await?;
    call.node.check_usable(&groups, &group_id)?;
    let session_timeout_ms =
        u32::try_from(request.session_timeout_ms).ok().filter(|ms| SESSION_TIMEOUTS_MS.contains(ms));
    let session_timeout_ms = session_timeout_ms.ok_or_else(|| Failure::new(ErrorCode::InvalidSessionTimeout, ""))?;
    let instance_id = request.group_instance_id.map(InstanceId::new).transpose();
    let member = ClassicMember {
        instance_id: instance_id.map_err(|_| Failure::new(ErrorCode::InvalidRequest, ""))?,
        client_id: call.client_id.clone(),
        host: format!("/{}", call.address),
        session_timeout_ms,
        rebalance_timeout_ms: u32::try_from(request.rebalance_timeout_ms).unwrap_or(session_timeout_ms),
        ..ClassicMember::default()
    };
    let join = Join {
        member_id: MemberId::new(request.member_id).map_err(|_| Refusal::UnknownMember)?,
        is_new,
        can_repeat: call.version >= 4,
        member,
        protocol_type: request.protocol_type,
        protocols: request.protocols.into_iter().map(|protocol| (protocol.name, protocol.metadata)).collect(),
    };
    if let Some(group) = groups.assigned_group(&group_id) {
        return Ok(groups.join_mixed(&group_id, &group, &call.access, join).await?);
    }
    let stored = groups.stored(&group_id);
    let (stored, now) = (stored.as_deref(), Instant::now());
    answered(groups.with_classic(true, |classic| classic.joinable(&group_id, stored, &join)?.join(join, now))).await
}

/// Waits for the answer of a group. A coordinator that loses its leadership drops all waiting requests.
async fn answered<T>(waiting: Result<Receiver<Result<T, Refusal>>, Refusal>) -> Result<T, Failure> {
    Ok(waiting?.await.unwrap_or(Err(Refusal::NotCoordinator))?)
}

pub(crate) async fn sync(call: &Call, request: sync_group::Request) -> sync_group::Response {
    let synced = async {
        let (groups, group_id) = coordinator::<ReadGroup>(call, &request.group_id).await?;
        let claim = claim(&request.member_id, request.group_instance_id.as_deref(), request.generation_id);
        if let Some(group) = groups.assigned_group(&group_id) {
            return Ok(groups.sync_mixed(&group_id, &group, &claim).await?);
        }
        let protocol = (request.protocol_type.as_deref(), request.protocol_name.as_deref());
        let assignments = request.assignments.into_iter().map(|it| (it.member_id, it.assignment)).collect();
        let now = Instant::now();
        answered(
            groups.with_classic(true, |classic| classic.existing(&group_id)?.sync(&claim, protocol, assignments, now)),
        )
        .await
    };
    match synced.await {
        Ok(synced) => {
            *call.shared.last_assignment.lock() = Some(Instant::now());
            let (protocol_type, protocol_name) = (Some(synced.protocol_type), Some(synced.protocol));
            sync_group::Response { protocol_type, protocol_name, assignment: synced.assignment, ..Default::default() }
        }
        Err(failure) => sync_group::Response { error_code: failure.code, ..Default::default() },
    }
}

pub(crate) async fn heartbeat(call: &Call, request: heartbeat::Request) -> heartbeat::Response {
    let claim = claim(&request.member_id, request.group_instance_id.as_deref(), request.generation_id);
    let heard = async {
        let (groups, group_id) = coordinator::<ReadGroup>(call, &request.group_id).await?;
        let heard = match groups.assigned_group(&group_id) {
            Some(group) => groups.heartbeat_mixed(&group_id, &group, &claim).await,
            None => {
                groups.with_classic(false, |classic| classic.existing(&group_id)?.heartbeat(&claim, Instant::now()))
            }
        };
        heard.map_err(Failure::from)
    };
    heartbeat::Response { error_code: Failure::of(heard.await).code, throttle_time_ms: 0 }
}

pub(crate) async fn leave(call: &Call, request: leave_group::Request) -> leave_group::Response {
    let (groups, group_id) = match coordinator::<ReadGroup>(call, &request.group_id).await {
        Ok(found) => found,
        Err(failure) => return leave_group::Response { error_code: failure.code, ..Default::default() },
    };
    let mut response = leave_group::Response::default();
    if call.version < 3 {
        response.error_code = Failure::of(remove(&groups, &group_id, claim(&request.member_id, None, -1)).await).code;
    }
    for leave_group::MemberIdentity { member_id, group_instance_id } in request.members {
        let removed = remove(&groups, &group_id, claim(&member_id, group_instance_id.as_deref(), -1)).await;
        response.members.push(leave_group::MemberResponse {
            member_id,
            group_instance_id,
            error_code: Failure::of(removed).code,
        });
    }
    // A tool that deletes the group or sets its offsets right after this must find it empty.
    groups.settled(&group_id).await;
    response
}

/// Removes a member of either protocol. An operator names a static member by its instance ID alone.
async fn remove(groups: &Groups, group_id: &GroupId, claim: Claim) -> Result<(), Refusal> {
    let assigned = groups.stored(group_id).and_then(|group| {
        let named = claim.member_id.as_ref().or_else(|| group.instance(claim.instance_id.as_ref()?));
        named.filter(|member_id| group.member(member_id).is_some()).cloned()
    });
    match assigned {
        Some(member_id) => groups.remove_member(group_id, &member_id).await.map_err(|_| Refusal::NotCoordinator),
        None => groups.with_classic(true, |classic| classic.existing(group_id)?.leave(&claim, Instant::now())),
    }
}
