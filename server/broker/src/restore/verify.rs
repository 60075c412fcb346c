//! `Admin.VerifyTier`: reads what a restore would read.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use tidelog_log::LogIdentity;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::ids::{PartitionId, TopicName};
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::metadata::Home;
use tidelog_raft::tier::Row;
use tokio::time::{Instant, sleep};

use super::error::{cursor_text, invalid_cursor, refused};
use super::saved::{self, Part};
use super::{STEP_TIME, source};
use crate::access::Access;
use crate::access::permission::{DescribeCluster, ReadTopic};
use crate::cold::{Bucket, ColdError};
use crate::replicas::Node;
use crate::replicas::open_partition::OpenPartition;
use crate::reply_error::CallError;

/// The most faults in one response.
const FAULTS_MAX: usize = 1000;

/// How many chunks of an object are downloaded at a time. Each has about 1 MiB.
const CHUNKS_AT_ONCE: usize = 8;

/// How long a call waits for the new uploads of damaged objects.
const REPLACEMENT_WAIT: Duration = Duration::from_secs(5);

/// So many calls outlast the watch of the heartbeat.
const FIRST_SAVE_CALLS_MAX: u64 = 40;

/// Verifies some objects of a partition, or the saved state of the cluster.
pub async fn verify(
    node: &Node,
    access: &Access,
    request: v1::VerifyTierRequest,
) -> Result<v1::VerifyTierResponse, CallError> {
    access.permit::<DescribeCluster>(())?;
    let mut response = v1::VerifyTierResponse::default();
    let verified = if request.topic.is_empty() {
        verify_state(node, &request, &mut response).boxed().await
    } else {
        verify_partition(node, access, &request, &mut response).boxed().await
    };
    response.error = verified.err();
    Ok(response)
}

/// The cursor counts the calls that have waited for the first save.
async fn verify_state(
    node: &Node,
    request: &v1::VerifyTierRequest,
    response: &mut v1::VerifyTierResponse,
) -> Result<(), v1::Error> {
    source::check_store(node).await?;
    if source::current(node).tier().store_id.is_none() {
        return Err(refused("no topic is tiered, so this cluster saves nothing in the object store"));
    }
    if node.config.tier_read_only {
        return Ok(());
    }
    let bucket = &node.plane.cold.bucket;
    let cluster_id = source::own_id(node)?;
    // The first save follows the first tiered topic, or the check for another cluster that a start begins with.
    if matches!(saved::read(bucket, cluster_id, Part::Metadata).await, Ok(None)) {
        let calls = cursor_number(&request.cursor)?;
        let must_ask_again = bucket.is_undecided() && calls < FIRST_SAVE_CALLS_MAX;
        sleep(STEP_TIME).await;
        if must_ask_again {
            response.cursor = (calls + 1).to_string().into();
            return Ok(());
        }
    }
    let mut parts = vec![Part::Metadata, Part::Amqp];
    parts.extend(saved::coordinators(bucket, cluster_id).await?.into_iter().map(Part::Offsets));
    for part in parts {
        let message = match saved::read(bucket, cluster_id, part).await {
            Ok(Some(saved)) => {
                response.object_count += 1;
                response.bytes += saved.content.len() as u64;
                saved.fault
            }
            Ok(None) => (part == Part::Metadata).then(|| "the object store has no metadata of this cluster".to_owned()),
            Err(error) if error.is_damage() => Some(error.to_string()),
            Err(error) => return Err(error.into()),
        };
        response.faults.extend(message.map(fault));
    }
    Ok(())
}

async fn verify_partition(
    node: &Node,
    access: &Access,
    request: &v1::VerifyTierRequest,
    response: &mut v1::VerifyTierResponse,
) -> Result<(), v1::Error> {
    let name = TopicName::new(&request.topic).map_err(refused)?;
    access.topic::<ReadTopic>(&TopicSelector::Name(name.clone()), None)?;
    source::check_store(node).await?;
    let state = source::current(node);
    let partition = PartitionId::new(request.partition);
    let topic = state.topic_by_name(&name).filter(|topic| topic.partition(partition).is_some());
    let topic_id = topic.ok_or_else(|| refused(format!("there is no partition {name}/{partition}")))?.id;
    if state.tier().topic(topic_id).is_none() {
        return Err(refused(format!("topic {name} is not tiered, so it has no objects")));
    }
    let from_index = cursor_number(&request.cursor)?;
    // A drill that writes nothing reads the manifests of the former topic.
    let origin =
        source::origin(&state, topic_id).filter(|origin| origin.renumbering.is_some() && node.config.tier_read_only);
    let home = origin.map_or(Home { cluster_id: source::own_id(node)?, topic_id }, |origin| origin.home);
    let open = node.partitions().get(&LogIdentity { topic_id, partition }).cloned();
    let has_objects = open.as_ref().is_some_and(|open| !open.group.tier_state().rows.is_empty());
    match verify_objects(&node.plane.cold.bucket, home, partition, from_index, response).await {
        Ok(false) if has_objects => response.faults.push(fault(format!("{} is empty", home.manifests(partition)))),
        Ok(_) => {}
        Err(error) if error.is_damage() => response.faults.push(fault(error.to_string())),
        Err(error) => return Err(error.into()),
    }
    if let Some(open) = open {
        replace_from_tail(&open, &mut response.faults).await;
    }
    Ok(())
}

