//! The work of a partition's leader within one epoch. A round has these steps, and rounds never overlap:
//!
//! 1. Compare the state with the newest manifest, once.
//! 2. Upload objects, read them back, and commit their rows.
//! 3. Publish the manifest.
//! 4. Delete what that manifest no longer names, unless it is protected for a restore.
//! 5. Delete the segments that it names from the brokers, as they are due.
//!
//! A deposed leader does no harm. Its entries are rejected, its manifests sort before those of its successor, and it
//! deletes only what no later state can name.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tidelog_log::ReadError;
use tidelog_proto::ids::{LeaderEpoch, Offset, PartitionId, RaftIndex};
use tidelog_raft::metadata::{Grace, Home};
use tidelog_raft::queues::{PartitionQueues, QueueNumber};
use tidelog_raft::tier::{Manifest, ManifestName, NewObject, ObjectName, Row, TierEntry, TierState};
use tidelog_raft::{ProduceError, ReplicatedLog as _, blocking};
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep_until, timeout};

use super::export::Export;
use super::monitor::RETRY;
use super::plan::{Plan, PlanInput};
use super::tail::due_local_start;
use super::uplink::{UPLOADS_MAX, Uplink};
use crate::clock::after;
use crate::cold::{Bucket, ColdError};
use crate::replicas::Node;
use crate::replicas::open_partition::OpenPartition;
use crate::restore::LeaseHolder;
use crate::restore::owners;
use crate::security::change::catch_up;

/// How long a step waits for the partition's quorum.
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(15);

/// A round adds at most this many objects, so that the manifest and the local start follow a long upload.
const OBJECTS_PER_ROUND: usize = 8;

/// An append time that is further ahead comes from a wrong clock, and must not keep its object from expiring.
const AHEAD_MAX: Duration = Duration::from_secs(60 * 60);

/// How many footers of objects are downloaded at the same time.
const FOOTERS_AT_ONCE: usize = 8;

/// How often a partition is swept even if nothing has failed, because an upload that timed out can still write its
/// object.
const SWEEP_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// How many of the newest manifests a sweep keeps.
const MANIFESTS_KEPT: usize = 2;

/// The state of tiered storage that a partition's leader keeps in memory during its epoch.
pub(super) struct Leader<'a> {
    node: &'a Node,
    lease: &'a LeaseHolder,
    uplink: &'a Uplink,
    open: Arc<OpenPartition>,
    epoch: LeaderEpoch,
    /// The sequence number of the last manifest that this leader has tried to write. It starts above those of this
    /// process's earlier leaders, because a replica can become the leader twice in one epoch.
    sequence: u64,
    /// The newest manifest in the store, whose state is committed; `None` until `compare` has read it.
    published: Option<Published>,
    /// The cluster's claim of the store's lease at the time of `compare`. After a new claim, the comparison is
    /// repeated, because another cluster may have written in between.
    compared_under: Option<u64>,
    /// When the next sweep is due.
    sweep_at: Instant,
    /// The widest protection that has kept objects from deletion since the last sweep began. Once less is protected, a
    /// sweep deletes those objects.
    protected: Protected,
    /// The beginning of the grace period whose manifest is known to be in the store.
    saved_grace_ms: Option<i64>,
    /// Whether this broker's metadata is known to be as new as that of the earlier leaders.
    has_caught_up: bool,
    /// When to repeat a round that has failed.
    retry_at: Option<Instant>,
}

