//! The objects with the state of a cluster. Each folder has the two newest versions of one part of it.

use std::fmt;

use bytes::Bytes;
use tidelog_proto::ids::{LeaderEpoch, PartitionId};
use tidelog_proto::security::crypto::sha256;
use tidelog_raft::metadata::{ClusterId, SNAPSHOT_BYTES_MAX};

use crate::cold::{Bucket, ColdError};

/// The first bytes of an object. They name its format.
const MAGIC: &[u8] = b"TLSAVED1";

/// The size of the magic bytes and the checksum.
const HEADER_BYTES: usize = MAGIC.len() + 32;

/// The metadata are the largest part.
const OBJECT_BYTES_MAX: u64 = (HEADER_BYTES + SNAPSHOT_BYTES_MAX) as u64;

/// How often a folder is listed again, because its writer has deleted a listed version.
const RELISTINGS_MAX: usize = 3;

/// A part of the state that one leader saves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Metadata,
    /// The groups in a partition of `__coordinator`.
    Offsets(PartitionId),
    Amqp,
}

/// The name of a version. A later state has a greater name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    /// One more than the writer has found. Unlike an index or an epoch, it does not go back in a recovery.
    sequence: u64,
    /// Decides against the late request of a deposed leader.
    epoch: LeaderEpoch,
    /// Decides against the late request of the same leader.
    saved_ms: i64,
}

/// The versions of a part, as they were listed.
pub(super) struct Folder<'a> {
    bucket: &'a Bucket,
    path: String,
    /// With their sizes, newest first.
    versions: Vec<(Version, u64)>,
}

/// The newest intact version of a part.
pub(super) struct Saved {
    pub(super) content: Bytes,
    pub(super) saved_ms: i64,
    /// What is wrong with a newer version.
    pub(super) fault: Option<String>,
}

impl<'a> Folder<'a> {
    pub(super) async fn list(bucket: &'a Bucket, cluster_id: ClusterId, part: Part) -> Result<Self, ColdError> {
        let path = match part {
            Part::Metadata => format!("{cluster_id}/cluster"),
            Part::Offsets(partition) => format!("{cluster_id}/offsets/{partition}"),
            Part::Amqp => format!("{cluster_id}/amqp"),
        };
        let listing = bucket.list(&path).await?;
        let objects = listing.objects.iter().rev();
        let versions = objects.filter_map(|object| Some((Version::parse(&object.name)?, object.size_bytes))).collect();
        Ok(Self { bucket, path, versions })
    }

    /// Adds a version, reads it back, and deletes all listed ones but the newest.
    ///
    /// The caller must have confirmed its leadership after the listing. A later leader then lists at least as much.
    pub(super) async fn add(&self, epoch: LeaderEpoch, saved_ms: i64, object: Bytes) -> Result<(), ColdError> {
        let sequence = self.versions.first().map_or(0, |(newest, _)| newest.sequence.saturating_add(1));
        let key = self.key(Version { sequence, epoch, saved_ms: saved_ms.max(0) });
        let written = self.bucket.put(&key, object).await;
        if written.as_ref().is_err_and(ColdError::is_damage) {
            self.bucket.delete(&key).await?;
        }
        written?;
        for (version, _) in self.versions.iter().skip(1) {
            self.bucket.delete(&self.key(*version)).await?;
        }
        Ok(())
    }

    /// Deletes all listed versions.
    pub(super) async fn delete(&self) -> Result<(), ColdError> {
        self.bucket.delete_all(self.versions.iter().map(|(version, _)| self.key(*version)).collect()).await
    }

    async fn newest(&self) -> Result<Option<Saved>, ColdError> {
        let mut damage: Option<ColdError> = None;
        for &(version, size_bytes) in &self.versions {
            let key = self.key(version);
            if (1..=OBJECT_BYTES_MAX).contains(&size_bytes)
                && let Some(content) = unseal(&self.bucket.get(&key, 0..size_bytes).await?)
            {
                let fault = damage.map(|error| format!("{error}; a restore uses the version before it"));
                return Ok(Some(Saved { content, saved_ms: version.saved_ms, fault }));
            }
            damage.get_or_insert(ColdError::Damaged { key });
        }
        damage.map_or(Ok(None), Err)
    }

    fn key(&self, version: Version) -> String {
        format!("{}/{version}", self.path)
    }
}

/// Reads a part; `None` if it was never saved.
pub(super) async fn read(bucket: &Bucket, cluster_id: ClusterId, part: Part) -> Result<Option<Saved>, ColdError> {
    let mut relistings = 0;
    loop {
        match Folder::list(bucket, cluster_id, part).await?.newest().await {
            Err(ColdError::Missing { .. }) if relistings < RELISTINGS_MAX => relistings += 1,
            newest => return newest,
        }
    }
}

/// Lists the partitions of `__coordinator` that have saved their groups, in order.
pub(super) async fn coordinators(bucket: &Bucket, cluster_id: ClusterId) -> Result<Vec<PartitionId>, ColdError> {
    partitions_in(bucket, &format!("{cluster_id}/offsets")).await
}

/// Lists the subfolders that are named after partitions, in order.
pub(super) async fn partitions_in(bucket: &Bucket, folder: &str) -> Result<Vec<PartitionId>, ColdError> {
    let listing = bucket.list(folder).await?;
    let mut partitions: Vec<_> =
        listing.folders.iter().filter_map(|name| name.parse().ok()).map(PartitionId::new).collect();
    partitions.sort_unstable();
    Ok(partitions)
}

/// Returns the object that holds `content`.
pub(super) fn seal(content: &[u8]) -> Bytes {
    [MAGIC, sha256(content).as_slice(), content].concat().into()
}

/// Returns the checksum in the result of [`seal`].
pub(super) fn checksum(object: &[u8]) -> &[u8] {
    &object[MAGIC.len()..HEADER_BYTES]
}

fn unseal(object: &Bytes) -> Option<Bytes> {
    let (checksum, content) = object.strip_prefix(MAGIC)?.split_first_chunk::<32>()?;
    (sha256(content) == *checksum).then(|| object.slice(HEADER_BYTES..))
}

impl Version {
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let version = Self {
            sequence: parts.next()?.parse().ok()?,
            epoch: LeaderEpoch::new(parts.next()?.parse().ok()?),
            saved_ms: parts.next()?.parse().ok()?,
        };
        (version.to_string() == text).then_some(version)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:010}-{:020}", self.sequence, self.epoch.get(), self.saved_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_or_shortened_object_is_rejected() {
        let object = seal(b"state");
        assert_eq!(unseal(&object), Some(Bytes::from_static(b"state")));
        for position in 0..object.len() {
            let mut changed = object.to_vec();
            changed[position] ^= 1;
            assert_eq!(unseal(&changed.into()), None);
            assert_eq!(unseal(&object.slice(..position)), None);
        }
    }
}
