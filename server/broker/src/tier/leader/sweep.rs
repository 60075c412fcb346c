//! Deletes what failed uploads and earlier leaders have left in the store, and looks for the objects that it must have.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_proto::ids::Offset;
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::metadata::Home;
use tidelog_raft::tier::{ObjectName, Row, TierEntry, TierState};
use tokio::time::Instant;

use super::spare::Spared;
use super::{Leader, RoundError};
use crate::cold::Bucket;

/// How often a partition is swept without a cause. A request that was given up can still write its object.
const INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

const MANIFESTS_KEPT: usize = 2;

impl Leader<'_> {
    pub(super) async fn sweep(&mut self) -> Result<(), RoundError> {
        self.sweep_at = Instant::now() + INTERVAL;
        let earlier = std::mem::take(&mut self.spared);
        let spared = self.spare().await?;
        let Some(published) = self.published.as_ref().map(|published| &published.state) else { return Ok(()) };
        let mut named: BTreeSet<ObjectName> = published.unfolded.iter().map(|list| list.name).collect();
        let objects = self.bucket().objects(&published.rows, self.partition()).await?;
        named.extend(published.rows.iter().chain(&objects).map(|row| row.name));

        let owned = self.owned_homes();
        let homes: BTreeSet<Home> = objects.iter().map(|row| row.home).chain(owned.iter().copied()).collect();
        let mut keys = Vec::new();
        let mut missing = Vec::new();
        for home in homes {
            let listed = self.bucket().list(&home.objects(self.partition())).await?.objects;
            let names: BTreeSet<_> = listed.iter().filter_map(|object| ObjectName::parse(&object.name)).collect();
            missing.extend(objects.iter().filter(|row| row.home == home && !names.contains(&row.name)));
            if owned.contains(&home) {
                keys.extend(self.garbage(home, published, &named, spared, &names, listed.len()).await?);
            }
        }
        if spared != Spared::All && (earlier == Spared::All || !keys.is_empty()) {
            keys.extend(self.grace_manifest_keys().await?);
        }
        if self.note_missing(&missing) {
            self.sweep_at = Instant::now() + self.node.config.tier_save_interval;
        }

        if keys.is_empty() {
            return Ok(());
        }
        // Once this entry is applied, no earlier one of this leader is in doubt, and none of an earlier leader.
        self.commit(TierEntry::LocalStart { offset: Offset::ZERO }).await?;
        if self.state().version != published.version {
            return Err(RoundError::Outdated);
        }
        tracing::info!(partition = %self.open.group.identity(), count = keys.len(), "deleting unused objects");
        Ok(self.delete(keys).await?)
    }

    /// Has the objects that the brokers still hold uploaded again, and reports the others. Returns whether any is needed.
    fn note_missing(&self, missing: &[&Row]) -> bool {
        let state = self.state();
        let needed = missing.iter().filter(|row| row.span.bytes > 0 && row.span.end.offset > state.log_start);
        let can_upload =
            |row: &Row| state.rows.contains(row) && self.open.hosted.local_start_offset() <= row.span.start.offset;
        let (held, lost): (Vec<&Row>, Vec<&Row>) = needed.copied().partition(|row| can_upload(row));

        let mut damaged = self.open.damaged_objects.lock();
        damaged.retain(|row| !held.contains(&row));
        damaged.extend(held.iter().copied());
        drop(damaged);

        let fault = lost.first().zip(lost.last()).map(|(first, last)| {
            format!(
                "the object store lacks {} of its objects, such as {}, with offsets from {} on; put copies of them \
                 back, or give up all records before offset {} with tidelog topic delete-records",
                lost.len(),
                first.key(self.partition()),
                first.span.start.offset,
                last.span.end.offset
            )
        });
        *self.open.missing_objects.lock() = fault;
        !held.is_empty() || !lost.is_empty()
    }

    /// Lists the keys in one folder that neither the `published` state nor a later one can name.
    async fn garbage(
        &self,
        home: Home,
        published: &TierState,
        named: &BTreeSet<ObjectName>,
        spared: Spared,
        listed: &BTreeSet<ObjectName>,
        object_count: usize,
    ) -> Result<Vec<String>, RoundError> {
        let is_own = home == self.home();
        let is_garbage = |name: &ObjectName| {
            if spared.covers(name) {
                return false;
            }
            if is_own && name.recovery >= published.recovery {
                // An object beyond the uploaded end may belong to the cluster that this one's disks were copied from.
                let is_covered = name.end_offset <= published.uploaded.offset.max(published.log_start);
                return name.recovery == published.recovery && name.epoch <= self.epoch && is_covered;
            }
            // The object may be the only copy of lost records, so it stays as long as they would have.
            name.end_offset <= published.log_start
                || published.copied_ms.is_some() && name.end_offset < published.uploaded.offset
        };
        let folder = home.objects(self.partition());
        let (garbage, kept): (Vec<_>, Vec<_>) = listed.difference(named).copied().partition(is_garbage);

        let mut manifests = self.bucket().manifests(home, self.partition()).await?;
        if is_own {
            manifests.retain(|name| *name <= self.manifest_name());
            manifests.truncate(manifests.len().saturating_sub(MANIFESTS_KEPT));
            manifests.retain(|name| kept.is_empty() || name.recovery == published.recovery);
        } else if garbage.len() < object_count {
            manifests.clear();
        }
        let manifests = manifests.into_iter().map(|name| Bucket::manifest_key(home, self.partition(), name));
        Ok(manifests.chain(garbage.iter().map(|name| format!("{folder}/{name}"))).collect())
    }
}