/// Why a round has failed. The next one continues its work.
#[derive(Debug, thiserror::Error)]
pub(super) enum RoundError {
    #[error(transparent)]
    Store(#[from] ColdError),
    #[error(transparent)]
    Commit(#[from] ProduceError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the replicas did not answer within {} s", COMMIT_TIMEOUT.as_secs())]
    TimedOut,
    #[error("the metadata group does not answer, so it is unknown which objects may be deleted")]
    NoMetadata,
    #[error("the log has changed during the upload")]
    Outdated,
    #[error("the partition lists as many objects as it can; lower its retention")]
    TooManyRows,
    #[error("the compacted log is damaged at offset {offset}, so its copy is not replaced")]
    DamagedLog { offset: Offset },
    #[error(
        "offsets {from} to {to} (exclusive) are neither on this broker nor in a known object; to give up all records \
         before {to}, run tidelog topic delete-records"
    )]
    Gap { from: Offset, to: Offset },
    #[error(
        "{cause}, and cannot be uploaded again, so the brokers keep its records; put a copy back, or give up all \
         records before offset {end} with tidelog topic delete-records"
    )]
    LastCopy { cause: ColdError, end: Offset },
}

/// An object in memory. It counts against the uplink's limit until it is dropped.
struct Built<'a> {
    object: NewObject,
    _turn: SemaphorePermit<'a>,
}

/// The content of the newest manifest, as far as it decides when the next one is due.
#[derive(Debug)]
struct Published {
    state: TierState,
    queue_versions: Vec<(QueueNumber, u64)>,
    at: Instant,
}

impl Published {
    fn new(state: TierState, queues: &PartitionQueues) -> Self {
        Self { state, queue_versions: versions(queues), at: Instant::now() }
    }
}

/// The objects that a leader must not delete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Protected {
    #[default]
    Nothing,
    /// The objects that end at or before this offset, because a restored topic reads them.
    UpTo(Offset),
    /// All objects, because the topic is in a grace period.
    All,
}

impl Protected {
    fn covers(self, name: &ObjectName) -> bool {
        self >= Self::UpTo(name.end_offset)
    }
}

impl<'a> Leader<'a> {
    pub(super) fn new(
        node: &'a Node,
        lease: &'a LeaseHolder,
        uplink: &'a Uplink,
        open: Arc<OpenPartition>,
        epoch: LeaderEpoch,
    ) -> Self {
        // An earlier leader may have left objects behind. The random pause spreads the listings of a broker's start.
        let pause = node.config.tier_save_interval;
        let percent = u32::try_from(node.host.environment().random_u64() % 100).unwrap_or(0);

        // Forget the fault of an earlier epoch: the missing objects may have been put back since.
        *open.missing_objects.lock() = None;
        let sweep_at = Instant::now() + pause + pause * percent / 100;
        Self {
            node,
            lease,
            uplink,
            open,
            epoch,
            sequence: uplink.count_leader() << 32,
            published: None,
            compared_under: None,
            sweep_at,
            protected: Protected::Nothing,
            saved_grace_ms: None,
            has_caught_up: false,
            retry_at: None,
        }
    }

    pub(super) const fn replica(&self) -> &Arc<OpenPartition> {
        &self.open
    }

    pub(super) const fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Checks whether a round would make a request.
    pub(super) fn has_work(&self) -> bool {
        if let Some(retry_at) = self.retry_at {
            return retry_at <= Instant::now();
        }

        let state = self.state();
        let is_sweep_due = (state.is_used() || self.published.is_some()) && self.sweep_at <= Instant::now();
        // After the lease was claimed again, even a partition without uploads must write a manifest, to supersede that
        // of the state which was given up.
        let was_claimed = self.claim().is_some_and(|number| number > 1);
        self.plan().is_some()
            || self.has_stale_copy()
            || state.is_used() && self.is_manifest_due(&state)
            || (state.is_used() || was_claimed) && self.compared_under != self.claim()
            || is_sweep_due
            || self.protects_less()
            || !self.open.damaged_objects.lock().is_empty()
            || due_local_start(self.node, &self.open).is_some()
    }

