//! Resolves positions in a partition to offsets.

use std::ops::Range;
use std::sync::Arc;

use tidelog_log::{ReadError, TimestampOffset};
use tidelog_proto::api::{IsolationLevel, Position, TopicSelector, v1};
use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
use tidelog_proto::ids::{Offset, PartitionId};
use tidelog_raft::ProduceError;
use tokio::time::timeout;

use super::state::{Bounds, Located};
use crate::access::Access;
use crate::access::permission::{NamedTopic, Permission};
use crate::access::permit::Permit;
use crate::cold::ReadFailure;
use crate::data_plane::DataPlane;
use crate::partitions::hosted::HostedPartition;
use crate::reply_error;

/// Authorizes an operation on a topic, and returns the replica of one of its partitions on this broker.
pub fn find<P: Permission<Target = NamedTopic>>(
    plane: &DataPlane,
    access: &Access,
    topic: &TopicSelector,
    partition: PartitionId,
) -> Result<(Arc<HostedPartition>, Permit<P>), Box<v1::Error>> {
    let topology = plane.table.load();
    let permit = access.topic(topic, topology.topic(topic).ok().map(|topic| &topic.name))?;
    match topology.partition(topic, partition) {
        Ok(hosted) => Ok((Arc::clone(hosted), permit)),
        Err(error) => Err(Box::new(reply_error::lookup_error(&topology, &error))),
    }
}

/// Resolves the position where reading starts.
pub async fn locate(
    plane: &DataPlane,
    partition: &Arc<HostedPartition>,
    position: Position,
    isolation: IsolationLevel,
) -> Result<Located, Box<v1::Error>> {
    in_time(plane, async {
        let position = match position {
            Position::Offset(offset) => check_offset(plane, partition, offset).await?,
            Position::Earliest => partition.log().log_start_offset(),
            Position::Latest => latest_readable(plane, partition, isolation).await?,
            Position::Timestamp(timestamp_ms) => match find_timestamp(plane, partition, timestamp_ms).await? {
                Some(found) => found.offset,
                None => {
                    // Search again, because a matching record may have been committed between the first search and the
                    // lookup of the end.
                    let end = latest(plane, partition).await?;
                    find_timestamp(plane, partition, timestamp_ms).await?.map_or(end, |found| found.offset)
                }
            },
        };
        Ok(Located {
            topic_id: partition.log().identity().topic_id,
            position,
            bounds: Bounds::of(partition, isolation),
        })
    })
    .await
}

/// Returns a high watermark that covers every record acknowledged so far. Fails on followers.
pub async fn latest(plane: &DataPlane, partition: &HostedPartition) -> Result<Offset, Box<v1::Error>> {
    partition.log().read_barrier().await.map_err(|error| log_error(plane, partition, &error))
}

/// Like [`latest`], but returns the last stable offset for committed reads.
pub async fn latest_readable(
    plane: &DataPlane,
    partition: &HostedPartition,
    isolation: IsolationLevel,
) -> Result<Offset, Box<v1::Error>> {
    Ok(latest(plane, partition).await?.min(*partition.readable_end(isolation).borrow()))
}

/// Finds the first record with this timestamp or a later one. It may be aborted, or lie behind an open transaction: the
/// last stable offset limits what is delivered, not which positions exist.
pub async fn find_timestamp(
    plane: &DataPlane,
    partition: &Arc<HostedPartition>,
    timestamp_ms: i64,
) -> Result<Option<TimestampOffset>, Box<v1::Error>> {
    let limit = high_watermark(partition);
    let found = partition.offset_for_timestamp(&plane.blocking, timestamp_ms, limit).await;
    found.map_err(|error| read_error(plane, partition, limit, &error))
}

