//! `PutSchedule`, `DeleteSchedule` and `ListSchedules`.

use prost::Message as _;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::metadata::{MetadataCommand, MetadataState, Queue, Schedule};

use super::cron::Cron;
use super::definition::{canonical_schedule, check_name, invalid};
use super::ticker::{new_cursor, partition_of};
use crate::access::Access;
use crate::access::permission::{AlterGroup, DescribeGroup, WriteTopic};
use crate::cluster::{change, describe};
use crate::queues::calls::definition::permitted;
use crate::queues::owner;
use crate::replicas::Node;

/// Audits a request with only the size of its task. Logs have more readers than the topic has.
fn without_task(access: &Access, request: &v1::PutScheduleRequest) -> Access {
    let mut request = request.clone();
    let task = request.schedule.as_mut().and_then(|schedule| schedule.task.take());
    access.clone().about(&format_args!("{request:?}, task of {} bytes", task.unwrap_or_default().encoded_len()))
}

pub async fn put(
    node: &Node,
    access: &Access,
    request: v1::PutScheduleRequest,
) -> Result<v1::PutScheduleResponse, v1::Error> {
    let access = &without_task(access, &request);
    let (queue, permit) = permitted::<AlterGroup>(node, access, &request.queue).await?;
    let state = node.metadata.state().borrow().clone();
    let (topic, _) = describe::topic::<WriteTopic>(&state, access, &TopicSelector::Id(queue.topic_id))?;
    let v1::Schedule { name, cron, time_zone, task } =
        canonical_schedule(queue.name.as_str(), request.schedule.unwrap_or_default())?;
    let task = task.unwrap_or_default();
    let settings = node.defaults().settings(&topic.configs);
    if task.key.is_none() && settings.cleanup_policy.compacts() {
        return Err(invalid("task", format!("topic {} is compacted, so the task needs a key", topic.name)));
    }
    let schedule = Schedule {
        cron,
        time_zone,
        task: task.encode_to_vec().into(),
        owner: owner::of_schedule(&state, access, &topic.name),
        cursor: new_cursor(node, partition_of(&name, &task, topic), node.clock().now_ms(), None).await?,
    };
    let (queue_name, put) = (queue.name.clone(), Some(schedule.clone()));
    let command = MetadataCommand::ChangeSchedule { queue: queue_name, name: name.clone(), schedule: put };
    change::apply(node, &permit, &command, false).await?;
    let state = node.metadata.state().borrow().clone();
    let stored = state.queue(&queue.name).and_then(|queue| queue.schedules.get(&name)).map_or(&schedule, |it| it);
    Ok(v1::PutScheduleResponse { schedule: Some(listing(&state, &queue, &name, stored, Some(task))) })
}

pub async fn delete(
    node: &Node,
    access: &Access,
    request: v1::DeleteScheduleRequest,
) -> Result<v1::DeleteScheduleResponse, v1::Error> {
    let (queue, permit) = permitted::<AlterGroup>(node, access, &request.queue).await?;
    check_name(&request.name)?;
    let command = MetadataCommand::ChangeSchedule { queue: queue.name.clone(), name: request.name, schedule: None };
    // This broker may not know a new schedule yet, so only the leader decides whether it exists.
    change::propose(node, &permit, &command).await.map(|()| v1::DeleteScheduleResponse {})
}

pub async fn list(
    node: &Node,
    access: &Access,
    request: v1::ListSchedulesRequest,
) -> Result<v1::ListSchedulesResponse, v1::Error> {
    let (queue, _) = permitted::<DescribeGroup>(node, access, &request.queue).await?;
    let state = node.metadata.state().borrow().clone();
    let topic = state.topic(queue.topic_id);
    let may_read = topic.is_some_and(|topic| access.may(Operation::Read, Resource::Topic(topic.name.as_str())));
    let schedules = queue.schedules.iter().map(|(name, schedule)| {
        let task = v1::Record::decode(schedule.task.clone()).ok().filter(|_| may_read);
        listing(&state, &queue, name, schedule, task)
    });
    Ok(v1::ListSchedulesResponse { schedules: schedules.collect() })
}

fn listing(
    state: &MetadataState,
    queue: &Queue,
    name: &str,
    schedule: &Schedule,
    task: Option<v1::Record>,
) -> v1::ScheduleListing {
    let Schedule { cron, time_zone, owner, cursor, .. } = schedule.clone();
    let topic = state.topic(queue.topic_id);
    v1::ScheduleListing {
        next_ms: Cron::parse(&cron, &time_zone).ok().and_then(|cron| cron.next(cursor.after_ms)),
        last_ms: cursor.last_ms,
        owner: owner.map(|owner| owner.user.to_string()),
        suspension: topic.and_then(|topic| owner::schedule_suspension(state, schedule, &topic.name)),
        schedule: Some(v1::Schedule { name: name.to_owned(), cron, time_zone, task }),
    }
}