    /// Runs one round, and schedules a retry if it fails.
    pub(super) async fn round(&mut self) -> Result<(), RoundError> {
        let outcome = self.steps().await;
        self.retry_at = outcome.is_err().then(|| Instant::now() + RETRY);
        if outcome.is_err() {
            self.sweep_soon();
        }
        if matches!(outcome, Err(RoundError::Store(ColdError::TakenOver { .. } | ColdError::LeaseLost))) {
            // The new owner may delete any object, so the tail stays on the brokers.
            *self.open.published_end.lock() = RaftIndex::default();
            self.published = None;
        }
        outcome
    }

    async fn steps(&mut self) -> Result<(), RoundError> {
        self.bucket().check().await?;
        self.check_own().await?;

        if self.published.is_none() || self.compared_under != self.claim() {
            self.published = None;
            self.compared_under = self.claim();
            self.compare().await?;
        }

        // Deletions go on while uploads fail, because the store may be full.
        let uploaded = self.upload().await;
        let listed = self.update_lists().await;
        let state = self.state();
        let published = if state.is_used() && self.is_manifest_due(&state) { self.publish().await } else { Ok(()) };

        // Free the brokers' disks before reporting a failure, so that they do not fill up while the store refuses
        // deletions.
        let released = self.release().await;
        published?;

        if self.sweep_at <= Instant::now() || self.protects_less() {
            self.sweep().await?;
        }
        uploaded.and(listed).and(released)
    }

    /// Checks whether a compacted topic is no longer tiered. Its copy would keep, and bring back, what is deleted
    /// later.
    fn has_stale_copy(&self) -> bool {
        let state = self.state();
        state.is_copy && !state.rows.is_empty() && !self.open.hosted.settings().is_tiered
    }

    fn plan(&self) -> Option<Plan> {
        let group = &self.open.group;
        let last_stable_offset = *group.last_stable_offset().borrow();
        let input = PlanInput {
            state: &self.state(),
            settings: &self.open.hosted.settings(),
            segments: &group.reader().segments(),
            committed_end: group.reader().committed_end(),
            last_stable_offset,
            now_ms: self.node.plane.now_ms(),
        };
        input.plan()
    }

    /// Replicates a change of the partition's list of objects.
    async fn commit(&self, entry: TierEntry) -> Result<(), RoundError> {
        let is_applied = in_time(self.open.group.change_tier(&entry, self.epoch)).await?;
        if is_applied { Ok(()) } else { Err(RoundError::Outdated) }
    }

    /// Deletes objects. Checks again that this cluster owns them, because the broker may have been paused since the
    /// start of the round.
    async fn delete(&self, keys: Vec<String>) -> Result<(), ColdError> {
        self.check_own().await?;
        self.bucket().delete_all(keys).await
    }

    async fn check_own(&self) -> Result<(), ColdError> {
        owners::check_own(self.node, self.lease, &self.owned_homes()).await
    }

    /// Returns the number since which this cluster has held the store's lease without a break.
    fn claim(&self) -> Option<u64> {
        self.node.metadata.state().borrow().lease().map(|lease| lease.claimed_at)
    }

    fn sweep_soon(&mut self) {
        self.sweep_at = self.sweep_at.min(Instant::now() + self.node.config.tier_save_interval);
    }

    fn state(&self) -> Arc<TierState> {
        self.open.group.tier_state()
    }

    fn bucket(&self) -> &'a Bucket {
        &self.node.plane.cold.bucket
    }

    fn partition(&self) -> PartitionId {
        self.open.group.identity().partition
    }

    fn home(&self) -> Home {
        Home { cluster_id: self.node.host.me().identity.cluster_id, topic_id: self.open.group.identity().topic_id }
    }

    /// Returns the folders in which this partition may delete. Objects in other folders belong to the topic that this
    /// one was restored from.
    fn owned_homes(&self) -> Vec<Home> {
        let tier = Arc::clone(self.node.metadata.state().borrow().tier());
        let inherited = tier.topic(self.home().topic_id).into_iter().flat_map(|topic| &topic.owned);
        inherited.copied().chain([self.home()]).collect()
    }
}

