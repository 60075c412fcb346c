//! Keeps the manifest current, and deletes the objects that it no longer names.

use std::collections::BTreeSet;

use tidelog_proto::ids::Offset;
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::queues::{PartitionQueues, QueueNumber};
use tidelog_raft::tier::{Manifest, ManifestName, ObjectName, Row, TierEntry, TierState};
use tokio::time::Instant;

use super::spare::Spared;
use super::{Leader, RoundError, in_time};
use crate::cold::Bucket;

/// What the newest manifest has.
#[derive(Debug)]
pub(super) struct Published {
    pub(super) state: TierState,
    queue_versions: Vec<(QueueNumber, u64)>,
    at: Instant,
}

impl Published {
    fn new(state: TierState, queues: &PartitionQueues) -> Self {
        Self { state, queue_versions: versions(queues), at: Instant::now() }
    }
}

impl Leader<'_> {
    pub(super) fn is_manifest_due(&self, state: &TierState) -> bool {
        let Some(published) = &self.published else { return true };
        let have_queues_changed = || self.open.group.look_at_queues(versions) != published.queue_versions;
        published.state.version != state.version
            || published.state.log_start != state.log_start
            || published.at.elapsed() >= self.node.config.tier_save_interval && have_queues_changed()
    }

    /// Compares the state with the newest manifest. That is ahead only if the replicas have lost committed entries: in
    /// a forced recovery, or because they run on old copies of their directories.
    pub(super) async fn compare(&mut self) -> Result<(), RoundError> {
        let name = self.bucket().manifests(self.home(), self.partition()).await?.pop();
        let Some(name) = name else {
            self.published = Some(Published::new(TierState::default(), &PartitionQueues::default()));
            return Ok(());
        };
        let manifest = match self.bucket().manifest(self.home(), self.partition(), name).await {
            Err(error) if error.is_damage() => None,
            manifest => Some(manifest?),
        };
        // A deposed leader must not take the manifest of its successor for a loss.
        in_time(self.open.group.read_barrier()).await?;

        let own = self.state();
        let is_ahead = |it: &Manifest| it.state.version > own.version || it.state.log_start > own.log_start;
        if name > self.manifest_name() || name.recovery == own.recovery && manifest.as_ref().is_none_or(is_ahead) {
            tracing::warn!(partition = %self.open.group.identity(), "manifest is ahead or damaged; keeping its objects");
            self.commit(TierEntry::Branch { recovery: name.recovery.saturating_add(1) }).await?;
        }
        match manifest {
            Some(manifest) if name.recovery == self.state().recovery && manifest.state.recovery == name.recovery => {
                self.check_own().await?;
                self.note_published(manifest);
                return Ok(());
            }
            Some(manifest) if !manifest.state.is_copy => self.catch_up(&manifest.state).await?,
            // The lost leader may have deleted the objects of this replica's copy.
            Some(_) => self.upload().await?,
            None => {}
        }
        self.publish().await
    }

    /// Takes over what a lost leader has done with the records that this replica lacks.
    async fn catch_up(&mut self, lost: &TierState) -> Result<(), RoundError> {
        let local_start = self.open.hosted.local_start_offset();
        let high_watermark = *self.open.group.high_watermark().borrow();
        // Records that still exist stay, because an operator may have gone back to a snapshot to undo their deletion.
        let deleted_end = self.end_of_missing(lost.log_start.min(local_start)).await?;
        if deleted_end > self.state().log_start {
            in_time(self.open.group.delete_records(deleted_end)).await?;
        }
        if lost.log_start > self.state().log_start {
            // The sweep uploads the deleted objects again.
            self.sweep_at = Instant::now();
        }
        if self.state().covered_end() < local_start {
            for row in self.bucket().objects(&lost.rows, self.partition()).await? {
                let covered_end = self.state().covered_end();
                if covered_end < local_start.min(row.span.end.offset) && row.span.end.offset <= high_watermark {
                    self.commit(TierEntry::Add { row }).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns the end of the last records below `end` that this replica cannot read from the store.
    async fn end_of_missing(&self, end: Offset) -> Result<Offset, RoundError> {
        let state = self.state();
        if end <= state.log_start || state.covered_end() < end {
            return Ok(end);
        }
        let mut objects = match self.bucket().objects(&state.rows, self.partition()).await {
            Err(error) if error.is_damage() => return Ok(end),
            objects => objects?,
        };
        objects.retain(|row| row.span.start.offset < end);
        for home in objects.iter().map(|row| row.home).collect::<BTreeSet<_>>() {
            let listed = self.bucket().list(&home.objects(self.partition())).await?.objects;
            let names: BTreeSet<_> = listed.iter().filter_map(|object| ObjectName::parse(&object.name)).collect();
            objects.retain(|row| row.home != home || !names.contains(&row.name));
        }
        Ok(objects.last().map_or(state.log_start, |missing| missing.span.end.offset.min(end)))
    }

    pub(super) async fn publish(&mut self) -> Result<(), RoundError> {
        let manifest = self.open.group.manifest(self.epoch, self.node.plane.now_ms()).await?;
        let before = self.published.as_ref().map(|published| published.state.clone());
        let dropped = before.as_ref().map_or_default(|before| self.dropped(before, &manifest.state));
        let has_removed = before.as_ref().is_some_and(|before| before.log_start < manifest.state.log_start);
        let spared = if has_removed || !dropped.is_empty() { self.spare().await? } else { Spared::Nothing };
        if let Some(before) = before.filter(|_| has_removed) {
            self.save_for_grace(before, &manifest).await?;
        }

        self.sequence += 1;
        let name = self.manifest_name();
        self.bucket().put_manifest(self.home(), self.partition(), name, &manifest).await?;
        // The tail may go once this manifest counts. A cluster that takes the lease after this check will read it.
        self.check_own().await?;
        self.note_published(manifest);

        let unused = dropped.iter().filter(|row| !spared.covers(&row.name));
        let mut keys: Vec<_> = unused.map(|row| row.key(self.partition())).collect();
        if let Some(sequence) = name.sequence.checked_sub(2) {
            keys.push(Bucket::manifest_key(self.home(), self.partition(), ManifestName { sequence, ..name }));
        }
        Ok(self.bucket().delete_all(keys).await?)
    }

    fn note_published(&mut self, manifest: Manifest) {
        *self.open.published_end.lock() = manifest.state.uploaded.index;
        self.published = Some(Published::new(manifest.state, &manifest.queues));
    }

    /// Returns the name of this leader's latest manifest.
    pub(super) fn manifest_name(&self) -> ManifestName {
        ManifestName { recovery: self.state().recovery, epoch: self.epoch, sequence: self.sequence }
    }

    /// Returns the objects that have left the state. If a list may be involved, a sweep finds them.
    fn dropped(&mut self, before: &TierState, now: &TierState) -> Vec<Row> {
        let named: BTreeSet<_> = now.rows.iter().map(|row| row.name).collect();
        let is_replaced = now.is_copy && now.rows.iter().all(|row| !row.is_list);
        let owned = self.owned_homes();
        let mut dropped = Vec::new();
        for row in before.rows.iter().filter(|row| !named.contains(&row.name) && owned.contains(&row.home)) {
            if !row.is_list && (is_replaced || row.span.end.offset <= now.log_start) {
                dropped.push(*row);
            } else if row.is_list || now.is_copy {
                self.sweep_soon();
            }
        }
        // An object that has come and gone between two manifests is in neither.
        let has_overtaken = now.uploaded != before.uploaded && now.log_start >= before.uploaded.offset;
        if has_overtaken || before.unfolded != now.unfolded {
            self.sweep_soon();
        }
        dropped
    }
}

fn versions(queues: &PartitionQueues) -> Vec<(QueueNumber, u64)> {
    queues.iter().map(|(number, queue)| (number, queue.summary.version)).collect()
}
