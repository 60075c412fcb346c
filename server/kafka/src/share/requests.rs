//! `ShareFetch` and `ShareAcknowledge`. The latter is served as a fetch that changes no partitions and takes no records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tidelog_broker::access::permission::ReadGroup;
use tidelog_broker::consumer_groups::offsets::group_id;
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::MemberId;
use tidelog_proto::ids::TopicId;
use tokio::time::{Instant, timeout_at};

use super::session::{Demand, Served};
use super::sessions::{OwnSession, SessionKey};
use super::{acknowledgements, batches};
use crate::call::{Call, partition_id, signed};
use crate::codec::share_fetch::{
    self, AcknowledgementBatch, LeaderIdAndEpoch, NodeEndpoint, PartitionData, Response, ShareFetchableTopicResponse,
};
use crate::codec::{Uuid, share_acknowledge};
use crate::error_codes::{Answered as _, SHARE_PARTITION};
use crate::failure::{Failure, INVALID_SHARE_SESSION_EPOCH, SHARE_SESSION_LIMIT_REACHED, SHARE_SESSION_NOT_FOUND};
use crate::fetch::{RESPONSE_BYTES_MAX, THROTTLED_WAIT_MIN};
use crate::metadata;
use crate::quota::Turn;

/// The epochs of the first and the last request of a session.
const OPEN: i32 = 0;
const CLOSE: i32 = -1;

/// What both requests have.
struct Asked {
    group_id: Option<String>,
    member_id: Option<String>,
    epoch: i32,
    may_renew: bool,
    partitions: BTreeMap<LogIdentity, Vec<AcknowledgementBatch>>,
}

/// What only a fetch has.
struct Fetch<'a> {
    own: &'a mut Option<OwnSession>,
    turn: &'a mut Turn,
    forgotten: Vec<LogIdentity>,
    demand: Demand,
}

pub(crate) async fn fetch(
    call: &Call,
    own: &mut Option<OwnSession>,
    turn: &mut Turn,
    request: share_fetch::Request,
) -> Response {
    let mut partitions = BTreeMap::<_, Vec<_>>::new();
    for topic in request.topics {
        for asked in topic.partitions {
            partitions
                .entry(identity(topic.topic_id, asked.partition_index))
                .or_default()
                .extend(asked.acknowledgement_batches);
        }
    }
    let asked = Asked {
        group_id: request.group_id,
        member_id: request.member_id,
        epoch: request.share_session_epoch,
        may_renew: request.is_renew_ack,
        partitions,
    };
    let forgotten = request.forgotten_topics_data.iter();
    let forgotten =
        forgotten.flat_map(|topic| topic.partitions.iter().map(|it| identity(topic.topic_id, *it))).collect();
    let wait = Duration::from_millis(request.max_wait_ms.try_into().unwrap_or(0));
    let demand = Demand {
        records_max: request.max_records.try_into().unwrap_or(0),
        // As in `Fetch`, the first record may exceed the limit.
        bytes_max: usize::try_from(request.max_bytes)
            .unwrap_or(0)
            .min(turn.bytes_per_second(call))
            .clamp(1, RESPONSE_BYTES_MAX),
        deadline: Instant::now() + wait.min(call.node.config.request_timeout),
    };
    let response = serve(call, asked, Some(Fetch { own, turn, forgotten, demand })).await.unwrap_or_else(failed);
    let batches = response.responses.iter().flat_map(|topic| &topic.partitions).flat_map(|found| &found.records.0);
    Response { throttle_time_ms: turn.charge(call, batches.map(Bytes::len).sum()), ..response }
}

pub(crate) async fn acknowledge(call: &Call, request: share_acknowledge::Request) -> share_acknowledge::Response {
    let mut partitions = BTreeMap::<_, Vec<_>>::new();
    for topic in request.topics {
        for asked in topic.partitions {
            let batches = asked.acknowledgement_batches.into_iter().map(|batch| AcknowledgementBatch {
                first_offset: batch.first_offset,
                last_offset: batch.last_offset,
                acknowledge_types: batch.acknowledge_types,
            });
            partitions.entry(identity(topic.topic_id, asked.partition_index)).or_default().extend(batches);
        }
    }
    let asked = Asked {
        group_id: request.group_id,
        member_id: request.member_id,
        epoch: request.share_session_epoch,
        may_renew: request.is_renew_ack,
        partitions,
    };
    let response = serve(call, asked, None).await.unwrap_or_else(failed);
    let partition = |found: PartitionData| share_acknowledge::PartitionData {
        partition_index: found.partition_index,
        error_code: found.acknowledge_error_code,
        error_message: found.acknowledge_error_message,
        current_leader: share_acknowledge::LeaderIdAndEpoch {
            leader_id: found.current_leader.leader_id,
            leader_epoch: found.current_leader.leader_epoch,
        },
    };
    let topics = response.responses.into_iter().map(|topic| share_acknowledge::ShareAcknowledgeTopicResponse {
        topic_id: topic.topic_id,
        partitions: topic.partitions.into_iter().map(partition).collect(),
    });
    let endpoint =
        |NodeEndpoint { node_id, host, port, rack }| share_acknowledge::NodeEndpoint { node_id, host, port, rack };
    share_acknowledge::Response {
        throttle_time_ms: 0,
        error_code: response.error_code,
        error_message: response.error_message,
        acquisition_lock_timeout_ms: response.acquisition_lock_timeout_ms,
        responses: topics.collect(),
        node_endpoints: response.node_endpoints.into_iter().map(endpoint).collect(),
    }
}

