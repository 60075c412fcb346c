//! `PutQueue`, `DeleteQueue` and `ListQueues`: the calls that manage the definitions of queues in the cluster metadata.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::api::{self, TopicSelector, v1};
use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{Offset, TopicId, TopicName};
use tidelog_proto::queue::{DLQ_QUEUE, DLQ_SUFFIX};
use tidelog_raft::metadata::{
    ConfigValue, MetadataCommand, MetadataOutcome, MetadataState, PutQueue, QUEUE_CONFIGS, Queue, QueueConfigKey,
    QueueConfigs, Topic, TopicConfigKey, canonical_queue_config, dead_letter_configs,
};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::offsets::offsets;
use crate::access::Access;
use crate::access::permission::{
    AlterGroup, AlterTopicConfigs, DeleteGroup, DescribeGroup, DescribeTopic, NamedTopic, Permission, ReadTopic,
    WriteTopic,
};
use crate::access::permit::{Denied, Permit};
use crate::cluster::change::propose;
use crate::cluster::create_topics::create;
use crate::cluster::describe;
use crate::queues::commands::Command;
use crate::queues::commands::QueueTasks;
use crate::queues::record::{delay_max, retention_of};
use crate::queues::{holds, owner};
use crate::replicas::Node;
use crate::reply_error::{CallError, overloaded};

/// How long a call waits for an unknown queue to appear, because this broker's metadata may lag behind.
const METADATA_LAG_MAX: Duration = Duration::from_secs(1);

/// Authorizes an operation on a queue, and returns the queue.
pub async fn permitted<P: Permission<Target = GroupId>>(
    node: &Node,
    access: &Access,
    name: &str,
) -> Result<(Arc<Queue>, Permit<P>), v1::Error> {
    let permit = access.permit(queue_name(name)?)?;
    Ok((existing(node, &permit).await?, permit))
}

/// Authorizes an operation on a queue, and returns the queue and its task.
pub(super) async fn task<P: Permission<Target = GroupId>>(
    node: &Node,
    tasks: &QueueTasks,
    access: &Access,
    name: &str,
) -> Result<(Arc<Queue>, mpsc::Sender<Command>, Permit<P>), CallError> {
    let (queue, permit) = permitted(node, access, name).await?;
    let mut running = tasks.running.subscribe();
    drop(timeout(METADATA_LAG_MAX, running.wait_for(|running| running.contains_key(&queue.name))).await);
    let task = running.borrow().get(&queue.name).cloned();
    Ok((
        queue,
        task.ok_or_else(|| CallError::from(overloaded("the queue has not started on this broker yet")))?,
        permit,
    ))
}

/// Authorizes an operation on the topic of a queue; `None` if the topic was deleted.
pub(super) fn readable<P: Permission<Target = NamedTopic>>(
    node: &Node,
    access: &Access,
    queue: &Queue,
) -> Result<Option<Permit<P>>, Denied> {
    let topic = node.metadata.state().borrow().topic(queue.topic_id).cloned();
    topic.map(|topic| access.topic(&TopicSelector::Name(topic.name.clone()), None)).transpose()
}

/// Returns the queue of a permit. If it is unknown, waits briefly, because another broker may have just created it.
async fn existing(node: &Node, permit: &Permit<impl Permission<Target = GroupId>>) -> Result<Arc<Queue>, v1::Error> {
    let (name, mut state) = (permit.target(), node.metadata.state());
    drop(timeout(METADATA_LAG_MAX, state.wait_for(|state| state.queue(name).is_some())).await);
    let state = state.borrow();
    state.queue(name).cloned().ok_or_else(|| match state.mirrors().check_not_resting(name) {
        Ok(()) => unknown(name.as_str()),
        Err(resting) => v1::Error::new(ErrorCode::GroupIdNotFound, resting.to_string()),
    })
}

