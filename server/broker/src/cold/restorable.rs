//! Finds the manifest from which a restored partition starts.

use std::collections::BTreeMap;

use tidelog_proto::ids::PartitionId;
use tidelog_raft::metadata::{Grace, Home, Origin, Renumbering};
use tidelog_raft::queues::QueueNumber;
use tidelog_raft::tier::{Manifest, ManifestName, TierEntry};

use super::follow::follow;
use super::{Bucket, ColdError};

/// What a restore reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    Manifests,
    /// Also the objects that the manifests do not name. Not for a compacted topic, whose objects may be of several copies.
    Objects,
}

/// The manifest of a partition.
pub(crate) struct Found {
    pub(crate) manifest: Manifest,
    /// `None` if it was made from the objects alone.
    pub(crate) name: Option<ManifestName>,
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

pub(crate) async fn find(
    bucket: &Bucket,
    home: Home,
    partition: PartitionId,
    depth: Depth,
) -> Result<Option<Found>, ColdError> {
    let (name, mut manifest) = bucket.newest_manifest(home, partition).await?.unzip();
    if depth == Depth::Objects {
        manifest = follow(bucket, home, partition, manifest).await?;
    }
    Ok(manifest.map(|manifest| Found { manifest, name }))
}

/// Returns the manifest from the beginning of a grace period, with the objects that continue it. `None` if the partition
/// has removed no record since.
pub(crate) async fn find_before_grace(
    bucket: &Bucket,
    home: Home,
    partition: PartitionId,
    grace: Grace,
) -> Result<Option<Manifest>, ColdError> {
    let key = format!("{}/{}", home.grace_manifests(partition), grace.began_ms);
    let bytes = match bucket.get(&key, 0..Manifest::BYTES_MAX).await {
        Err(ColdError::Missing { .. }) => return Ok(None),
        bytes => bytes?,
    };
    let manifest = Manifest::decode(&bytes).map_err(|_| ColdError::Damaged { key })?;
    follow(bucket, home, partition, Some(manifest)).await
}

impl Depth {
    /// Returns how deep a restore looks.
    pub(crate) const fn of(is_compacted: bool) -> Self {
        if is_compacted { Self::Manifests } else { Self::Objects }
    }
}

impl Found {
    /// Turns the manifest into the first one of the partition that continues it.
    pub(crate) fn branch(&mut self, queues: &BTreeMap<QueueNumber, QueueNumber>) {
        let manifest = &mut self.manifest;
        let recovery = self.name.map_or(0, |name| name.recovery).max(manifest.state.recovery).saturating_add(1);
        manifest.state.apply(&TierEntry::Branch { recovery });
        manifest.queues = std::mem::take(&mut manifest.queues).renumbered(|number| queues.get(&number).copied());
        manifest.queues.forget_dead_letter_writers();
    }
}
