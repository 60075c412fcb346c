//! `OffsetCommit`, `OffsetFetch` and `OffsetDelete`.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_broker::access::permission::{
    DeleteGroup, DescribeGroup, DescribeTopic, NamedTopic, Permission, ReadGroup, ReadTopic, SeekGroup,
};
use tidelog_broker::cluster::describe;
use tidelog_broker::consumer_groups::classic::Refusal;
use tidelog_broker::consumer_groups::commits::Author;
use tidelog_log::LogIdentity;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{LeaderEpoch, Offset};
use tidelog_raft::CoordinateError;
use tidelog_raft::coordinator::{CommittedOffset, GroupChange, GroupError, GroupLimit, GroupOutcome, StagedBy};
use tokio::time::Instant;

use super::call::{Call, partition_id, selector, signed};
use super::codec::consumer_protocol::Subscription;
use super::codec::{offset_commit, offset_delete, offset_fetch, read_embedded};
use super::failure::{Failure, GROUP_SUBSCRIBED_TO_TOPIC, UNSTABLE_OFFSET_COMMIT, code};
use super::groups::{claim, coordinator};

/// The committed offsets of a group by topic and partition, or why one cannot be returned.
type Fetched = BTreeMap<String, BTreeMap<i32, Result<Option<CommittedOffset>, i16>>>;

/// Authorizes an operation on a topic, and finds one of its partitions.
pub(crate) fn partition<P: Permission<Target = NamedTopic>>(
    call: &Call,
    topic: &str,
    number: i32,
) -> Result<LogIdentity, Failure> {
    let (state, partition) = (call.node.metadata.state().borrow().clone(), partition_id(number));
    let (topic, _) = describe::topic::<P>(&state, &call.access, &selector(topic)?)?;
    let found = (partition.get() < topic.partition_count()).then_some(LogIdentity { topic_id: topic.id, partition });
    found.ok_or_else(|| Failure::new(ErrorCode::UnknownTopicOrPartition, ""))
}

pub fn failure(error: &CoordinateError) -> Failure {
    Failure::new(error.code(), error.to_string())
}

/// Checks an offset to commit. `None` stands for a negative one.
pub(crate) fn checked(
    call: &Call,
    (topic, number): (&str, i32),
    (offset, leader_epoch, metadata): (i64, i32, Option<String>),
) -> Result<(LogIdentity, Option<CommittedOffset>), Failure> {
    let (partition, metadata) = (partition::<ReadTopic>(call, topic, number)?, metadata.unwrap_or_default());
    if metadata.len() > GroupLimit::OffsetMetadataBytes.max() {
        return Err(Failure::new(ErrorCode::OffsetMetadataTooLarge, ""));
    }
    let leader_epoch = u32::try_from(leader_epoch).ok().map(LeaderEpoch::new);
    let time_ms = call.node.plane.now_ms();
    let committed = |offset| CommittedOffset { offset: Offset::new(offset), leader_epoch, metadata, time_ms };
    Ok((partition, u64::try_from(offset).ok().map(committed)))
}

pub(crate) async fn commit(call: &Call, mut request: offset_commit::Request) -> offset_commit::Response {
    let (mut offsets, mut topics, mut named) = (BTreeMap::new(), Vec::new(), Vec::new());
    for offset_commit::OffsetCommitRequestTopic { name, partitions } in std::mem::take(&mut request.topics) {
        let partitions = partitions.into_iter().map(|asked| {
            let offset = (asked.committed_offset, asked.committed_leader_epoch, asked.committed_metadata);
            let valid = checked(call, (&name, asked.partition_index), offset);
            named.push(valid.as_ref().ok().map(|(partition, _)| *partition));
            let error_code = Failure::of(valid.map(|(partition, offset)| offsets.insert(partition, offset))).code;
            offset_commit::OffsetCommitResponsePartition { partition_index: asked.partition_index, error_code }
        });
        topics.push(offset_commit::OffsetCommitResponseTopic { partitions: partitions.collect(), name });
    }
    let refused = store(call, &request, offsets).await;
    for (answer, partition) in topics.iter_mut().flat_map(|topic| &mut topic.partitions).zip(named) {
        match &refused {
            Err(failure) => answer.error_code = failure.code,
            Ok(refused) => answer.error_code = *partition.and_then(|it| refused.get(&it)).unwrap_or(&answer.error_code),
        }
    }
    offset_commit::Response { topics, throttle_time_ms: 0 }
}