/// Lets the leader upload the damaged objects again whose records are still in its tail, and reports how that has gone.
async fn replace_from_tail(open: &OpenPartition, faults: &mut [v1::TierFault]) {
    if faults.is_empty() || !open.group.leadership().borrow().is_serving || !open.hosted.settings().offloads() {
        return;
    }
    let local_start = open.hosted.local_start_offset();
    let names = |fault: &v1::TierFault, row: &Row| fault.message.contains(&row.name.to_string());
    let mut rows = open.group.tier_state().rows.clone();
    rows.retain(|row| !row.is_list && row.span.bytes > 0 && row.span.start.offset >= local_start);
    rows.retain(|row| faults.iter().any(|fault| names(fault, row)));
    open.damaged_objects.lock().extend(&rows);

    let is_replaced = |row: &Row| !open.group.tier_state().rows.contains(row);
    let began = Instant::now();
    while !rows.iter().all(is_replaced) && began.elapsed() < REPLACEMENT_WAIT {
        sleep(REPLACEMENT_WAIT / 100).await;
    }
    for fault in faults {
        match rows.iter().find(|row| names(fault, row)).map(is_replaced) {
            Some(true) => fault.message.push_str("; the leader has uploaded its records again"),
            Some(false) => {
                fault.message.push_str("; the leader tries to upload its records again, so verify once more");
            }
            None => {}
        }
    }
}

/// Verifies objects that end after `from_index`, for a limited time. Returns whether the partition has a manifest.
async fn verify_objects(
    bucket: &Bucket,
    home: Home,
    partition: PartitionId,
    from_index: u64,
    response: &mut v1::VerifyTierResponse,
) -> Result<bool, ColdError> {
    let Some((_, manifest)) = bucket.newest_manifest(home, partition).await? else { return Ok(false) };
    let began = Instant::now();
    let mut next_index = from_index;
    for listed in &manifest.state.rows {
        let mut pending = vec![*listed];
        while let Some(row) = pending.pop() {
            if row.span.end.index.get() <= from_index || row.span.end.offset <= manifest.state.log_start {
                continue;
            }
            if next_index > from_index && (began.elapsed() >= STEP_TIME || response.faults.len() >= FAULTS_MAX) {
                response.cursor = next_index.to_string().into();
                return Ok(true);
            }
            match read(bucket, &row, partition).await {
                Ok(rows) if row.is_list => {
                    pending.extend(rows.into_iter().rev());
                    continue;
                }
                Ok(_) if row.span.bytes == 0 && row.span.start.offset < row.span.end.offset => {
                    response.faults.push(v1::TierFault {
                        message: "the records were damaged on every replica before their upload".to_owned(),
                        start_offset: Some(row.span.start.offset.get()),
                        end_offset: Some(row.span.end.offset.get()),
                    });
                }
                Ok(_) => {
                    response.object_count += 1;
                    response.bytes += row.span.bytes;
                }
                Err(error) if error.is_damage() => {
                    // Retention or compaction may have deleted the object since. The next call then skips it.
                    let newest = bucket.newest_manifest(home, partition).await?.map(|(_, newest)| newest.state);
                    if newest.is_some_and(|now| !now.rows.contains(listed) || row.span.end.offset <= now.log_start) {
                        response.cursor = next_index.to_string().into();
                        return Ok(true);
                    }
                    response.faults.push(v1::TierFault {
                        message: error.to_string(),
                        start_offset: Some(row.span.start.offset.get()),
                        end_offset: Some(row.span.end.offset.get()),
                    });
                }
                Err(error) => return Err(error),
            }
            next_index = row.span.end.index.get();
        }
    }
    Ok(true)
}

/// Reads a whole object. Returns its rows if it is a list.
async fn read(bucket: &Bucket, row: &Row, partition: PartitionId) -> Result<Vec<Row>, ColdError> {
    let footer = bucket.footer(row, partition).await?;
    for chunks in footer.chunks.chunks(CHUNKS_AT_ONCE) {
        let reads: Vec<_> = chunks.iter().map(|chunk| bucket.chunk(row, partition, chunk)).collect();
        try_join_all(reads).await?;
    }
    Ok(footer.rows)
}

fn cursor_number(cursor: &[u8]) -> Result<u64, v1::Error> {
    match cursor_text(cursor)? {
        "" => Ok(0),
        text => text.parse().map_err(|_| invalid_cursor()),
    }
}

fn fault(message: String) -> v1::TierFault {
    v1::TierFault { message, start_offset: None, end_offset: None }
}
