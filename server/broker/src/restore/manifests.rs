//! Reads the newest manifests of a topic, and copies them to the folder of the topic that continues it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::try_join_all;
use tidelog_proto::api::v1;
use tidelog_proto::ids::{LeaderEpoch, PartitionId, RaftIndex};
use tidelog_raft::metadata::{Home, MetadataLimit, Origin, Renumbering};
use tidelog_raft::queues::QueueNumber;
use tidelog_raft::tier::{Manifest, ManifestName, TierEntry};

use super::follow::follow;
use super::saved;
use super::source::SourceTopic;
use crate::cold::{Bucket, ColdError};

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

/// What a survey reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    Manifests,
    /// Also the objects that the manifests do not name. Not for a compacted topic, whose objects may be of several copies.
    Objects,
}

/// What the manifests of a topic say.
pub(super) struct Survey {
    pub(super) topic: v1::SavedTopic,
    /// The folders of the objects that they name.
    pub(super) homes: BTreeSet<Home>,
    /// The number of partitions that have objects, but no manifest.
    pub(super) rebuilt_count: usize,
}

/// The manifest of a partition.
struct Found {
    manifest: Manifest,
    /// `None` if it was made from the objects alone.
    name: Option<ManifestName>,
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
        let reads: Vec<_> =
            chunk.iter().map(|partition| read(bucket, topic.home, *partition, depth, destination)).collect();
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
    home: Home,
    partition: PartitionId,
    depth: Depth,
    destination: Option<&Destination>,
) -> Result<Option<Found>, ColdError> {
    let Some(mut found) = find(bucket, home, partition, depth).await? else { return Ok(None) };
    if let Some(destination) = destination {
        found.branch(&destination.queues);
        // Every leader of the new partition has a higher epoch, so a late request hides none of its manifests.
        let recovery = found.manifest.state.recovery;
        let name = ManifestName { recovery, epoch: LeaderEpoch::new(0), sequence: destination.metadata_version.get() };
        bucket.put_manifest(destination.home, partition, name, &found.manifest).await?;
    }
    Ok(Some(found))
}

/// Returns the manifest that a restore would have copied, if it could have written to the store.
pub(crate) async fn uncopied(
    bucket: &Bucket,
    origin: &Origin,
    partition: PartitionId,
    is_compacted: bool,
) -> Result<Option<Manifest>, ColdError> {
    let Some(Renumbering { former, new }) = &origin.renumbering else { return Ok(None) };
    let Some(mut found) = find(bucket, origin.home, partition, Depth::of(is_compacted)).await? else { return Ok(None) };
    found.branch(&former.iter().copied().zip(new.iter().copied()).collect());
    Ok(Some(found.manifest))
}

async fn find(bucket: &Bucket, home: Home, partition: PartitionId, depth: Depth) -> Result<Option<Found>, ColdError> {
    let (name, mut manifest) = bucket.newest_manifest(home, partition).await?.unzip();
    if depth == Depth::Objects {
        manifest = follow(bucket, home, partition, manifest).await?;
    }
    Ok(manifest.map(|manifest| Found { manifest, name }))
}

impl Depth {
    /// Returns how deep a restore looks.
    pub(super) const fn of(is_compacted: bool) -> Self {
        if is_compacted { Self::Manifests } else { Self::Objects }
    }
}

impl Found {
    /// Turns the manifest into the first one of the partition that continues it.
    fn branch(&mut self, queues: &BTreeMap<QueueNumber, QueueNumber>) {
        let manifest = &mut self.manifest;
        let recovery = self.name.map_or(0, |name| name.recovery).max(manifest.state.recovery).saturating_add(1);
        manifest.state.apply(&TierEntry::Branch { recovery });
        manifest.queues = std::mem::take(&mut manifest.queues).renumbered(|number| queues.get(&number).copied());
        manifest.queues.forget_dead_letter_writers();
    }
}