/// Uploads objects and lists, and commits their rows.
impl<'a> Leader<'a> {
    /// Uploads the entries that are due, and commits a row for each object.
    async fn upload(&self) -> Result<(), RoundError> {
        if self.has_stale_copy() {
            return self.commit(TierEntry::Replace { rows: Vec::new(), copied_ms: self.node.plane.now_ms() }).await;
        }
        let Some(plan) = self.plan() else { return Ok(()) };

        let local_start = self.open.hosted.local_start_offset();
        let state = self.state();
        if local_start > state.covered_end() {
            return Err(RoundError::Gap { from: state.covered_end(), to: local_start });
        }
        if state.rows.len() >= TierState::ROWS_MAX && !plan.replaces {
            return Err(RoundError::TooManyRows);
        }
        // The old copy may have the damaged records, and each attempt would upload everything before them again.
        if plan.replaces
            && let Some(damaged) =
                self.open.group.damaged_records().iter().find(|it| !it.is_final || !it.offsets.is_empty())
        {
            return Err(RoundError::DamagedLog { offset: damaged.offsets.start });
        }

        let copied_ms = self.node.plane.now_ms();
        let export = Export::new(&self.open.group, &plan, state.covered_end());
        // A compaction may have ended between the plan and the snapshot of the segments.
        if self.plan().is_none_or(|now| now.replaces != plan.replaces) {
            return Ok(());
        }

        let objects = stream::try_unfold(export, |export| self.build(export));
        let objects = objects.take(if plan.replaces { usize::MAX } else { OBJECTS_PER_ROUND });
        // A failed build keeps its place in the order, so that the objects before it are committed.
        let mut uploads =
            objects.map(move |built| async move { self.send(built?).await }).buffered(UPLOADS_MAX).boxed();
        if plan.replaces {
            return self.commit(TierEntry::Replace { rows: uploads.try_collect().await?, copied_ms }).await;
        }
        while let Some(row) = uploads.try_next().await? {
            self.commit(TierEntry::Add { row }).await?;
        }
        Ok(())
    }

    /// Moves old rows into lists, and brings them back when retention reaches them.
    async fn update_lists(&self) -> Result<(), RoundError> {
        while let Some(list) = self.state().foldable().and_then(NewObject::list) {
            self.commit(TierEntry::Fold { list: self.put(&list).await? }).await?;
        }
        if let Some(list) = self.state().rows.first().copied().filter(|first| first.is_list) {
            let rows = self.bucket().footer(&list, self.partition()).await?.rows;
            self.commit(TierEntry::Unfold { list, rows }).await?;
        }
        Ok(())
    }

    /// Reads the next object of an export into memory, once the uplink has room for it.
    async fn build(&self, mut export: Export) -> Result<Option<(Built<'a>, Export)>, RoundError> {
        let turn = self.uplink.turn().await.map_err(|_| ColdError::Stopped)?;
        let (object, export) = blocking(move || (export.next_object(), export)).await?;
        Ok(object?.map(|object| (Built { object, _turn: turn }, export)))
    }

    /// Uploads an object, once the rate allows it. Returns its row.
    async fn send(&self, built: Built<'a>) -> Result<Row, RoundError> {
        sleep_until(self.uplink.book(built.object.body.len())).await;
        let mut row = self.put(&built.object).await?;

        // An object must age although a wrong clock has put its append times in the future.
        let clock = self.node.clock();
        let latest_ms = clock.confirmed().map_or(i64::MAX, |_| after(clock.now_ms(), AHEAD_MAX));
        row.span.first_append_ms = row.span.first_append_ms.min(latest_ms);
        row.span.last_append_ms = row.span.last_append_ms.min(latest_ms);
        Ok(row)
    }

