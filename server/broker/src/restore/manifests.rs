//! Reads the newest manifests of a topic, and copies them to the folder of the topic that continues it, or supersedes them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::try_join_all;
use tidelog_proto::api::v1;
use tidelog_proto::ids::{LeaderEpoch, Offset, PartitionId, RaftIndex};
use tidelog_raft::metadata::{Home, MetadataLimit};
use tidelog_raft::queues::QueueNumber;
use tidelog_raft::tier::{Manifest, ManifestName, TierState};

use super::saved;
use super::source::{self, SourceTopic};
use crate::cold::restorable::{Depth, Found, find, find_before_grace};
use crate::cold::{Bucket, ColdError};
use crate::replicas::Node;

/// How many manifests are in memory at a time.
const AT_ONCE: usize = 32;

/// The topic that gets copies of the manifests.
pub(super) struct Destination {
    pub(super) home: Home,
    /// The new number of each restored queue, by its former one.
    pub(super) queues: BTreeMap<QueueNumber, QueueNumber>,
    /// The metadata from which those numbers follow. So the copies of a later attempt have greater names.
    pub(super) metadata_version: RaftIndex,
}

/// What the manifests of a topic say.
pub(super) struct Survey {
    pub(super) topic: v1::SavedTopic,
    /// The folders of the objects that they name.
    pub(super) homes: BTreeSet<Home>,
    /// The number of partitions that have objects, but no manifest.
    pub(super) rebuilt_count: usize,
}

/// Describes a topic without its partitions.
pub(super) fn describe(topic: &SourceTopic) -> v1::SavedTopic {
    v1::SavedTopic {
        name: topic.name.to_string(),
        topic_id: Bytes::copy_from_slice(topic.home.topic_id.as_bytes()),
        partition_count: topic.partition_count,
        is_tiered: topic.is_tiered,
        is_deleted: topic.is_deleted,
        purge_at_ms: topic.purge_at_ms,
        partitions: Vec::new(),
        fault: None,
        restorable_until_ms: None,
    }
}

/// Reads the manifest of each partition, and copies it if there is a destination.
pub(super) async fn survey(
    bucket: &Bucket,
    topic: &SourceTopic,
    depth: Depth,
    destination: Option<&Destination>,
) -> Result<Survey, ColdError> {
    let mut survey = Survey { topic: describe(topic), homes: BTreeSet::new(), rebuilt_count: 0 };
    if !topic.is_tiered {
        return Ok(survey);
    }
    // The topic may have grown after the metadata were saved.
    for partition in saved::partitions_in(bucket, &topic.home.to_string()).await? {
        if u64::from(partition.get()) < MetadataLimit::PartitionsPerTopic.allowed() {
            survey.topic.partition_count = survey.topic.partition_count.max(partition.get() + 1);
        }
    }
    let partitions: Vec<_> = (0..survey.topic.partition_count).map(PartitionId::new).collect();
    for chunk in partitions.chunks(AT_ONCE) {
        let reads: Vec<_> = chunk.iter().map(|partition| read(bucket, topic, *partition, depth, destination)).collect();
        let manifests = try_join_all(reads).await?;
        for (partition, found) in chunk.iter().zip(manifests) {
            let mut described = v1::SavedPartition { partition: partition.get(), ..Default::default() };
            if let Some(Found { manifest: Manifest { state, high_watermark, .. }, name }) = found {
                survey.rebuilt_count += usize::from(name.is_none());
                described.start_offset =
                    if state.rows.is_empty() { state.covered_end() } else { state.log_start }.get();
                described.end_offset = state.covered_end().get();
                described.high_watermark = high_watermark.get();
                described.bytes = state.stored_bytes();
                described.last_append_ms = state.rows.last().map(|row| row.span.last_append_ms);
                survey.homes.extend(state.rows.iter().map(|row| row.home));
            }
            survey.topic.partitions.push(described);
        }
    }
    Ok(survey)
}

async fn read(
    bucket: &Bucket,
    topic: &SourceTopic,
    partition: PartitionId,
    depth: Depth,
    destination: Option<&Destination>,
) -> Result<Option<Found>, ColdError> {
    let Some(mut found) = find(bucket, topic.home, partition, depth).await? else { return Ok(None) };
    if let Some(grace) = topic.grace.filter(|_| depth == Depth::Objects)
        && let Some(earlier) = find_before_grace(bucket, topic.home, partition, grace).await?
    {
        // After a gap, the chain lacks the newest records. An existing topic still has those, but a deleted one needs them.
        if !topic.is_deleted || earlier.state.covered_end() >= found.manifest.state.covered_end() {
            found.manifest = earlier;
        }
    }
    if let Some(destination) = destination {
        found.branch(&destination.queues);
        // Every leader of the new partition has a higher epoch, so a late request hides none of its manifests.
        let recovery = found.manifest.state.recovery;
        let name = ManifestName { recovery, epoch: LeaderEpoch::new(0), sequence: destination.metadata_version.get() };
        bucket.put_manifest(destination.home, partition, name, &found.manifest).await?;
    }
    Ok(Some(found))
}

/// Gives up the objects of the topics that are not tiered. Only a state that a claim has given up can have uploaded them.
///
/// An empty manifest of a later recovery hides them. A leader that is just starting to upload sorts after it.
pub(super) async fn supersede_untiered(node: &Node) -> Result<(), v1::Error> {
    let bucket = &node.plane.cold.bucket;
    let cluster_id = source::own_id(node)?;
    let is_untiered = |topic_id| {
        let state = source::current(node);
        state.topic(topic_id).is_some() && state.tier().topic(topic_id).is_none()
    };
    let folders = bucket.list(&cluster_id.to_string()).await?.folders;
    for topic_id in folders.iter().filter_map(|name| name.parse().ok()).filter(|topic_id| is_untiered(*topic_id)) {
        let home = Home { cluster_id, topic_id };
        for partition in saved::partitions_in(bucket, &home.to_string()).await? {
            let Some(mut found) = find(bucket, home, partition, Depth::Manifests).await? else { continue };
            if found.manifest.state.uploaded.offset == Offset::ZERO || !is_untiered(topic_id) {
                continue;
            }
            found.manifest.state = TierState::default();
            found.manifest.high_watermark = Offset::ZERO;
            found.branch(&BTreeMap::new());
            let name =
                ManifestName { recovery: found.manifest.state.recovery, epoch: LeaderEpoch::new(0), sequence: 0 };
            bucket.put_manifest(home, partition, name, &found.manifest).await?;
        }
    }
    Ok(())
}
