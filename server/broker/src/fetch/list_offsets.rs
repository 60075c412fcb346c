//! `Broker.ListOffsets`: returns the log start offset, the high watermark, or the first offset at or after a timestamp.
//!
//! Only leaders answer, because a follower may not have all acknowledged records and deletions yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use tidelog_log::LogIdentity;
use tidelog_proto::api::{FieldError, IsolationLevel, Position, TopicSelector, offset, v1};
use tidelog_proto::ids::{Offset, PartitionId};
use tokio::sync::OnceCell;

use crate::access::Access;
use crate::access::permission::DescribeTopic;
use crate::data_plane::DataPlane;
use crate::fetch::locate::{find, find_append_time, find_timestamp, in_time, latest_readable};
use crate::partitions::hosted::HostedPartition;
use crate::reply_error::{self, CallError};

/// Maximum number of queries in one call.
const QUERIES_MAX: usize = 10_000;

/// How many of a call's queries run concurrently. A query may have to wait while an index is read from disk.
const QUERIES_AT_ONCE: usize = 8;

/// Serves one call. Only the partitions' leaders answer.
pub async fn list_offsets(
    plane: &DataPlane,
    access: &Access,
    request: v1::ListOffsetsRequest,
) -> Result<v1::ListOffsetsResponse, CallError> {
    let isolation =
        IsolationLevel::from_field(request.isolation_level).map_err(|error| reply_error::refused_field(error, ""))?;
    let count = request.queries.len();
    reply_error::check_limit("queries_max", QUERIES_MAX, count, || format!("request has {count} queries"))?;

    let asked: Vec<_> =
        request.queries.into_iter().enumerate().map(|(place, query)| read(plane, access, place, query)).collect();
    let confirmed: Confirmed =
        asked.iter().flatten().map(|asked| (asked.partition.log().identity(), OnceCell::new())).collect();

    let lookups = asked.into_iter().map(|asked| async {
        let listed = async { list(plane, &asked?, isolation, &confirmed).await };
        let result = match listed.await {
            Ok(listed) => v1::list_offsets_result::Result::Listed(listed),
            Err(error) => v1::list_offsets_result::Result::Error(error),
        };
        v1::ListOffsetsResult { result: Some(result) }
    });
    let results = stream::iter(lookups).buffered(QUERIES_AT_ONCE).collect().await;
    Ok(v1::ListOffsetsResponse { results })
}

/// The readable end of each partition, confirmed by a quorum, so it covers what was acknowledged before the request.
/// A confirmation costs a round trip to the other replicas, so all queries of a partition share one.
type Confirmed = BTreeMap<LogIdentity, OnceCell<Result<Offset, Box<v1::Error>>>>;

/// A validated query. This broker has a replica of its partition.
struct Query {
    partition: Arc<HostedPartition>,
    position: Position,
    reader: Option<Offset>,
}

fn read(
    plane: &DataPlane,
    access: &Access,
    place: usize,
    query: v1::ListOffsetsQuery,
) -> Result<Query, Box<v1::Error>> {
    let fields = || -> Result<_, FieldError> {
        let reader = query.reader_offset.map(|reader| offset("reader_offset", reader)).transpose()?;
        Ok((TopicSelector::from_field(query.topic.as_ref())?, Position::try_from(query.place)?, reader))
    };
    let (topic, position, reader) =
        fields().map_err(|error| Box::new(error.into_error(&format!("queries[{place}]"))))?;
    Ok(Query {
        partition: find::<DescribeTopic>(plane, access, &topic, PartitionId::new(query.partition))?.0,
        position,
        reader,
    })
}

async fn list(
    plane: &DataPlane,
    asked: &Query,
    isolation: IsolationLevel,
    confirmed: &Confirmed,
) -> Result<v1::ListedOffset, Box<v1::Error>> {
    let partition = &asked.partition;
    in_time(plane, async {
        // Confirm leadership for every kind of query: only the leader knows which records are acknowledged or deleted.
        let latest = confirmed[&partition.log().identity()]
            .get_or_init(|| latest_readable(plane, partition, isolation))
            .await
            .clone()?;
        let waiting_since_ms = match asked.reader {
            Some(reader) => find_append_time(plane, partition, reader, latest).await?,
            None => None,
        };

        let found = match asked.position {
            Position::Latest => v1::ListedOffset { offset: Some(latest.get()), ..Default::default() },
            Position::Earliest | Position::Offset(_) => {
                let earliest = partition.log().log_start_offset();
                let tombstone_horizon = tombstone_horizon(partition, plane.now_ms());
                let local_start_offset = Some(partition.local_start_offset().get()).filter(|it| *it > earliest.get());
                v1::ListedOffset {
                    offset: Some(earliest.get()),
                    tombstone_horizon,
                    local_start_offset,
                    ..Default::default()
                }
            }
            Position::Timestamp(timestamp_ms) => {
                let found = find_timestamp(plane, partition, timestamp_ms).await?;
                v1::ListedOffset {
                    offset: found.map(|found| found.offset.get()),
                    timestamp_ms: found.map(|found| found.timestamp),
                    ..Default::default()
                }
            }
        };
        Ok(v1::ListedOffset { waiting_since_ms, ..found })
    })
    .await
}

/// Returns the end of the last segment whose tombstones have expired.
fn tombstone_horizon(partition: &HostedPartition, now_ms: i64) -> Option<u64> {
    let settings = partition.settings();
    if !settings.cleanup_policy.compacts() {
        return None;
    }
    let has_expired = |since_ms: i64| since_ms.saturating_add_unsigned(settings.delete_retention_ms) <= now_ms;
    let mut sealed = partition.log().reader().segments().into_iter().filter_map(|segment| segment.summary);
    sealed.rfind(|summary| summary.tombstones_since_ms.is_some_and(has_expired)).map(|summary| summary.end_offset.get())
}
