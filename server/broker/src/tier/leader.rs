//! The work of a partition's leader within one epoch. A round has these steps, and rounds never overlap:
//!
//! 1. Compare the state with the newest manifest, once.
//! 2. Upload objects, read them back, and commit their rows.
//! 3. Publish the manifest.
//! 4. Delete what that manifest no longer names, unless it is spared for a restore.
//! 5. Delete the segments that it names from the brokers, as they are due.
//!
//! A deposed leader does no harm. Its entries are rejected, its manifests sort before those of its successor, and it
//! deletes only what no later state can name.

mod publish;
mod release;
mod spare;
mod sweep;
mod upload;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tidelog_log::ReadError;
use tidelog_proto::ids::{LeaderEpoch, Offset, PartitionId, RaftIndex};
use tidelog_raft::metadata::Home;
use tidelog_raft::tier::{TierEntry, TierState};
use tidelog_raft::{ProduceError, ReplicatedLog as _};
use tokio::time::{Instant, timeout};

use self::publish::Published;
use self::spare::Spared;
pub(super) use self::upload::Uplink;
use super::monitor::RETRY;
use super::plan::{Plan, Situation};
use super::tail::due_local_start;
use crate::cold::{Bucket, ColdError};
use crate::replicas::Node;
use crate::replicas::open_partition::OpenPartition;
use crate::restore::LeaseHolder;
use crate::restore::owners;

/// How long a step waits for the partition's quorum.
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(15);

/// One leader of a partition.
pub(super) struct Leader<'a> {
    node: &'a Node,
    lease: &'a LeaseHolder,
    uplink: &'a Uplink,
    pub(super) open: Arc<OpenPartition>,
    pub(super) epoch: LeaderEpoch,
    /// The sequence of the last manifest that it has tried to write. It starts above those of this process's earlier
    /// leaders, because a replica can serve twice in one epoch.
    sequence: u64,
    /// The newest manifest, which has a committed state; `None` before the comparison.
    published: Option<Published>,
    /// The claim of the lease under which the comparison was made. Another cluster may have written before a later one.
    compared_under: Option<u64>,
    sweep_at: Instant,
    /// The most that a deletion has left out since the last sweep began.
    spared: Spared,
    /// The beginning of the grace period whose manifest is known to be in the store.
    saved_grace_ms: Option<i64>,
    /// Whether this broker's metadata has all that earlier leaders have acted on.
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
        // Another leader may have seen the objects come back.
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
            spared: Spared::Nothing,
            saved_grace_ms: None,
            has_caught_up: false,
            retry_at: None,
        }
    }

    /// Checks whether a round would make a request.
    pub(super) fn has_work(&self) -> bool {
        if let Some(retry_at) = self.retry_at {
            return retry_at <= Instant::now();
        }
        let state = self.state();
        let is_sweep_due = (state.is_used() || self.published.is_some()) && self.sweep_at <= Instant::now();
        // Even a partition without uploads must then supersede the manifest of the state that was given up.
        let was_claimed = self.claim().is_some_and(|number| number > 1);
        self.plan().is_some()
            || self.has_stale_copy()
            || state.is_used() && self.is_manifest_due(&state)
            || (state.is_used() || was_claimed) && self.compared_under != self.claim()
            || is_sweep_due
            || self.spares_less()
            || !self.open.damaged_objects.lock().is_empty()
            || due_local_start(self.node, &self.open).is_some()
    }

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
        // The tail must not grow because the store refuses deletions.
        let released = self.release().await;
        published?;
        if self.sweep_at <= Instant::now() || self.spares_less() {
            self.sweep().await?;
        }
        uploaded.and(listed).and(released)
    }

    /// Checks whether a compacted topic is no longer tiered. Its copy would keep, and bring back, what is deleted later.
    fn has_stale_copy(&self) -> bool {
        let state = self.state();
        state.is_copy && !state.rows.is_empty() && !self.open.hosted.settings().is_tiered
    }

    fn plan(&self) -> Option<Plan> {
        let group = &self.open.group;
        let last_stable_offset = *group.last_stable_offset().borrow();
        let situation = Situation {
            state: &self.state(),
            settings: &self.open.hosted.settings(),
            segments: &group.reader().segments(),
            committed_end: group.reader().committed_end(),
            last_stable_offset,
            now_ms: self.node.plane.now_ms(),
        };
        situation.plan()
    }

    async fn commit(&self, entry: TierEntry) -> Result<(), RoundError> {
        let is_applied = in_time(self.open.group.change_tier(&entry, self.epoch)).await?;
        if is_applied { Ok(()) } else { Err(RoundError::Outdated) }
    }

    /// The broker may have been paused since the start of the round, so it checks again that the objects are its own.
    async fn delete(&self, keys: Vec<String>) -> Result<(), ColdError> {
        self.check_own().await?;
        self.bucket().delete_all(keys).await
    }

    async fn check_own(&self) -> Result<(), ColdError> {
        owners::check_own(self.node, self.lease, &self.owned_homes()).await
    }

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

    /// Returns the folders in which this partition may delete. Objects in any other are borrowed.
    fn owned_homes(&self) -> Vec<Home> {
        let tier = Arc::clone(self.node.metadata.state().borrow().tier());
        let inherited = tier.topic(self.home().topic_id).into_iter().flat_map(|topic| &topic.owned);
        inherited.copied().chain([self.home()]).collect()
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T, ProduceError>>) -> Result<T, RoundError> {
    Ok(timeout(COMMIT_TIMEOUT, call).await.map_err(|_| RoundError::TimedOut)??)
}
