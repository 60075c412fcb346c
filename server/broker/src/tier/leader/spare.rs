//! Spares the objects that the partition no longer names, but a restore may need or a restored copy reads.

use tidelog_proto::ids::Offset;
use tidelog_raft::metadata::{ClusterVersion, Grace};
use tidelog_raft::queues::PartitionQueues;
use tidelog_raft::tier::{Manifest, ObjectName, TierState};
use tokio::time::timeout;

use super::{COMMIT_TIMEOUT, Leader, RoundError};
use crate::security::change::catch_up;

/// The objects that a leader must not delete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Spared {
    #[default]
    Nothing,
    /// Those that end at or before this offset.
    UpTo(Offset),
    All,
}

impl Spared {
    pub(super) fn covers(self, name: &ObjectName) -> bool {
        self >= Self::UpTo(name.end_offset)
    }
}

impl Leader<'_> {
    /// Returns what a deletion must leave out, and remembers that for the next sweep.
    pub(super) async fn spare(&mut self) -> Result<Spared, RoundError> {
        // The previous leader may have followed a shortened retention that this broker's metadata lack.
        if !self.has_caught_up && self.node.metadata.state().borrow().cluster_version() >= Some(ClusterVersion::FIFTH) {
            let caught_up = timeout(COMMIT_TIMEOUT, catch_up(self.node)).await;
            caught_up.ok().and_then(Result::ok).ok_or(RoundError::NoMetadata)?;
            self.has_caught_up = true;
        }
        let spared = self.spared_now();
        self.spared = self.spared.max(spared);
        Ok(spared)
    }

    /// Checks whether objects that this leader has spared are due for deletion.
    pub(super) fn spares_less(&self) -> bool {
        self.spared != Spared::Nothing && self.spared_now() < self.spared
    }

    /// Saves the `published` state for a restore, unless an earlier one of this grace period is saved. `next` is the
    /// manifest that replaces it.
    pub(super) async fn save_for_grace(&mut self, published: TierState, next: &Manifest) -> Result<(), RoundError> {
        let Some(Grace { began_ms, .. }) = self.grace().filter(|it| self.saved_grace_ms != Some(it.began_ms)) else {
            return Ok(());
        };
        let folder = self.home().grace_manifests(self.partition());
        let name = began_ms.to_string();
        if self.bucket().list(&folder).await?.objects.iter().all(|object| object.name != name) {
            let high_watermark = published.covered_end();
            let manifest = Manifest { state: published, high_watermark, queues: PartitionQueues::default(), ..*next };
            self.bucket().put(&format!("{folder}/{name}"), manifest.encode()).await?;
        }
        self.saved_grace_ms = Some(began_ms);
        Ok(())
    }

    /// Lists the keys of the manifests that grace periods have left. Call it only outside of one.
    pub(super) async fn grace_manifest_keys(&self) -> Result<Vec<String>, RoundError> {
        let folder = self.home().grace_manifests(self.partition());
        let listed = self.bucket().list(&folder).await?.objects;
        Ok(listed.iter().map(|object| format!("{folder}/{}", object.name)).collect())
    }

    fn spared_now(&self) -> Spared {
        // A copy is created within a grace period, so metadata without the period have all its copies.
        if self.grace().is_some() {
            return Spared::All;
        }
        let metadata = self.node.metadata.state().borrow().clone();
        let homes = self.owned_homes();
        let origins = metadata.tier().borrowers(&homes).filter_map(|id| metadata.tier().topic(id)?.origin.as_ref());
        let ends = origins.filter_map(|origin| origin.ends.get(self.partition().get() as usize));
        ends.max().map_or(Spared::Nothing, |end| Spared::UpTo(*end))
    }

    fn grace(&self) -> Option<Grace> {
        self.node.metadata.state().borrow().tier().topic(self.home().topic_id)?.grace()
    }
}
