//! Finds the offsets at which groups resume. The client commits them, as it can reach every coordinator.

use std::collections::BTreeMap;

use prost::Message as _;
use tidelog_proto::api::v1;
use tidelog_proto::group::COORDINATOR_TOPIC;
use tidelog_proto::ids::{Offset, PartitionId, TopicId};
use tidelog_raft::blocking;
use tidelog_raft::coordinator::CoordinatorState;

use super::STEP_BYTES;
use super::error::{of_store, refused};
use super::report::{GROUP_OFFSETS, OLDER_STATE};
use super::saved::{self, Part};
use super::source::{self, Source, SourceTopic};
use crate::access::Access;
use crate::access::permission::ReadGroup;
use crate::replicas::Node;
use crate::replicas::append::unavailable;

/// Where a page of offsets begins.
#[derive(Default)]
pub(super) struct Place {
    /// The partition of `__coordinator`.
    pub(super) coordinator: u32,
    pub(super) group: String,
    /// How many offsets of that group are done.
    pub(super) skipped: usize,
}

/// Adds a page of the offsets in `topics` to the response. Returns where the next one begins.
pub(super) async fn page(
    node: &Node,
    access: &Access,
    source: &Source,
    topics: &BTreeMap<TopicId, SourceTopic>,
    from: &Place,
    response: &mut v1::RestoreFromTierResponse,
) -> Result<Option<Place>, v1::Error> {
    let bucket = &node.plane.cold.bucket;
    let coordinators = saved::coordinators(bucket, source.cluster_id).await?;
    if from.coordinator == 0 && from.group.is_empty() {
        GROUP_OFFSETS.add(response, unsaved(source, &coordinators));
    }
    let Some(coordinator) = coordinators.into_iter().map(PartitionId::get).find(|it| *it >= from.coordinator) else {
        return Ok(None);
    };
    let next = coordinator.checked_add(1).map(|coordinator| Place { coordinator, ..Place::default() });
    let part = Part::Offsets(PartitionId::new(coordinator));
    let Some(saved) = saved::read(bucket, source.cluster_id, part).await.map_err(of_store)? else { return Ok(next) };
    OLDER_STATE.add(response, saved.fault);
    let content = saved.content;
    let groups = blocking(move || CoordinatorState::decode(&content)).await.map_err(unavailable)?.map_err(refused)?;

    let state = source::current(node);
    let mut bytes = 0;
    for (group_id, group) in groups.groups().filter(|(group_id, _)| group_id.as_str() >= from.group.as_str()) {
        let done = if group_id.as_str() == from.group { from.skipped } else { 0 };
        for (skipped, (log, committed)) in group.offsets().enumerate().skip(done) {
            if bytes >= STEP_BYTES {
                return Ok(Some(Place { coordinator, group: group_id.to_string(), skipped }));
            }
            let Some(topic) = topics.get(&log.topic_id) else { continue };
            let restored = state.topic_by_name(&topic.name);
            let partition = log.partition.get();
            // A queue in the metadata may have taken the name of a group that was deleted after its last save.
            if partition >= restored.map_or(topic.partition_count, |topic| topic.partition_count())
                || source.state.queue(group_id).is_some()
            {
                continue;
            }
            access.permit::<ReadGroup>(group_id.clone())?;
            if state.queue(group_id).is_some() {
                return Err(refused(format!("a queue has the name of the saved group {group_id}; delete it first")));
            }
            let end = restored.map_or(committed.offset, |restored| {
                let origin = source::origin(&state, restored.id);
                origin.and_then(|origin| origin.ends.get(partition as usize).copied()).unwrap_or(Offset::ZERO)
            });
            let offset = v1::SavedOffset {
                group_id: group_id.to_string(),
                topic: topic.name.to_string(),
                partition,
                offset: committed.offset.min(end).get(),
                metadata: committed.metadata.clone(),
                is_lowered: end < committed.offset,
                saved_offset: committed.offset.get(),
            };
            bytes += offset.encoded_len();
            response.offsets.push(offset);
        }
    }
    Ok(next)
}

/// Returns a warning if the store lacks the groups of some coordinators. Each saves them, even if it has none.
fn unsaved(source: &Source, saved: &[PartitionId]) -> Option<String> {
    let topic = source.state.topics().find(|topic| topic.internal && topic.name.as_str() == COORDINATOR_TOPIC)?;
    let count = topic.partitions().filter(|(log, _)| !saved.contains(&log.partition)).count();
    (count > 0).then(|| {
        format!(
            "groups may lack their offsets: {}/offsets has none for {count} of the {} group coordinators",
            source.cluster_id,
            topic.partition_count()
        )
    })
}