    async fn put(&self, object: &NewObject) -> Result<Row, ColdError> {
        let name = ObjectName {
            end_offset: object.span.end.offset,
            recovery: self.state().recovery,
            epoch: self.epoch,
            random: self.node.host.environment().random_u64(),
        };
        let row = object.row(self.home(), name);
        self.bucket().put(&row.key(self.partition()), object.body.clone()).await?;
        Ok(row)
    }
}

/// Keeps the manifest current, and deletes the objects that it no longer names.
impl Leader<'_> {
    fn is_manifest_due(&self, state: &TierState) -> bool {
        let Some(published) = &self.published else { return true };
        let have_queues_changed = || self.open.group.look_at_queues(versions) != published.queue_versions;
        published.state.version != state.version
            || published.state.log_start != state.log_start
            || published.at.elapsed() >= self.node.config.tier_save_interval && have_queues_changed()
    }

    /// Compares the state with the newest manifest. That is ahead only if the replicas have lost committed entries: in
    /// a forced recovery, or because they run on old copies of their directories.
    async fn compare(&mut self) -> Result<(), RoundError> {
        let name = self.bucket().manifests(self.home(), self.partition()).await?.pop();
        let Some(name) = name else {
            self.published = Some(Published::new(TierState::default(), &PartitionQueues::default()));
            return Ok(());
        };

        let manifest = match self.bucket().manifest(self.home(), self.partition(), name).await {
            Err(error) if error.is_damage() => None,
            manifest => Some(manifest?),
        };

        // Confirm the leadership, so that a deposed leader does not mistake its successor's manifest for a loss of
        // entries.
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

    /// Repeats the deletions and the uploads of the state `lost`, for records that this replica no longer has on its
    /// disk. That state is from a manifest whose entries the replicas have lost.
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

    /// Writes a new manifest, and then deletes the objects that it no longer names. In the other order, a crash could
    /// leave a manifest that names missing objects.
    async fn publish(&mut self) -> Result<(), RoundError> {
        let manifest = self.open.group.manifest(self.epoch, self.node.plane.now_ms()).await?;
        let before = self.published.as_ref().map(|published| published.state.clone());
        let dropped = before.as_ref().map_or_default(|before| self.dropped(before, &manifest.state));
        let has_removed = before.as_ref().is_some_and(|before| before.log_start < manifest.state.log_start);
        let protected = if has_removed || !dropped.is_empty() { self.protect().await? } else { Protected::Nothing };
        if let Some(before) = before.filter(|_| has_removed) {
            self.save_for_grace(before, &manifest).await?;
        }

        self.sequence += 1;
        let name = self.manifest_name();
        self.bucket().put_manifest(self.home(), self.partition(), name, &manifest).await?;
        // The brokers may delete their segments once this manifest is noted. So check the lease first: a cluster that
        // takes it after this check will read the manifest.
        self.check_own().await?;
        self.note_published(manifest);

        let unused = dropped.iter().filter(|row| !protected.covers(&row.name));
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
    fn manifest_name(&self) -> ManifestName {
        ManifestName { recovery: self.state().recovery, epoch: self.epoch, sequence: self.sequence }
    }

    /// Returns the objects that `before` names and `now` no longer needs. The content of a list is unknown here, so if
    /// one may be involved, this schedules a sweep instead.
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

        // An object that was uploaded and expired between two manifests is in neither, so only a sweep finds it.
        let has_overtaken = now.uploaded != before.uploaded && now.log_start >= before.uploaded.offset;
        if has_overtaken || before.unfolded != now.unfolded {
            self.sweep_soon();
        }
        dropped
    }
}

