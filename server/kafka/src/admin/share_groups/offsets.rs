//! `DescribeShareGroupOffsets`, `AlterShareGroupOffsets` and `DeleteShareGroupOffsets`. The start offset of a partition
//! is the first unsettled record of its queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_broker::access::permission::{
    DeleteGroup, DescribeGroup, DescribeTopic, NamedTopic, Permission, ReadGroup, ReadTopic, SeekGroup,
};
use tidelog_broker::access::permit::Permit;
use tidelog_broker::cluster::describe;
use tidelog_broker::queues::share::{authorize, leaders, lifecycle};
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::GroupId;
use tidelog_raft::metadata::{ShareQueue, Topic};

use super::{check_empty, check_exists};
use crate::call::{Call, partition_id, selector, signed};
use crate::codec::Uuid;
use crate::codec::alter_share_group_offsets::{
    self as alter, AlterShareGroupOffsetsRequestPartition as NewStart,
    AlterShareGroupOffsetsResponsePartition as AlteredPartition, AlterShareGroupOffsetsResponseTopic as AlteredTopic,
};
use crate::codec::delete_share_group_offsets::{self as delete, DeleteShareGroupOffsetsResponseTopic as DeletedTopic};
use crate::codec::describe_share_group_offsets::{
    self as list, DescribeShareGroupOffsetsRequestGroup as AskedGroup,
    DescribeShareGroupOffsetsResponseGroup as ListedGroup,
    DescribeShareGroupOffsetsResponsePartition as ListedPartition,
    DescribeShareGroupOffsetsResponseTopic as ListedTopic,
};
use crate::failure::{Failure, code};
use crate::share::coordinator;

pub(crate) async fn describe(call: &Call, request: list::Request) -> list::Response {
    let mut groups = Vec::new();
    let mut seen = BTreeSet::new();
    for asked in request.groups.into_iter().filter(|asked| seen.insert(asked.group_id.clone())) {
        let (topics, failure) = split(describe_group(call, &asked).await);
        groups.push(ListedGroup {
            group_id: asked.group_id,
            topics,
            error_code: failure.code,
            error_message: failure.message,
        });
    }
    list::Response { groups, throttle_time_ms: 0 }
}

pub(crate) async fn alter(call: &Call, request: alter::Request) -> alter::Response {
    let (responses, failure) = split(alter_group(call, request).await);
    alter::Response { responses, error_code: failure.code, error_message: failure.message, throttle_time_ms: 0 }
}

pub(crate) async fn delete(call: &Call, request: delete::Request) -> delete::Response {
    let (responses, failure) = split(delete_topics(call, request).await);
    delete::Response { responses, error_code: failure.code, error_message: failure.message, throttle_time_ms: 0 }
}

async fn describe_group(call: &Call, asked: &AskedGroup) -> Result<Vec<ListedTopic>, Failure> {
    let (_, permit) = coordinator::<DescribeGroup>(call, &asked.group_id).await?;
    let state = call.node.metadata.state().borrow().clone();
    let mut wanted = BTreeMap::<&str, Vec<i32>>::new();
    for topic in asked.topics.iter().flatten() {
        wanted.entry(&topic.topic_name).or_default().extend(&topic.partitions);
    }
    if let Some(group) = state.share_group(permit.target()).filter(|_| asked.topics.is_none()) {
        let topics = group.queues.keys().chain(group.handovers.keys()).filter_map(|id| state.topic(*id));
        let seen = topics.filter(|topic| call.access.sees_topic(topic.name.as_str()));
        wanted.extend(seen.map(|topic| (topic.name.as_str(), (0..topic.partition_count()).map(signed).collect())));
    }
    let mut topics = Vec::new();
    for (name, numbers) in wanted {
        let topic = find::<DescribeTopic>(call, name);
        let known = match &topic {
            Ok(topic) => start_offsets(call, &permit, topic).await?,
            Err(_) => Vec::new(),
        };
        let topic_id = id_of(&topic);
        // As in Kafka, a missing topic only has no offsets.
        let failure = topic.err().filter(|it| it.code != code(ErrorCode::UnknownTopicOrPartition)).unwrap_or_default();
        let listed = |partition_index: i32| {
            let found = known.get(partition_id(partition_index).get() as usize).cloned();
            found.unwrap_or(ListedPartition {
                partition_index,
                start_offset: -1,
                leader_epoch: -1,
                error_code: failure.code,
                ..Default::default()
            })
        };
        topics.push(ListedTopic {
            topic_name: name.to_owned(),
            topic_id,
            partitions: numbers.into_iter().map(listed).collect(),
        });
    }
    Ok(topics)
}

/// Describes all partitions of a topic, or none if the group has no position in it.
async fn start_offsets(
    call: &Call,
    permit: &Permit<DescribeGroup>,
    topic: &Topic,
) -> Result<Vec<ListedPartition>, Failure> {
    let Some(queue) = queue_of(call, permit.target(), topic) else { return Ok(handed_over(call, permit, topic)) };
    authorize(&call.access, permit, &queue)?;
    let listed = |(counts, (identity, _)): (v1::QueuePartition, _)| ListedPartition {
        partition_index: signed(counts.partition),
        start_offset: signed(counts.first_unsettled_offset),
        leader_epoch: call.node.leadership(identity).map_or(-1, |leadership| signed(leadership.epoch.get())),
        lag: signed(
            counts.undelivered + counts.available + counts.acquired + counts.backoff + counts.delayed + counts.blocked,
        ),
        ..Default::default()
    };
    let described = leaders::describe(&call.node, &call.shared.queues, &queue.name).await?;
    Ok(described.partitions.into_iter().zip(topic.partitions()).map(listed).collect())
}

