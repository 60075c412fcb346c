//! Reads the footers of the objects that the newest manifest of a partition does not name.

use std::time::Duration;

use futures_util::future::try_join_all;
use tidelog_proto::ids::PartitionId;
use tidelog_raft::metadata::Home;
use tidelog_raft::tier::{Chain, Manifest, ObjectName, Row};
use tokio::time::timeout;

use super::{Bucket, ColdError};

/// How many footers of a partition are downloaded at a time.
const AT_ONCE: usize = 16;

/// Leaves the call time for its answer. The restore then uses the manifest alone, and warns of the later objects.
const TIME_MAX: Duration = Duration::from_secs(12);

/// Returns a manifest with the objects that continue it, or one of all objects if there is none.
pub(super) async fn follow(
    bucket: &Bucket,
    home: Home,
    partition: PartitionId,
    manifest: Option<Manifest>,
) -> Result<Option<Manifest>, ColdError> {
    timeout(TIME_MAX, chain(bucket, home, partition, manifest.clone())).await.unwrap_or(Ok(manifest))
}

async fn chain(
    bucket: &Bucket,
    home: Home,
    partition: PartitionId,
    manifest: Option<Manifest>,
) -> Result<Option<Manifest>, ColdError> {
    let listed = bucket.list(&home.objects(partition)).await?.objects;
    let mut objects: Vec<_> =
        listed.iter().filter_map(|object| Some((ObjectName::parse(&object.name)?, object.size_bytes))).collect();
    objects.sort();
    let mut chain = Chain::new(manifest, &objects.iter().map(|(name, _)| *name).collect::<Vec<_>>());
    while !objects.is_empty() {
        let wanted = std::iter::from_fn(|| objects.pop()).filter(|(name, _)| chain.wants(*name)).take(AT_ONCE);
        let reads: Vec<_> = wanted.map(|(name, size_bytes)| row(bucket, home, partition, name, size_bytes)).collect();
        chain.offer(try_join_all(reads).await?.into_iter().flatten().collect());
    }
    Ok(chain.finish())
}

/// Returns `None` for an object that is damaged, or was deleted since the listing.
async fn row(
    bucket: &Bucket,
    home: Home,
    partition: PartitionId,
    name: ObjectName,
    size_bytes: u64,
) -> Result<Option<Row>, ColdError> {
    if size_bytes == 0 {
        return Ok(None);
    }
    let key = format!("{}/{name}", home.objects(partition));
    match bucket.get(&key, size_bytes.saturating_sub(Row::TAIL_BYTES)..size_bytes).await {
        Err(error) if error.is_damage() => Ok(None),
        tail => Ok(Row::from_tail(home, name, size_bytes, &tail?)),
    }
}