/// Creates a queue, or changes its configs, its owner or its dead-letter topic.
pub async fn put_queue(
    node: &Node,
    access: &Access,
    request: v1::PutQueueRequest,
) -> Result<v1::PutQueueResponse, v1::Error> {
    let name = queue_name(&request.name)?;
    let described = access.permit::<DescribeGroup>(name.clone())?;
    let selector = match &request.topic {
        None => TopicSelector::Id(existing(node, &described).await?.topic_id),
        topic => TopicSelector::from_field(topic.as_ref()).map_err(|error| error.into_error(""))?,
    };
    let state = node.metadata.state().borrow().clone();
    let (created, mut skipped) = (state.queue(&name).is_none(), 0);
    let configs =
        request.configs.iter().map(|change| canonical_queue_config(&change.key, change.value.clone())).collect();
    let topics = owner::Topics::after(&state, &name, &selector, &request);
    let owner = topics.as_ref().map(|topics| topics.owner(&state, access, request.owner.as_deref(), created));
    let mut command = PutQueue {
        name: name.clone(),
        topic_id: TopicId::new([0; 16]),
        starts: Vec::new(),
        dead_letter_topic: None,
        configs,
        owner: owner.transpose()?.flatten(),
    };
    let dead_letters = new_dead_letter_topic(&state, &name, &request)?;
    // Clients open an existing queue with this call, which then changes nothing.
    let is_unchanged = state.queue(&name).filter(|_| dead_letters.is_none()).is_some_and(|queue| {
        let command = MetadataCommand::PutQueue(PutQueue { topic_id: queue.topic_id, ..command.clone() });
        state.validate(&command) == Ok(MetadataOutcome::Unchanged)
    });
    let permit = (!is_unchanged).then(|| access.permit::<AlterGroup>(name)).transpose()?;
    let topic = match permit {
        Some(_) => describe::topic::<ReadTopic>(&state, access, &selector)?.0.clone(),
        None => describe::topic::<DescribeTopic>(&state, access, &selector)?.0.clone(),
    };
    command.topic_id = topic.id;
    if let Some((topics, owner)) = topics.zip(command.owner.as_ref()).filter(|_| permit.is_some()) {
        topics.authorize(state.security(), access, owner)?;
    }
    holds::authorize(node, &state, access, &command, &topic)?;
    authorize_refusal(&state, access, &command, &topic)?;
    authorize_share_group(&state, access, &command)?;
    // Validate first, so that a request with invalid configs does not leave a dead-letter topic behind.
    state.validate(&MetadataCommand::PutQueue(command.clone())).map_err(|error| v1::Error::from(&error))?;
    if created {
        check_new_name(node, &command.name).await?;
        check_not_restoring(node, &command, &topic).await?;
        (command.starts, skipped) = starts(node, &topic, &request).await?;
    }
    if let Some((permit, dead_letters)) = permit.as_ref().zip(dead_letters) {
        let queue = dead_letter_queue(node, access, permit.target(), &dead_letters, &topic).await?;
        command.dead_letter_topic = Some(queue.topic_id);
        // Create the dead-letter queue first, so that the main queue never exists without it.
        propose(node, permit, &MetadataCommand::PutQueue(queue)).await?;
    }
    if let Some(permit) = &permit {
        propose(node, permit, &MetadataCommand::PutQueue(command)).await?;
    }
    let queue = existing(node, &described).await?;
    let retention = retention_of(&node.defaults().settings(&topic.configs));
    let mut policy = queue.configs.policy();
    policy.retention_hold = holds::within(policy.retention_hold, holds::limit(node, &topic));
    let delay_max_ms = u64::try_from(delay_max(retention, &policy).as_millis()).ok();
    let state = node.metadata.state().borrow().clone();
    let queue = Some(listing(node, &state, &queue));
    Ok(v1::PutQueueResponse { queue, created, skipped, delay_max_ms })
}

/// Returns the dead-letter topic that a request gives to a queue which has none yet.
fn new_dead_letter_topic(
    state: &MetadataState,
    name: &GroupId,
    request: &v1::PutQueueRequest,
) -> Result<Option<String>, v1::Error> {
    let wanted = request.dead_letter_topic.clone().unwrap_or_else(|| format!("{name}{DLQ_SUFFIX}"));
    let refused = |message: String| Err(invalid("dead_letter_topic", message));
    match state.queue(name).map(|queue| queue.dead_letter_topic.and_then(|topic_id| state.topic(topic_id))) {
        None => {}
        Some(_) if !request.attach_dead_letter_topic => return Ok(None),
        Some(Some(current)) if current.name.as_str() == wanted => return Ok(None),
        Some(Some(current)) => {
            let current = &current.name;
            return refused(format!("queue {name} keeps its dead-letter topic {current} until that topic is deleted"));
        }
        Some(None) if name.as_str().ends_with(DLQ_SUFFIX) => {
            return refused(format!("{name} is a queue of dead letters, and has none of its own"));
        }
        Some(None) => {}
    }
    Ok(Some(wanted).filter(|wanted| !wanted.is_empty()))
}

