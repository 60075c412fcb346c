//! The queues of share groups (KIP-932). A group reads each of its topics through one queue. It owns those whose
//! config `share_group` names it, and may adopt the one with its name.
//!
//! - `lifecycle`: creates, adopts and deletes these queues
//! - `handover`: keeps a queue with its group while it has members, and notes where the group loses one
//! - `leaders`: describes and moves a queue, wherever its partitions are led
//! - `configs`: the configs of a group, and those of queues that they stand for
//! - `member`: a queue member that names records by their offsets, and has credit only while it pulls

pub mod configs;
pub mod handover;
pub mod leaders;
pub mod lifecycle;
pub mod member;

use tidelog_proto::group::GroupId;
use tidelog_raft::metadata::{ChangeShareGroup, MetadataState, ShareGroup, ShareQueue};

use crate::access::Access;
use crate::access::permission::Permission;
use crate::access::permit::{Denied, Permit};
use crate::replicas::Node;

/// Extends a permit for a group to one of its queues, unless a rule on that queue denies it.
pub fn authorize<P: Permission<Target = GroupId>>(
    access: &Access,
    group: &Permit<P>,
    queue: &ShareQueue,
) -> Result<(), Denied> {
    if queue.name == *group.target() || !access.is_denied(P::OPERATION, P::resource(&queue.name)) {
        return Ok(());
    }
    access.permit::<P>(queue.name.clone()).map(drop)
}

/// Returns the command that applies `edit` to a group, or to a new one. The group first gets all queues that it owns,
/// because backups, restores and mirrors carry only the queues.
fn edited(node: &Node, state: &MetadataState, name: &GroupId, edit: impl FnOnce(&mut ShareGroup)) -> ChangeShareGroup {
    let before = state.share_group(name).cloned();
    let mut after = ShareGroup { changed_ms: node.clock().now_ms(), ..before.clone().unwrap_or_default() };
    for queue in state.queues().filter(|queue| queue.configs.is_of_share_group(name)) {
        let owned = ShareQueue { name: queue.name.clone(), is_created: true, created_by: None };
        after.queues.entry(queue.topic_id).or_insert(owned);
    }
    after.handovers.retain(|topic_id, _| state.topic(*topic_id).is_some());
    edit(&mut after);
    ChangeShareGroup { name: name.clone(), before, after: Some(after), put: Vec::new(), deleted: Vec::new() }
}
