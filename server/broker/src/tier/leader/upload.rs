//! Uploads objects and lists, and commits their rows.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use tidelog_raft::tier::{NewObject, ObjectName, Row, TierEntry, TierState};
use tidelog_raft::{ReplicatedLog as _, blocking};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until};

use super::{Leader, RoundError};
use crate::clock::after;
use crate::cold::ColdError;
use crate::tier::export::Export;

/// How many objects a broker has in memory for their upload.
const UPLOADS_MAX: usize = 4;

/// A round adds at most this many objects, so that the manifest and the local start follow a long upload.
const OBJECTS_PER_ROUND: usize = 8;

/// An append time that is further ahead comes from a wrong clock, and must not keep its object from expiring.
const AHEAD_MAX: Duration = Duration::from_secs(60 * 60);

/// The memory and the rate that the uploads of a broker share.
#[derive(Debug)]
pub(in crate::tier) struct Uplink {
    turns: Semaphore,
    rate_bytes: Option<u64>,
    /// When the rate allows the next upload.
    free_at: Mutex<Instant>,
    leader_count: AtomicU64,
}

impl Uplink {
    pub(in crate::tier) fn new(rate_bytes: Option<u64>) -> Self {
        Self {
            turns: Semaphore::new(UPLOADS_MAX),
            rate_bytes,
            free_at: Mutex::new(Instant::now()),
            leader_count: AtomicU64::new(0),
        }
    }

    /// Returns how many leaders have used the uplink before.
    pub(super) fn count_leader(&self) -> u64 {
        self.leader_count.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns when an upload of this size may start.
    fn book(&self, bytes: usize) -> Instant {
        let mut free_at = self.free_at.lock();
        let start = Instant::now().max(*free_at);
        *free_at = start + Duration::from_micros(self.rate_bytes.map_or(0, |rate| bytes as u64 * 1_000_000 / rate));
        start
    }
}

/// An object in memory, with its turn.
pub(super) struct Built<'a> {
    pub(super) object: NewObject,
    _turn: SemaphorePermit<'a>,
}

impl<'a> Leader<'a> {
    pub(super) async fn upload(&self) -> Result<(), RoundError> {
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
        // A compaction may have ended between the plan and the view.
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
    pub(super) async fn update_lists(&self) -> Result<(), RoundError> {
        while let Some(list) = self.state().foldable().and_then(NewObject::list) {
            self.commit(TierEntry::Fold { list: self.put(&list).await? }).await?;
        }
        if let Some(list) = self.state().rows.first().copied().filter(|first| first.is_list) {
            let rows = self.bucket().footer(&list, self.partition()).await?.rows;
            self.commit(TierEntry::Unfold { list, rows }).await?;
        }
        Ok(())
    }

    pub(super) async fn build(&self, mut export: Export) -> Result<Option<(Built<'a>, Export)>, RoundError> {
        let turn = self.uplink.turns.acquire().await.map_err(|_| ColdError::Stopped)?;
        let (object, export) = blocking(move || (export.next_object(), export)).await?;
        Ok(object?.map(|object| (Built { object, _turn: turn }, export)))
    }

    pub(super) async fn send(&self, built: Built<'a>) -> Result<Row, RoundError> {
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