/// Commits offsets, and returns the error codes of the partitions that the member may not commit.
///
/// `None` stands for a negative offset, by which a client asks to start at its default position again. It removes the
/// partition's offset, once the commit of the others has shown that the client may commit.
async fn store(
    call: &Call,
    request: &offset_commit::Request,
    offsets: BTreeMap<LogIdentity, Option<CommittedOffset>>,
) -> Result<BTreeMap<LogIdentity, i16>, Failure> {
    let removed =
        Vec::from_iter(offsets.iter().filter(|(_, offset)| offset.is_none()).map(|(partition, _)| *partition));
    let offsets = offsets.into_iter().filter_map(|(partition, offset)| Some((partition, offset?))).collect();
    let claim = claim(&request.member_id, request.group_instance_id.as_deref(), request.generation_id_or_member_epoch);
    let (groups, group_id, Author { by, is_stale }) = if claim.generation < 0 {
        let (groups, group_id) = coordinator::<SeekGroup>(call, &request.group_id).await?;
        call.node.check_usable(&groups, &group_id)?;
        // Without a generation, any client may commit to an empty group. A group with members says why it refuses.
        groups.with_classic(false, |classic| match classic.get(&group_id) {
            Some(_) => classic.existing(&group_id)?.commit(&claim, Instant::now()).map(drop),
            None => Ok(()),
        })?;
        (groups, group_id, Author { by: StagedBy::Outsider, is_stale: false })
    } else {
        let (groups, group_id) = coordinator::<ReadGroup>(call, &request.group_id).await?;
        let author = groups.author(&group_id, &claim)?;
        (groups, group_id, author)
    };
    let offsets = groups.without_deleted(&group_id, &by, offsets);
    let change = GroupChange::CommitLatest { by, offsets, keeps_higher: false };
    let outcome = groups.change(&group_id, change).await.map_err(|error| match error {
        CoordinateError::Refused(GroupError::HasMembers { .. } | GroupError::UnknownGroup { .. }) => {
            Refusal::UnknownMember.into()
        }
        CoordinateError::Refused(GroupError::OtherGeneration) => Refusal::Rebalancing.into(),
        error => failure(&error),
    })?;
    if !removed.is_empty() {
        match groups.change(&group_id, GroupChange::DeleteOffsets { partitions: removed }).await {
            // The coordinator has assigned the partition to a member.
            Ok(GroupOutcome::Committed { refused }) if !refused.is_empty() => return Err(Refusal::UnknownMember.into()),
            Ok(_) | Err(CoordinateError::Refused(GroupError::UnknownGroup { .. })) => {}
            Err(error) => return Err(failure(&error)),
        }
    }
    // After STALE_MEMBER_EPOCH, Java's consumer repeats the commit until it gets another epoch.
    let error_code =
        if is_stale { code(ErrorCode::StaleMemberEpoch) } else { Failure::from(Refusal::IllegalGeneration).code };
    let GroupOutcome::Committed { refused } = outcome else { return Ok(BTreeMap::new()) };
    Ok(refused.into_iter().map(|partition| (partition, error_code)).collect())
}

/// Builds the topics of a response. Version 8 has its own types with the same fields.
macro_rules! listed {
    ($fetched:expr, $topic:ident, $partition:ident) => {{
        let partition = |(partition_index, found): (i32, Result<Option<CommittedOffset>, i16>)| {
            let (error_code, committed) = (found.as_ref().err().copied().unwrap_or(0), found.ok().flatten());
            offset_fetch::$partition {
                partition_index,
                committed_offset: committed.as_ref().map_or(-1, |it| signed(it.offset.get())),
                committed_leader_epoch: committed
                    .as_ref()
                    .and_then(|it| it.leader_epoch)
                    .map_or(-1, |it| signed(it.get())),
                metadata: Some(committed.map(|it| it.metadata).unwrap_or_default()),
                error_code,
            }
        };
        let topics = $fetched.into_iter();
        topics
            .map(|(name, all)| offset_fetch::$topic { name, partitions: all.into_iter().map(partition).collect() })
            .collect()
    }};
}

pub(crate) async fn fetch(call: &Call, request: offset_fetch::Request) -> offset_fetch::Response {
    let mut response = offset_fetch::Response::default();
    if call.version < 8 {
        let asked = request.topics.map(|topics| topics.into_iter().map(|it| (it.name, it.partition_indexes)).collect());
        let (fetched, error_code) = committed(call, &request.group_id, asked, request.require_stable).await;
        response.topics = listed!(fetched, OffsetFetchResponseTopic, OffsetFetchResponsePartition);
        response.error_code = error_code;
    }
    // A group is answered once, so that a small request cannot cause a huge response.
    let groups: BTreeMap<_, _> = request.groups.into_iter().map(|group| (group.group_id, group.topics)).collect();
    for (group_id, topics) in groups {
        let asked = topics.map(|topics| topics.into_iter().map(|it| (it.name, it.partition_indexes)).collect());
        let (fetched, error_code) = committed(call, &group_id, asked, request.require_stable).await;
        let topics = listed!(fetched, OffsetFetchResponseTopics, OffsetFetchResponsePartitions);
        response.groups.push(offset_fetch::OffsetFetchResponseGroup { group_id, topics, error_code });
    }
    response
}