/// Authorizes a command that lets a queue refuse the records of its topic, or do so sooner. That stops the topic for
/// all its readers.
fn authorize_refusal(
    state: &MetadataState,
    access: &Access,
    command: &PutQueue,
    topic: &Topic,
) -> Result<(), v1::Error> {
    let limits = |configs: &QueueConfigs| {
        let policy = configs.policy();
        let limits = [policy.length_max.map(|length| length as u64), policy.length_bytes_max];
        limits.map(|limit| limit.filter(|_| policy.refuses_overflow).unwrap_or(u64::MAX))
    };
    let before = state.queue(&command.name).map_or_default(|queue| queue.configs.clone());
    // The metadata rejects invalid configs.
    let Some(after) = before.altered(&command.configs).ok().filter(|after| *after != before) else { return Ok(()) };
    if limits(&after).into_iter().zip(limits(&before)).any(|(after, before)| after < before) {
        access.topic::<AlterTopicConfigs>(&TopicSelector::Name(topic.name.clone()), None)?;
    }
    Ok(())
}

/// Authorizes a command that gives a queue to a share group, which then reads the topic through it.
fn authorize_share_group(state: &MetadataState, access: &Access, command: &PutQueue) -> Result<(), v1::Error> {
    let before = state.queue(&command.name).map_or_default(|queue| queue.configs.clone());
    // The metadata rejects invalid configs.
    let after = before.altered(&command.configs).unwrap_or_default();
    let group = after.share_group().filter(|group| before.share_group() != Some(*group));
    if let Some(group) = group.and_then(|group| GroupId::new(group).ok()) {
        access.permit::<AlterGroup>(group)?;
    }
    Ok(())
}

/// Refuses a new queue while its topic is being restored, unless the restore creates it. A worker's queue would deliver
/// the records that the saved one has settled.
async fn check_not_restoring(node: &Node, command: &PutQueue, topic: &Topic) -> Result<(), v1::Error> {
    if QueueConfigs::default().altered(&command.configs).is_ok_and(|configs| configs.policy().is_restoring) {
        return Ok(());
    }
    let is_whole = |state: &MetadataState| state.topic(topic.id).is_none_or(|topic| !topic.configs.is_restoring());
    if timeout(METADATA_LAG_MAX, node.metadata.state().wait_for(is_whole)).await.is_ok() {
        return Ok(());
    }
    let message = format!(
        "topic {} is being restored; create the queue afterwards, or, if the restore was killed, delete the topic and \
         restore it again",
        topic.name
    );
    Err(invalid("topic", message))
}