/// Returns when the first committed record at or after `offset` was appended.
pub(crate) async fn find_append_time(
    plane: &DataPlane,
    partition: &Arc<HostedPartition>,
    offset: Offset,
    limit: Offset,
) -> Result<Option<i64>, Box<v1::Error>> {
    let searched = Arc::clone(partition);
    let search = move || searched.log().whole_log().append_time_ms(offset, limit).map_err(ReadFailure::Log);
    let found = plane.blocking.run(search).await.ok_or_else(ending)?;
    found.map_err(|error| read_error(plane, partition, limit, &error))
}

/// Runs a lookup with the request timeout.
pub async fn in_time<T>(
    plane: &DataPlane,
    lookup: impl Future<Output = Result<T, Box<v1::Error>>>,
) -> Result<T, Box<v1::Error>> {
    let out_of_time = |_| {
        let message = "the offset lookup timed out";
        Box::new(v1::Error::new(ErrorCode::RequestTimedOut, message))
    };
    timeout(plane.config.request_timeout, lookup).await.map_err(out_of_time)?
}

/// Returns the error for a request that is interrupted by the broker's shutdown.
pub fn ending() -> Box<v1::Error> {
    Box::new(v1::Error::new(ErrorCode::StorageError, "the broker is shutting down"))
}

fn high_watermark(partition: &HostedPartition) -> Offset {
    *partition.log().high_watermark().borrow()
}

/// Rejects an offset outside of the log. An offset above the high watermark is rejected only by the leader, because a
/// follower may just be lagging.
async fn check_offset(
    plane: &DataPlane,
    partition: &HostedPartition,
    offset: Offset,
) -> Result<Offset, Box<v1::Error>> {
    let log_start_offset = partition.log().log_start_offset();
    let mut known = high_watermark(partition);
    let mut is_kept = offset >= log_start_offset;
    if offset > known {
        // The read barrier fails on a follower. The offset is then accepted, and the reader waits until the follower
        // has the records.
        if let Ok(barrier) = partition.log().read_barrier().await {
            known = barrier;
            is_kept = offset <= barrier;
        }
    }

    if is_kept {
        return Ok(offset);
    }
    let leadership = *partition.log().leadership().borrow();
    Err(Box::new(reply_error::out_of_range(&plane.table.load(), leadership, offset, log_start_offset, known)))
}

/// Converts a read error to an API error. `limit` is the offset at which the readable records end.
pub(crate) fn read_error(
    plane: &DataPlane,
    partition: &HostedPartition,
    limit: Offset,
    failure: &ReadFailure,
) -> Box<v1::Error> {
    let leadership = *partition.log().leadership().borrow();
    let error = match failure {
        ReadFailure::Log(error) => error,
        // A follower may not have applied the entry that adds or deletes an object yet, so the client must ask the
        // leader.
        ReadFailure::Cold(error) if !leadership.is_serving => {
            let leader = reply_error::leader_hint(&plane.table.load(), leadership);
            return Box::new(v1::Error { leader, ..v1::Error::new(ErrorCode::FetchFromLeader, error.to_string()) });
        }
        ReadFailure::Cold(error) => return Box::new(error.clone().into()),
        ReadFailure::NotLoaded(_) => return Box::new(v1::Error::new(ErrorCode::StorageError, failure.to_string())),
    };

    if let ReadError::Damaged(damage) = error
        && let Some(lost) =
            partition.log().damaged_records().iter().find(|it| it.is_final && it.offsets.contains(&damage.offset))
    {
        let Range { start, end } = lost.offsets;
        let last = end.get() - 1;
        let message =
            format!("offsets {start} to {last} are damaged, and no replica has a copy; continue at offset {end}");
        return Box::new(v1::Error::extended(ExtendedErrorCode::RecordsDamaged, message));
    }
    Box::new(reply_error::read_error(&plane.table.load(), leadership, limit, error))
}

/// Converts the error of a leader-only operation to an API error.
pub fn log_error(plane: &DataPlane, partition: &HostedPartition, error: &ProduceError) -> Box<v1::Error> {
    let leadership = *partition.log().leadership().borrow();
    Box::new(reply_error::produce_error(&plane.table.load(), leadership, None, error))
}