/// Describes where a group continues in a topic whose queue it has lost. Only a queue knows a lag.
fn handed_over(call: &Call, permit: &Permit<DescribeGroup>, topic: &Topic) -> Vec<ListedPartition> {
    let state = call.node.metadata.state().borrow().clone();
    let handover = state.share_group(permit.target()).and_then(|group| group.handovers.get(&topic.id));
    let Some(handover) = handover else { return Vec::new() };
    let listed = |partition: u32| ListedPartition {
        partition_index: signed(partition),
        start_offset: signed(handover.starts.get(partition as usize).map_or(0, |start| start.get())),
        leader_epoch: -1,
        lag: -1,
        ..Default::default()
    };
    (0..topic.partition_count()).map(listed).collect()
}

async fn alter_group(call: &Call, request: alter::Request) -> Result<Vec<AlteredTopic>, Failure> {
    let (groups, permit) = coordinator::<SeekGroup>(call, &request.group_id).await?;
    check_empty(&groups, permit.target())?;
    let mut topics = Vec::new();
    for asked in request.topics {
        let topic = find::<ReadTopic>(call, &asked.topic_name);
        let queue = async { unused_queue(call, permit.target(), &*topic.clone()?).await }.await;
        let mut partitions = Vec::new();
        for start in asked.partitions {
            let moved = async { seek(call, &queue.clone()?, &*topic.clone()?, &start).await };
            let Failure { code: error_code, message: error_message } = Failure::of(moved.await);
            partitions.push(AlteredPartition { partition_index: start.partition_index, error_code, error_message });
        }
        topics.push(AlteredTopic { topic_name: asked.topic_name, topic_id: id_of(&topic), partitions });
    }
    Ok(topics)
}

/// Returns the group's queue for a topic, which may be new, unless it has members.
async fn unused_queue(call: &Call, group: &GroupId, topic: &Topic) -> Result<GroupId, Failure> {
    let permit = call.access.permit::<ReadGroup>(group.clone())?;
    let resting = || Failure::new(ErrorCode::InvalidRequest, "a mirror or a restore still sets these offsets");
    let queue = lifecycle::open(&call.node, &call.access, &permit, topic).await?.ok_or_else(resting)?;
    leaders::describe_unused(&call.node, &call.shared.queues, &queue).await?;
    Ok(queue)
}

async fn seek(call: &Call, queue: &GroupId, topic: &Topic, start: &NewStart) -> Result<(), Failure> {
    let partition = partition_id(start.partition_index);
    if partition.get() >= topic.partition_count() {
        return Err(Failure::new(ErrorCode::UnknownTopicOrPartition, "the topic has no such partition"));
    }
    let negative = |_| Failure::new(ErrorCode::InvalidRequest, "the start offset is negative");
    let offset = u64::try_from(start.start_offset).map_err(negative)?;
    Ok(leaders::seek(&call.node, &call.shared.queues, queue, LogIdentity { topic_id: topic.id, partition }, offset)
        .await?)
}

async fn delete_topics(call: &Call, request: delete::Request) -> Result<Vec<DeletedTopic>, Failure> {
    let (groups, permit) = coordinator::<DeleteGroup>(call, &request.group_id).await?;
    check_exists(&groups, permit.target())?;
    check_empty(&groups, permit.target())?;
    let mut topics = Vec::new();
    for asked in request.topics {
        let topic = find::<ReadTopic>(call, &asked.topic_name);
        let topic_id = id_of(&topic);
        let deleted = async {
            let topic = topic?;
            if let Some(queue) = queue_of(call, permit.target(), &topic).filter(|queue| queue.is_created) {
                leaders::describe_unused(&call.node, &call.shared.queues, &queue.name).await?;
            }
            lifecycle::delete_queue(&call.node, &call.access, &permit, topic.id).await.map_err(Failure::from)
        };
        let Failure { code: error_code, message: error_message } = Failure::of(deleted.await);
        topics.push(DeletedTopic { topic_name: asked.topic_name, topic_id, error_code, error_message });
    }
    Ok(topics)
}

fn find<P: Permission<Target = NamedTopic>>(call: &Call, name: &str) -> Result<Arc<Topic>, Failure> {
    let state = call.node.metadata.state().borrow().clone();
    Ok(Arc::clone(describe::topic::<P>(&state, &call.access, &selector(name)?)?.0))
}

fn queue_of(call: &Call, group: &GroupId, topic: &Topic) -> Option<ShareQueue> {
    call.node.metadata.state().borrow().share_group(group)?.queues.get(&topic.id).cloned()
}

fn id_of(topic: &Result<Arc<Topic>, Failure>) -> Uuid {
    topic.as_ref().map_or_default(|topic| *topic.id.as_bytes())
}

fn split<T>(result: Result<Vec<T>, Failure>) -> (Vec<T>, Failure) {
    result.map_or_else(|failure| (Vec::new(), failure), |items| (items, Failure::default()))
}