/// Returns the offsets of some partitions, or of all, and the group's error code. What is unknown has no offset.
async fn committed(
    call: &Call,
    name: &str,
    asked: Option<Vec<(String, Vec<i32>)>>,
    require_stable: bool,
) -> (Fetched, i16) {
    let found = coordinator::<DescribeGroup>(call, name).await.map_err(|failure| failure.code);
    let group = found.as_ref().map(|(groups, group_id)| groups.stored(group_id)).map_err(|code| *code);
    // One look answers both questions, because a transaction may commit between two.
    let current = |partition| {
        let (groups, group_id) = found.as_ref().map_err(|code| *code)?;
        groups.replicated().look(|state| match require_stable && state.is_unstable(group_id, partition) {
            true => Err(UNSTABLE_OFFSET_COMMIT),
            false => Ok(state.group(group_id).and_then(|group| group.offset(partition).cloned())),
        })
    };
    let (mut fetched, state) = (Fetched::new(), call.node.metadata.state().borrow().clone());
    if let (None, Ok(Some(group))) = (&asked, &group) {
        for (partition, _) in group.offsets() {
            if let Some(topic) = state.topic(partition.topic_id).filter(|it| call.access.sees_topic(it.name.as_str())) {
                let offsets = fetched.entry(topic.name.to_string()).or_default();
                offsets.insert(signed(partition.partition.get()), current(partition));
            }
        }
    }
    // Version 1 has no error for the whole group.
    for (topic, numbers) in asked.into_iter().flatten().filter(|_| group.is_ok() || call.version < 2) {
        let offset = |number| {
            group.as_ref().map_err(|code| *code)?;
            match partition::<DescribeTopic>(call, &topic, number) {
                Err(failure) if failure.code == code(ErrorCode::TopicAuthorizationFailed) => Err(failure.code),
                found => found.map_or(Ok(None), current),
            }
        };
        let offsets: Vec<_> = BTreeSet::from_iter(numbers).into_iter().map(|number| (number, offset(number))).collect();
        fetched.entry(topic).or_default().extend(offsets);
    }
    (fetched, group.err().unwrap_or(0))
}

pub(crate) async fn delete(call: &Call, request: offset_delete::Request) -> offset_delete::Response {
    match deleted(call, request).await {
        Ok(topics) => offset_delete::Response { topics, ..Default::default() },
        Err(failure) => offset_delete::Response { error_code: failure.code, ..Default::default() },
    }
}

async fn deleted(
    call: &Call,
    request: offset_delete::Request,
) -> Result<Vec<offset_delete::OffsetDeleteResponseTopic>, Failure> {
    let (groups, group_id) = coordinator::<DeleteGroup>(call, &request.group_id).await?;
    let (group, mut subscribed) = (groups.stored(&group_id), BTreeSet::new());
    if let Some(generation) = group.as_ref().and_then(|group| group.generation()) {
        for member in generation.members.values() {
            let subscription = read_embedded::<Subscription>(&member.subscription);
            let subscription = subscription.filter(|_| generation.protocol_type == "consumer");
            subscribed.extend(subscription.ok_or_else(|| Failure::new(ErrorCode::NonEmptyGroup, ""))?.topics);
        }
    }
    let in_use = || Failure { code: GROUP_SUBSCRIBED_TO_TOPIC, message: None };
    let find = |topic: &str, number| {
        partition::<ReadTopic>(call, topic, number)
            .and_then(|it| if subscribed.contains(topic) { Err(in_use()) } else { Ok(it) })
    };
    let asked =
        request.topics.iter().flat_map(|topic| topic.partitions.iter().map(|it| find(&topic.name, it.partition_index)));
    let asked: Vec<_> = asked.collect();
    let change = GroupChange::DeleteOffsets { partitions: asked.iter().flatten().copied().collect() };
    let refused = match groups.change(&group_id, change).await.map_err(|error| failure(&error))? {
        GroupOutcome::Committed { refused } => BTreeSet::from_iter(refused),
        _ => BTreeSet::new(),
    };
    let mut asked = asked.into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(asked.by_ref()).map(|(partition, found)| {
            let error_code =
                Failure::of(found.and_then(|it| if refused.contains(&it) { Err(in_use()) } else { Ok(()) })).code;
            offset_delete::OffsetDeleteResponsePartition { partition_index: partition.partition_index, error_code }
        });
        offset_delete::OffsetDeleteResponseTopic { partitions: partitions.collect(), name: topic.name }
    });
    Ok(topics.collect())
}