/// Protects the objects that the partition no longer names, but that a restore may need or a restored topic reads.
impl Leader<'_> {
    /// Returns the objects that must not be deleted now, and remembers that for the next sweep.
    async fn protect(&mut self) -> Result<Protected, RoundError> {
        // The previous leader may have applied a shorter retention, whose grace period this broker's metadata still
        // lacks.
        if !self.has_caught_up {
            let caught_up = timeout(COMMIT_TIMEOUT, catch_up(self.node)).await;
            caught_up.ok().and_then(Result::ok).ok_or(RoundError::NoMetadata)?;
            self.has_caught_up = true;
        }

        let protected = self.protected_now();
        self.protected = self.protected.max(protected);
        Ok(protected)
    }

    /// Checks whether the protection of objects that this leader has kept has ended, so that they are due for deletion.
    fn protects_less(&self) -> bool {
        self.protected != Protected::Nothing && self.protected_now() < self.protected
    }

    /// Saves the `published` state for a restore, unless an earlier one of this grace period is saved. `next` is the
    /// manifest that replaces it.
    async fn save_for_grace(&mut self, published: TierState, next: &Manifest) -> Result<(), RoundError> {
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
    async fn grace_manifest_keys(&self) -> Result<Vec<String>, RoundError> {
        let folder = self.home().grace_manifests(self.partition());
        let listed = self.bucket().list(&folder).await?.objects;
        Ok(listed.iter().map(|object| format!("{folder}/{}", object.name)).collect())
    }

    fn protected_now(&self) -> Protected {
        // A topic is restored within a grace period. So metadata in which the period has ended already has every
        // restored topic.
        if self.grace().is_some() {
            return Protected::All;
        }
        let metadata = self.node.metadata.state().borrow().clone();
        let homes = self.owned_homes();
        let origins = metadata.tier().borrowers(&homes).filter_map(|id| metadata.tier().topic(id)?.origin.as_ref());
        let ends = origins.filter_map(|origin| origin.ends.get(self.partition().get() as usize));
        ends.max().map_or(Protected::Nothing, |end| Protected::UpTo(*end))
    }

    fn grace(&self) -> Option<Grace> {
        self.node.metadata.state().borrow().tier().topic(self.home().topic_id)?.grace()
    }
}

/// Deletes the uploaded part of the tail. The brokers have the only other copy of its records, so the leader first
/// looks for their objects, and uploads a missing one again.
impl Leader<'_> {
    /// Raises the local start offset, which deletes the segments before it. If one of their objects must be uploaded
    /// again, does that instead; the next round then publishes it, and tries again.
    async fn release(&self) -> Result<(), RoundError> {
        self.replace_damaged().await?;

        let is_published = self.published.as_ref().is_some_and(|it| it.state.version == self.state().version);
        let Some(offset) = due_local_start(self.node, &self.open).filter(|_| is_published) else { return Ok(()) };
        let lost = self.lost_objects(self.open.hosted.local_start_offset()..offset).await?;
        if lost.is_empty() {
            return self.commit(TierEntry::LocalStart { offset }).await;
        }

        let mut outcome = Ok(());
        for (row, cause) in lost {
            if !self.upload_again(&row).await? {
                outcome = outcome.and(Err(RoundError::LastCopy { cause, end: row.span.end.offset }));
            }
        }
        outcome
    }

    /// Replaces the objects in which a verification has found damage. It keeps the tail until that has succeeded.
    async fn replace_damaged(&self) -> Result<(), RoundError> {
        let mut outcome = Ok(());
        let damaged = self.open.damaged_objects.lock().clone();
        for row in damaged {
            let is_open =
                self.state().rows.contains(&row) && self.open.hosted.local_start_offset() <= row.span.start.offset;
            if is_open && !self.upload_again(&row).await? {
                let cause = ColdError::Damaged { key: row.key(self.partition()) };
                outcome = outcome.and(Err(RoundError::LastCopy { cause, end: row.span.end.offset }));
            } else {
                self.open.damaged_objects.lock().retain(|known| *known != row);
            }
        }
        outcome
    }

    /// Returns the objects that overlap `offsets`, and whose footers are missing or damaged.
    async fn lost_objects(&self, offsets: Range<Offset>) -> Result<Vec<(Row, ColdError)>, ColdError> {
        let is_needed = |row: &Row| {
            row.span.bytes > 0 && row.span.start.offset < offsets.end && offsets.start < row.span.end.offset
        };
        let listed: Vec<Row> = self.state().rows.iter().copied().filter(is_needed).collect();
        let mut rows = self.bucket().objects(&listed, self.partition()).await?;
        rows.retain(is_needed);

        let checks = stream::iter(rows).map(|row| async move {
            match self.bucket().footer(&row, self.partition()).await {
                Err(cause) if cause.is_damage() => Ok(Some((row, cause))),
                footer => footer.map(|_| None),
            }
        });
        let found: Vec<_> = checks.buffered(FOOTERS_AT_ONCE).boxed().try_collect().await?;
        Ok(found.into_iter().flatten().collect())
    }

    /// Replaces an object by a new one with the same entries. Returns `false` if the log lacks some of them, or if the
    /// row is in a list.
    async fn upload_again(&self, lost: &Row) -> Result<bool, RoundError> {
        let span = lost.span;
        if !self.state().rows.contains(lost) {
            return Ok(false);
        }

        let plan = Plan { entries: span.start.index..span.end.index, bytes: span.bytes, replaces: false };
        let Some((built, _)) = self.build(Export::new(&self.open.group, &plan, span.start.offset)).await? else {
            return Ok(false);
        };
        let found = built.object.span;
        if (found.start, found.end, found.bytes) != (span.start, span.end, span.bytes) {
            return Ok(false);
        }

        // The first upload may have lowered the times of the span.
        let row = Row { span, ..self.send(built).await? };
        self.commit(TierEntry::Fold { list: row }).await?;
        tracing::warn!(partition = %self.open.group.identity(), lost = %lost.name, "object uploaded again");
        Ok(true)
    }
}

