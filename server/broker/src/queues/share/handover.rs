//! Takes a queue from its share group, before it is deleted or gets another owner.
//!
//! That is refused while the queue has members, which would lose their locks. But a leader knows only those that have
//! fetched since its election. So the group also stores how far the queue has got, and its next queue starts there.
//! Unlike the end of the topic, that position is safe however long the call takes, and however often it is repeated.

use tidelog_proto::api::v1;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::Offset;
use tidelog_raft::metadata::{
    MetadataCommand, MetadataState, Queue, ShareGroup, ShareHandover, canonical_queue_config,
};

use super::{edited, leaders};
use crate::access::Access;
use crate::access::permission::{AlterGroup, DeleteGroup, Permission};
use crate::access::permit::Permit;
use crate::cluster::change;
use crate::queues::commands::QueueTasks;
use crate::replicas::Node;

/// Prepares a request that may change `share_group`.
pub async fn before_change(
    node: &Node,
    tasks: &QueueTasks,
    access: &Access,
    request: &v1::PutQueueRequest,
) -> Result<(), v1::Error> {
    let state = node.metadata.state().borrow().clone();
    let Some(queue) = shared_queue(&state, &request.name) else { return Ok(()) };
    let changes: Vec<_> = request.configs.iter().map(|it| canonical_queue_config(&it.key, it.value.clone())).collect();
    if queue.configs.altered(&changes).is_ok_and(|after| after.share_group() != queue.configs.share_group()) {
        let permit = access.permit::<AlterGroup>(queue.name.clone())?;
        hand_over(node, tasks, &permit, queue).await?;
    }
    Ok(())
}

/// Prepares the deletion of a queue.
pub async fn before_deletion(node: &Node, tasks: &QueueTasks, access: &Access, name: &str) -> Result<(), v1::Error> {
    let state = node.metadata.state().borrow().clone();
    let Some(queue) = shared_queue(&state, name) else { return Ok(()) };
    let permit = access.permit::<DeleteGroup>(queue.name.clone())?;
    hand_over(node, tasks, &permit, queue).await
}

async fn hand_over(
    node: &Node,
    tasks: &QueueTasks,
    permit: &Permit<impl Permission>,
    queue: &Queue,
) -> Result<(), v1::Error> {
    let partitions = leaders::describe_unused(node, tasks, &queue.name).await?.partitions;
    if partitions.is_empty() {
        // Another call has deleted the queue meanwhile.
        return Ok(());
    }
    let starts: Vec<_> = partitions.iter().map(|partition| Offset::new(partition.first_unsettled_offset)).collect();

    // The position has no effect while the queue stays.
    let state = node.metadata.state().borrow().clone();
    for (name, group) in state.share_groups().filter(|(name, group)| depends_on(&state, name, group, queue)) {
        let mut starts = starts.clone();
        if let Some(handover) = group.handovers.get(&queue.topic_id).filter(|_| !uses(group, queue)) {
            // A queue that the group has not read yet cannot move its position ahead.
            for (partition, start) in starts.iter_mut().enumerate() {
                *start = handover.starts.get(partition).map_or(Offset::ZERO, |kept| *kept.min(start));
            }
        }
        let command = edited(node, &state, name, |group| {
            group.handovers.insert(queue.topic_id, ShareHandover { starts });
        });
        change::apply(node, permit, &MetadataCommand::ChangeShareGroup(command), false).await?;
    }
    Ok(())
}

/// Returns a queue if a share group depends on it.
fn shared_queue<'a>(state: &'a MetadataState, name: &str) -> Option<&'a Queue> {
    let queue = state.queue(&GroupId::new(name).ok()?)?;
    state.share_groups().any(|(name, group)| depends_on(state, name, group, queue)).then_some(queue)
}

/// Checks whether a group reads through a queue, or has a position and would continue with that queue.
fn depends_on(state: &MetadataState, name: &GroupId, group: &ShareGroup, queue: &Queue) -> bool {
    let topic = state.topic(queue.topic_id).filter(|topic| group.handovers.contains_key(&topic.id));
    uses(group, queue) || topic.is_some_and(|topic| state.share_queue_names(name, topic).contains(&queue.name))
}

fn uses(group: &ShareGroup, queue: &Queue) -> bool {
    group.queues.get(&queue.topic_id).is_some_and(|shared| shared.name == queue.name)
}