async fn serve(call: &Call, asked: Asked, mut fetch: Option<Fetch<'_>>) -> Result<Response, Failure> {
    let permit = call.access.permit::<ReadGroup>(group_id(&asked.group_id.unwrap_or_default())?)?;
    let member = MemberId::new(asked.member_id.unwrap_or_default());
    let member = member.map_err(|error| Failure::new(ErrorCode::InvalidRequest, format!("member ID: {error}")))?;
    let key = SessionKey { group: permit.target().clone(), member, user: call.access.identity().user().cloned() };
    let sessions = &call.shared.share_sessions;
    let refusal = |code| Failure { code, message: None };
    if asked.epoch == OPEN {
        let fetch = fetch.as_mut().ok_or(refusal(INVALID_SHARE_SESSION_EPOCH))?;
        if asked.partitions.values().any(|batches| !batches.is_empty()) {
            return Err(Failure::new(ErrorCode::InvalidRequest, "a new session has no records to acknowledge"));
        }
        *fetch.own = Some(sessions.open(&call.node, key.clone()));
    }
    let slot = sessions.find(&key).ok_or(refusal(SHARE_SESSION_NOT_FOUND))?;
    let mut slot = slot.lock().await;
    if slot.as_ref().is_some_and(|session| ![session.epoch, CLOSE].contains(&asked.epoch)) {
        return Err(refusal(INVALID_SHARE_SESSION_EPOCH));
    }
    let mut session = slot.take().ok_or(refusal(SHARE_SESSION_NOT_FOUND))?;
    session.epoch = session.epoch.checked_add(1).unwrap_or(1);
    if let Some(fetch) = &fetch {
        for partition in asked.partitions.keys() {
            session.partitions.entry(*partition).or_default();
        }
        for partition in &fetch.forgotten {
            session.partitions.remove(partition);
        }
        if session.partitions.len() > call.node.config.fetch_partitions_max as usize {
            let message = Some("the session has more partitions than fetch_partitions_max".to_owned());
            return Err(Failure { code: SHARE_SESSION_LIMIT_REACHED, message });
        }
    }
    let may_deliver = asked.epoch != CLOSE && !asked.may_renew && !session.partitions.is_empty();
    let mut exchange = session.exchange(call, permit);
    for (partition, batches) in &asked.partitions {
        exchange.acknowledge(*partition, acknowledgements::parse(batches, asked.may_renew)).await;
    }
    if let Some(Fetch { turn, demand, .. }) = fetch.filter(|fetch| may_deliver && fetch.demand.records_max > 0) {
        let latest = demand.deadline.max(Instant::now() + THROTTLED_WAIT_MIN);
        if timeout_at(latest, turn.pass(call, Duration::ZERO)).await.is_ok() {
            exchange.fetch(&demand).await;
        }
    }
    let served = exchange.finish().await;
    let lock = session.lock_duration().unwrap_or(call.node.config.kafka_share_lock);
    *slot = (asked.epoch != CLOSE).then_some(session);
    Ok(Response { acquisition_lock_timeout_ms: signed(lock.as_millis()), ..response(call, served) })
}

fn response(call: &Call, served: BTreeMap<LogIdentity, Served>) -> Response {
    let mut topics = BTreeMap::<Uuid, Vec<_>>::new();
    let mut leaders = BTreeSet::new();
    for (partition, Served { records, fetch_error, acknowledge_error }) in served {
        call.node.plane.metrics.kafka_share_records.inc_by(records.len() as u64);
        call.node.plane.metrics.kafka_share_refusals.inc_by(acknowledge_error.is_some().into());
        let leader = fetch_error.iter().chain(&acknowledge_error).find_map(|error| new_leader(call, error));
        leaders.extend(leader.as_ref().map(|leader| leader.leader_id));
        let [fetched, acknowledged] = [fetch_error, acknowledge_error].map(|it| it.map_or_default(Failure::from));
        let (records, acquired_records) = batches::encode(&records);
        topics.entry(*partition.topic_id.as_bytes()).or_default().push(PartitionData {
            partition_index: signed(partition.partition.get()),
            error_code: SHARE_PARTITION.sent(fetched.code),
            error_message: fetched.message,
            acknowledge_error_code: share_acknowledge::Request::CODES.sent(acknowledged.code),
            acknowledge_error_message: acknowledged.message,
            current_leader: leader.unwrap_or(LeaderIdAndEpoch { leader_id: -1, leader_epoch: -1 }),
            records,
            acquired_records,
        });
    }
    let brokers = if leaders.is_empty() { Vec::new() } else { metadata::brokers(call) };
    let endpoints = brokers.into_iter().filter(|broker| leaders.contains(&broker.node_id));
    let endpoints =
        endpoints.map(|it| NodeEndpoint { node_id: it.node_id, host: it.host, port: it.port, rack: it.rack });
    let topics = topics.into_iter().map(|(topic_id, partitions)| ShareFetchableTopicResponse { topic_id, partitions });
    Response { responses: topics.collect(), node_endpoints: endpoints.collect(), ..Default::default() }
}

/// Returns the leader that an error names, if the client can use it.
fn new_leader(call: &Call, error: &v1::Error) -> Option<LeaderIdAndEpoch> {
    let is_usable = |id| id != call.node.config.node_id.get() && metadata::is_reachable(call, id);
    let hint = error.leader.as_ref().filter(|hint| is_usable(hint.broker_id))?;
    Some(LeaderIdAndEpoch { leader_id: signed(hint.broker_id), leader_epoch: signed(hint.leader_epoch?) })
}

fn failed(failure: Failure) -> Response {
    Response { error_code: failure.code, error_message: failure.message, ..Default::default() }
}

fn identity(topic_id: Uuid, partition: i32) -> LogIdentity {
    LogIdentity { topic_id: TopicId::new(topic_id), partition: partition_id(partition) }
}
