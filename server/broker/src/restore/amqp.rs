//! Saves and restores the entries of `__amqp` that outlast connections.

use std::sync::Arc;

use bytes::Bytes;
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::batch::DecodeLimits;
use tidelog_proto::ids::{PartitionId, TopicName};
use tidelog_proto::security::AMQP_TOPIC;
use tidelog_raft::metadata::Queue;
use tidelog_raft::{Group, ReplicatedLog as _, blocking};

use super::RestoreService;
use super::error::of_store;
use super::report::{AMQP_QUEUES, OLDER_STATE};
use super::saved::{self, Part};
use super::source::{Source, current, origin};
use crate::amqp_topology::{ContinuedQueue, Import, ImportMode, LatestRecords};
use crate::replicas::Node;
use crate::replicas::append::unavailable;

const READ_BYTES: u64 = 256 * 1024;

/// Returns this broker's replica of the topic.
pub(super) fn replica(node: &Node) -> Option<Arc<Group>> {
    let topic_id = current(node).topic_by_name(&TopicName::new(AMQP_TOPIC).ok()?)?.id;
    node.partitions().get(&LogIdentity { topic_id, partition: PartitionId::new(0) }).map(|open| Arc::clone(&open.group))
}

/// Encodes the committed entries.
pub(super) async fn save(service: &RestoreService, group: Arc<Group>) -> Result<Bytes, v1::Error> {
    let topology = service.topology()?;
    blocking(move || read_log(&group).map(|latest| topology.save(&latest))).await.map_err(unavailable)?
}

fn read_log(group: &Group) -> Result<LatestRecords, v1::Error> {
    let mut next = group.log_start_offset();
    let mut latest = LatestRecords::default();
    // The end moves on, because compaction may remove an entry that is replaced meanwhile.
    loop {
        let end = *group.high_watermark().borrow();
        let read = group.reader().read(next, end, READ_BYTES).map_err(unavailable)?;
        if read.next_offset <= next {
            return Ok(latest);
        }
        next = read.next_offset;
        for batch in read.batches {
            for record in batch.records(DecodeLimits::DEFAULT).map_err(unavailable)? {
                let record = record.map_err(unavailable)?;
                latest.apply(record.offset, &record.key.unwrap_or_default(), record.value.as_deref());
            }
        }
    }
}

/// Adds the saved entries that the topic lacks.
pub(super) async fn restore(
    node: &Node,
    service: &RestoreService,
    source: &Source,
    validate_only: bool,
    response: &mut v1::RestoreFromTierResponse,
) -> Result<(), v1::Error> {
    let saved = saved::read(&node.plane.cold.bucket, source.cluster_id, Part::Amqp).await.map_err(of_store)?;
    let Some(saved) = saved else { return Ok(()) };
    OLDER_STATE.add(response, saved.fault);

    let state = current(node);
    let continued = |former: &Arc<Queue>| {
        let topic = source.restored(&state, former.topic_id)?;
        let number = state.queue(&former.name).filter(|queue| queue.topic_id == topic.id)?.number;
        let ends = origin(&state, topic.id).map_or_default(|origin| origin.ends.clone());
        Some((former.name.to_string(), ContinuedQueue { number, former_number: Some(former.number), ends }))
    };
    let topics = source.state.topics().filter_map(|former| Some((former.id, source.restored(&state, former.id)?.id)));
    let import = Import {
        saved: saved.content,
        mode: if validate_only { ImportMode::Check } else { ImportMode::Add },
        queues: source.state.queues().filter_map(continued).collect(),
        topics: topics.collect(),
    };
    let imported = service.topology()?.import(node, import).await?;
    response.amqp_entry_count = u32::try_from(imported.count).unwrap_or(u32::MAX);
    AMQP_QUEUES.add(
        response,
        imported.lost_queues.first().map(|first| {
            let count = imported.lost_queues.len();
            format!("clients must declare queues again that the saved metadata lack ({count}), such as {first}")
        }),
    );
    Ok(())
}