/// Deletes what failed uploads and earlier leaders have left in the store, and looks for the objects that it must have.
impl Leader<'_> {
    async fn sweep(&mut self) -> Result<(), RoundError> {
        self.sweep_at = Instant::now() + SWEEP_INTERVAL;
        let earlier = std::mem::take(&mut self.protected);
        let protected = self.protect().await?;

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
                keys.extend(self.garbage(home, published, &named, protected, &names, listed.len()).await?);
            }
        }
        if protected != Protected::All && (earlier == Protected::All || !keys.is_empty()) {
            keys.extend(self.grace_manifest_keys().await?);
        }
        if self.note_missing(&missing) {
            self.sweep_at = Instant::now() + self.node.config.tier_save_interval;
        }

        if keys.is_empty() {
            return Ok(());
        }

        // Commit an entry that changes nothing. After it, no proposal of this leader or an earlier one can still be
        // applied, and name an object that is about to be deleted.
        self.commit(TierEntry::LocalStart { offset: Offset::ZERO }).await?;
        if self.state().version != published.version {
            return Err(RoundError::Outdated);
        }
        tracing::info!(partition = %self.open.group.identity(), count = keys.len(), "deleting unused objects");
        Ok(self.delete(keys).await?)
    }

    /// Schedules a new upload of each missing object whose records the brokers still have, and reports the others as a
    /// fault. Returns whether the partition needs any of the missing objects.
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
        protected: Protected,
        listed: &BTreeSet<ObjectName>,
        object_count: usize,
    ) -> Result<Vec<String>, RoundError> {
        let is_own = home == self.home();
        let is_garbage = |name: &ObjectName| {
            if protected.covers(name) {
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

async fn in_time<T>(call: impl Future<Output = Result<T, ProduceError>>) -> Result<T, RoundError> {
    Ok(timeout(COMMIT_TIMEOUT, call).await.map_err(|_| RoundError::TimedOut)??)
}

fn versions(queues: &PartitionQueues) -> Vec<(QueueNumber, u64)> {
    queues.iter().map(|(number, queue)| (number, queue.summary.version)).collect()
}
