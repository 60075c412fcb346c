//! `ListOffsets` and `OffsetForLeaderEpoch`.

use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use tidelog_broker::access::permission::DescribeTopic;
use tidelog_broker::data_plane::DataPlane;
use tidelog_broker::fetch::locate::{find, find_timestamp, in_time, latest_readable};
use tidelog_broker::partitions::hosted::HostedPartition;
use tidelog_log::TimestampOffset;
use tidelog_proto::api::{IsolationLevel, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::Offset;

use super::call::{Call, isolation, partition_id, selector, signed};
use super::codec::list_offsets::{self, ListOffsetsPartition, ListOffsetsPartitionResponse};
use super::codec::offset_for_leader_epoch::{self, EpochEndOffset, OffsetForLeaderTopicResult};
use super::failure::Failure;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const LARGEST_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

/// How many queries run concurrently. Each waits for a quorum to confirm the leadership.
const QUERIES_AT_ONCE: usize = 32;

pub(crate) async fn list_offsets(call: &Call, request: list_offsets::Request) -> list_offsets::Response {
    let mut queries = Vec::new();
    for topic in &request.topics {
        queries.extend(
            topic.partitions.iter().map(|asked| list(call, &topic.name, asked, isolation(request.isolation_level))),
        );
    }
    let mut results = stream::iter(queries).buffered(QUERIES_AT_ONCE).collect::<Vec<_>>().await.into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(results.by_ref()).map(|(asked, result)| {
            let failed =
                |failure: Failure| ListOffsetsPartitionResponse { error_code: failure.code, ..Default::default() };
            ListOffsetsPartitionResponse { partition_index: asked.partition_index, ..result.unwrap_or_else(failed) }
        });
        list_offsets::ListOffsetsTopicResponse { partitions: partitions.collect(), name: topic.name }
    });
    list_offsets::Response { topics: topics.collect(), throttle_time_ms: 0 }
}

/// Answers a consumer that checks whether a new leader has truncated the records that it has read. Consumers read only
/// committed records, which stay, so the high watermark serves as the end of every epoch.
pub(crate) async fn end_of_epoch(
    call: &Call,
    request: offset_for_leader_epoch::Request,
) -> offset_for_leader_epoch::Response {
    let latest = |partition_index| ListOffsetsPartition { partition_index, timestamp: LATEST, ..Default::default() };
    let topics = request.topics.iter().map(|asked| {
        let partitions = asked.partitions.iter().map(|asked| latest(asked.partition)).collect();
        list_offsets::ListOffsetsTopic { name: asked.topic.clone(), partitions }
    });
    let ends = list_offsets(call, list_offsets::Request { topics: topics.collect(), ..Default::default() }).await;
    let topics = request.topics.into_iter().zip(ends.topics).map(|(asked, ends)| {
        let partitions = asked.partitions.iter().zip(ends.partitions).map(|(asked, end)| EpochEndOffset {
            error_code: end.error_code,
            partition: asked.partition,
            leader_epoch: if end.error_code == 0 { asked.leader_epoch } else { -1 },
            end_offset: end.offset,
        });
        OffsetForLeaderTopicResult { topic: asked.topic, partitions: partitions.collect() }
    });
    offset_for_leader_epoch::Response { topics: topics.collect(), throttle_time_ms: 0 }
}

async fn list(
    call: &Call,
    topic: &str,
    asked: &ListOffsetsPartition,
    isolation: IsolationLevel,
) -> Result<ListOffsetsPartitionResponse, Failure> {
    let plane = &call.node.plane;
    let (partition, _) =
        find::<DescribeTopic>(plane, &call.access, &selector(topic)?, partition_id(asked.partition_index))?;
    let lookup = async {
        let without_time = |offset| Some(TimestampOffset { offset, timestamp: -1 });
        // This also confirms the leadership: only the leader knows which records are acknowledged or deleted.
        let end = latest_readable(plane, &partition, isolation).await?;
        match asked.timestamp {
            LATEST => Ok(without_time(end)),
            EARLIEST => Ok(without_time(partition.log().log_start_offset())),
            EARLIEST_LOCAL => Ok(without_time(partition.local_start_offset())),
            LATEST_TIERED => {
                let last =
                    partition.log().tier().and_then(|tier| tier.rows.last()?.span.end.offset.get().checked_sub(1));
                Ok(last.map(Offset::new).and_then(without_time))
            }
            LARGEST_TIMESTAMP => largest_timestamp(plane, &partition, end).await,
            timestamp @ 0.. => find_timestamp(plane, &partition, timestamp).await,
            _ => Err(Box::new(v1::Error::new(ErrorCode::UnsupportedVersion, "the timestamp is negative"))),
        }
    };
    let Some(TimestampOffset { offset, timestamp }) = in_time(plane, lookup).await? else {
        return Ok(Default::default());
    };
    Ok(ListOffsetsPartitionResponse { offset: signed(offset.get()), timestamp, ..Default::default() })
}

/// Finds the first record with the largest timestamp below `end`, by a binary search over lookups by time.
async fn largest_timestamp(
    plane: &DataPlane,
    partition: &Arc<HostedPartition>,
    end: Offset,
) -> Result<Option<TimestampOffset>, Box<v1::Error>> {
    let mut largest = None;
    let mut low = 0_i64;
    let mut high = i64::MAX - 1;
    // Starting at the largest timestamp of the objects, the search downloads only one chunk.
    let mut first =
        partition.log().tier().and_then(|tier| tier.rows.iter().filter_map(|row| row.span.max_timestamp).max());
    while low <= high {
        let middle = first.take().map_or(low.midpoint(high), |first: i64| first.clamp(low, high));
        match find_timestamp(plane, partition, middle).await?.filter(|found| found.offset < end) {
            Some(found) => (largest, low) = (Some(found), found.timestamp.max(middle).saturating_add(1)),
            None => high = middle - 1,
        }
    }
    Ok(largest)
}