/// Returns the command for the queue whose unsettled records are the dead letters of the queue `of`. Creates their topic
/// if it does not exist.
pub(crate) async fn dead_letter_queue(
    node: &Node,
    access: &Access,
    of: &GroupId,
    topic: &str,
    source: &Topic,
) -> Result<PutQueue, v1::Error> {
    let before = node.metadata.state().borrow().clone();
    let topic_id = dead_letter_topic(node, access, topic, source).await?;
    // An existing topic may contain the dead letters of a deleted queue with the same name.
    let starts = match before.topic(topic_id) {
        Some(existing) => offsets(node, existing, v1::NamedOffset::Latest, v1::IsolationLevel::ReadCommitted).await?,
        None => Vec::new(),
    };
    // Filter by queue name, because several queues may share a dead-letter topic.
    let filter = format!(r#"header["{DLQ_QUEUE}"] == "{of}""#);
    let configs = [("attempts_max", "none"), ("filter", &filter), ("retention_hold_ms", "0")];
    let configs = configs.map(|(key, value)| canonical_queue_config(key, Some(value.to_owned()))).into();
    let name = queue_name(&format!("{of}{DLQ_SUFFIX}"))?;
    Ok(PutQueue { name, topic_id, starts, dead_letter_topic: None, configs, owner: None })
}

/// Deletes a queue and its dead-letter queue.
pub async fn delete_queue(node: &Node, access: &Access, name: &str) -> Result<(), v1::Error> {
    let permit = access.permit::<DeleteGroup>(queue_name(name)?)?;
    let queue = existing(node, &permit).await?;
    let owner = name.strip_suffix(DLQ_SUFFIX).and_then(|owner| GroupId::new(owner).ok());
    if let Some(owner) = owner.filter(|owner| node.metadata.state().borrow().queue(owner).is_some()) {
        return Err(invalid("name", format!("{name} holds the dead letters of queue {owner}, and is deleted with it")));
    }
    let dead_letters = queue_name(&format!("{name}{DLQ_SUFFIX}")).ok();
    let dead_letters = dead_letters.filter(|name| node.metadata.state().borrow().queue(name).is_some());
    for name in dead_letters.into_iter().chain([queue.name.clone()]) {
        propose(node, &permit, &MetadataCommand::DeleteQueue { name }).await?;
    }
    Ok(())
}

/// Lists the queues that the caller may describe, sorted by name.
pub fn list_queues(node: &Node, access: &Access) -> v1::ListQueuesResponse {
    let state = node.metadata.state().borrow().clone();
    v1::ListQueuesResponse {
        has_more: false,
        queues: state
            .queues()
            .filter(|queue| access.sees_group(queue.name.as_str()))
            .map(|queue| listing(node, &state, queue))
            .collect(),
    }
}

/// Validates the name of a queue. It follows the rules for topic names, because the name of the dead-letter topic
/// contains it.
fn queue_name(name: &str) -> Result<GroupId, v1::Error> {
    let base = name.strip_suffix(DLQ_SUFFIX).unwrap_or(name);
    TopicName::new(format!("{base}{DLQ_SUFFIX}")).map_err(|error| invalid_name(name, &error.to_string()))?;
    GroupId::new(name).map_err(|error| invalid_name(name, &error.to_string()))
}

fn invalid_name(name: &str, reason: &str) -> v1::Error {
    let message = format!("queue name {:?}: {reason}", &name[..name.floor_char_boundary(256)]);
    v1::Error { field: Some("name".to_owned()), ..v1::Error::new(ErrorCode::InvalidGroupId, message) }
}

fn invalid(field: &str, message: impl Into<String>) -> v1::Error {
    v1::Error { field: Some(field.to_owned()), ..v1::Error::new(ErrorCode::InvalidRequest, message) }
}

/// Rejects a name for a new queue if it ends in `.dlq` or belongs to a consumer group.
async fn check_new_name(node: &Node, name: &GroupId) -> Result<(), v1::Error> {
    if name.as_str().ends_with(DLQ_SUFFIX) {
        return Err(invalid_name(name.as_str(), "the suffix .dlq is reserved for the queues of dead letters"));
    }
    if node.has_group(name).await? {
        return Err(invalid_name(name.as_str(), "a consumer group has this name"));
    }
    Ok(())
}

/// Returns the error for a queue that does not exist.
pub(super) fn unknown(name: &str) -> v1::Error {
    let message = format!("there is no queue {name}; to create it, run: tidelog queue create {name}");
    v1::Error::new(ErrorCode::GroupIdNotFound, message)
}

/// Checks whether a chain of queues can dead-letter a record from the topic `from` into the topic `to`. Used to reject
/// cycles.
pub(crate) fn leads_to(state: &MetadataState, from: TopicId, to: TopicId) -> bool {
    let (mut seen, mut left) = (BTreeSet::from_iter([from]), vec![from]);
    while let Some(topic_id) = left.pop() {
        let next =
            state.queues().filter(|queue| queue.topic_id == topic_id).filter_map(|queue| queue.dead_letter_topic);
        left.extend(next.filter(|topic_id| seen.insert(*topic_id)));
    }
    seen.contains(&to)
}

/// Returns a topic for dead letters, and creates it if it does not exist.
async fn dead_letter_topic(node: &Node, access: &Access, name: &str, source: &Topic) -> Result<TopicId, v1::Error> {
    let parsed = TopicName::new(name).map_err(|error| v1::Error::new(ErrorCode::InvalidTopic, error.to_string()))?;
    // The broker will write to this topic for the caller.
    access.topic::<WriteTopic>(&TopicSelector::Name(parsed.clone()), None)?;
    let known = |node: &Node| node.metadata.state().borrow().topic_by_name(&parsed).map(|topic| topic.id);
    if let Some(topic_id) = known(node) {
        if leads_to(&node.metadata.state().borrow(), topic_id, source.id) {
            let message =
                format!("dead letters in {name} would return to the topic of the queue; set another dead-letter topic");
            return Err(invalid("dead_letter_topic", message));
        }
        return Ok(topic_id);
    }

    let mut configs = dead_letter_configs(node.defaults().settings(&source.configs).batch_bytes_max.into());
    if source.configs.is_tiered() {
        // A restore knows within a minute that a job is settled, so its dead letter must be uploaded as soon.
        configs.push((TopicConfigKey::Tiered, ConfigValue::Word("true")));
        configs.push((TopicConfigKey::SegmentMs, ConfigValue::Number(60_000)));
    }
    let configs = configs.iter().map(|(key, value)| v1::NewConfig { key: key.to_string(), value: value.to_string() });
    let topic = v1::NewTopic {
        name: name.to_owned(),
        partition_count: Some(1),
        // If the source still waits for brokers, the default lets this topic grow with it.
        replication_factor: source.replicas_wanted.is_none().then(|| source.replicas_each()),
        configs: configs.collect(),
        creation_id: None,
    };
    match create(node, access, &topic, &[], false).await {
        Ok(created) => api::topic_id("topic_id", &created.topic_id).map_err(|error| error.into_error("")),
        // Ignore the error if a concurrent call has created the topic meanwhile.
        Err(error) => known(node).ok_or(error),
    }
}

/// Returns where a new queue starts in each partition, and how many offsets it skips in total.
async fn starts(node: &Node, topic: &Topic, request: &v1::PutQueueRequest) -> Result<(Vec<Offset>, u64), v1::Error> {
    let (count, given) = (topic.partitions.len(), request.start_offsets.len());
    if given != 0 && given != count {
        return Err(invalid("start_offsets", format!("{given} start offsets for a topic with {count} partitions")));
    }
    let start = v1::QueueStart::try_from(request.start.unwrap_or_default());
    let start = start.map_err(|_| invalid("start", "start is unknown to this broker"))?;
    let earliest = offsets(node, topic, v1::NamedOffset::Earliest, v1::IsolationLevel::ReadCommitted).await?;
    let latest = offsets(node, topic, v1::NamedOffset::Latest, v1::IsolationLevel::ReadCommitted).await?;
    let (mut starts, mut skipped) = (Vec::new(), 0);
    for (partition, (first, end)) in earliest.into_iter().zip(latest).enumerate() {
        let named = if start == v1::QueueStart::Earliest { first } else { end };
        let offset = request.start_offsets.get(partition).map_or(named, |offset| Offset::new(*offset)).max(first);
        if offset > end {
            let ends = offsets(node, topic, v1::NamedOffset::Latest, v1::IsolationLevel::ReadUncommitted).await?;
            let end = ends.get(partition).copied().unwrap_or(end);
            if offset <= end {
                let message = format!(
                    "an open transaction holds back records of partition {partition} before the start offset {offset}; \
                     to see it, run: tidelog transaction list"
                );
                return Err(v1::Error::extended(ExtendedErrorCode::ConcurrentTransactions, message));
            }
            let message = format!("start offset {offset} is beyond the end of partition {partition}, which is {end}");
            return Err(v1::Error::new(ErrorCode::OffsetOutOfRange, message));
        }
        starts.push(offset);
        skipped += offset.get() - first.get();
    }
    Ok((starts, skipped))
}

fn listing(node: &Node, state: &MetadataState, queue: &Queue) -> v1::QueueListing {
    let topic = |topic_id: TopicId| state.topic(topic_id).map(|topic| topic.name.to_string());
    let config = |key: &QueueConfigKey| v1::QueueConfig {
        key: key.name.to_owned(),
        value: queue.configs.in_force(key).to_string(),
        is_default: queue.configs.iter().all(|(name, _)| name != key.name),
    };
    let management = node.queue_manager().and_then(|manager| manager.management(queue));
    v1::QueueListing {
        name: queue.name.to_string(),
        topic: topic(queue.topic_id).unwrap_or_default(),
        dead_letter_topic: queue.dead_letter_topic.and_then(topic),
        configs: QUEUE_CONFIGS.iter().map(config).collect(),
        owner: queue.owner.as_ref().map(|owner| owner.user.to_string()),
        suspension: owner::suspension(node, state, queue),
        managed_by: management.map(|it| it.protocol.to_owned()),
        owns_topic: management.is_some_and(|it| it.owns_topic),
    }
}
