//! Frees what a partition no longer needs: old segments, overwritten records, and the state of idempotent producers.
//!
//! Each step first checks in memory whether it has anything to do, because it runs regularly for every replica.

use std::io;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tidelog_log::{CompactionError, CompactionPlan, LogConfig, LogWriter};
use tidelog_proto::batch::DecodeLimits;
use tidelog_proto::ids::Offset;

use super::{Group, Hold};
use crate::consensus::apply_result::Outcome;
use crate::consensus::entry::Proposal;
use crate::consensus::storage_requests::ask_writer;
use crate::producers::Trim;
use crate::replica::Release;
use crate::replicated_log::{ProduceError, ReplicatedLog as _};
use crate::tasks::blocking;

/// What a replica has removed as the leader. Records below a new log start count by their offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Removed {
    /// Records older than `retention_ms`.
    pub by_age: u64,
    /// Records beyond `retention_bytes`.
    pub by_size: u64,
    /// Records that a client has deleted.
    pub on_request: u64,
    /// Records that the source of a mirror has deleted.
    pub by_source: u64,
    /// Records that compaction has dropped.
    pub by_compaction: u64,
    /// States of idempotent producers.
    pub producers: u64,
}

impl Group {
    /// Returns what this replica has removed since the previous call.
    #[must_use]
    pub fn take_removed(&self) -> Removed {
        std::mem::take(&mut self.removed.lock())
    }

    /// Runs [`Group::apply_retention`], then [`Group::compact`].
    ///
    /// # Errors
    /// The group or the log has stopped, or a file operation failed.
    pub fn clean_up<'a>(
        &'a self,
        config: &'a LogConfig,
        now_ms: i64,
        limits: DecodeLimits,
        hold: Hold,
    ) -> BoxFuture<'a, Result<(), CleanUpError>> {
        async move {
            self.apply_retention(config, now_ms, hold).await?;
            self.compact(config, now_ms, limits).await
        }
        .boxed()
    }

    /// Deletes the segments that this replica no longer needs, or releases them for compaction. A leader first raises
    /// the log start offset as `config` demands, and seals the active segment if its records are due for deletion or
    /// compaction. May run during a compaction.
    ///
    /// # Errors
    /// The group or the log has stopped, or a file operation failed.
    pub fn apply_retention<'a>(
        &'a self,
        config: &'a LogConfig,
        now_ms: i64,
        hold: Hold,
    ) -> BoxFuture<'a, Result<(), CleanUpError>> {
        async move {
            if self.coordinator.is_some() {
                // A coordinator's log has no retention. Instead, entries are deleted once a snapshot covers them.
                return self.release(Release::Applied, Hold::default()).await;
            }
            if self.replica.accepting().is_ok() && self.whole_log().may_need_retention(config, now_ms) {
                self.retain(config, now_ms, hold).await?;
            }
            self.release(if config.cleanup_policy.compacts() { Release::Applied } else { Release::BelowLogStart }, hold)
                .await
        }
        .boxed()
    }

    /// Runs one round of compaction, if `config` asks for compaction and a round is due. That can take hours.
    ///
    /// # Errors
    /// The log has stopped or is damaged, or a file operation failed.
    pub fn compact(
        &self,
        config: &LogConfig,
        now_ms: i64,
        limits: DecodeLimits,
    ) -> BoxFuture<'_, Result<(), CleanUpError>> {
        self.compact_below(None, config, now_ms, limits)
    }

    /// Like [`Group::compact`], but the round ends before the segment that has the offset `kept_from`.
    ///
    /// # Errors
    /// The log has stopped or is damaged, or a file operation failed.
    pub fn compact_below(
        &self,
        kept_from: Option<Offset>,
        config: &LogConfig,
        now_ms: i64,
        limits: DecodeLimits,
    ) -> BoxFuture<'_, Result<(), CleanUpError>> {
        self.compact_leaving(0, kept_from, config, now_ms, limits)
    }

    /// Like [`Group::compact_below`], but the round fails before the disk has less than `free_bytes_min` of free space.
    /// A round needs room for one segment.
    ///
    /// # Errors
    /// The log has stopped or is damaged, or a file operation failed.
    pub fn compact_leaving(
        &self,
        free_bytes_min: u64,
        kept_from: Option<Offset>,
        config: &LogConfig,
        now_ms: i64,
        limits: DecodeLimits,
    ) -> BoxFuture<'_, Result<(), CleanUpError>> {
        let reader = &self.replica.log.reader;
        let compacts = self.coordinator.is_none() && config.cleanup_policy.compacts();
        let LogConfig { delete_retention_ms, min_compaction_lag_ms, min_cleanable_dirty_ratio, .. } = *config;
        async move {
            if !compacts || !reader.may_need_compaction() {
                return Ok(());
            }
            let start = reader.log_start_offset();
            let stable = *self.partition.last_stable_offset.borrow();
            let end = kept_from.map_or(stable, |offset| offset.min(stable));
            let plan = move |writer: &mut LogWriter| {
                let own = writer.config().clone();
                let config = LogConfig { delete_retention_ms, min_compaction_lag_ms, min_cleanable_dirty_ratio, ..own };
                writer.plan_compaction_by(config, end, now_ms, limits)
            };
            let Some(plan) = ask_writer(&self.replica.log.handle, plan).await.map_err(CleanUpError::Io)? else {
                return Ok(());
            };
            let aborted = self.partition.ledger().aborted.clone();
            let plan = plan.without(move |header| aborted.has_batch(header)).leaving_free(free_bytes_min);
            let outcome = self.run_compaction(plan).await;
            match &outcome {
                // Retention has deleted a segment of the plan meanwhile. The next round plans without it.
                Err(CleanUpError::Compaction(CompactionError::Io { error, .. }))
                    if error.kind() == io::ErrorKind::NotFound && reader.log_start_offset() > start =>
                {
                    return Ok(());
                }
                Err(CleanUpError::Compaction(CompactionError::Damaged(damage))) => reader.report_damage(damage),
                _ => {}
            }
            outcome
        }
        .boxed()
    }

    /// Installs each rewritten segment before it writes the next.
    async fn run_compaction(&self, plan: CompactionPlan) -> Result<(), CleanUpError> {
        let started = blocking(move || plan.start()).await.map_err(CleanUpError::Io)?;
        let mut round = started.map_err(CleanUpError::Compaction)?;
        loop {
            let part;
            (part, round) = blocking(move || (round.next_part(), round)).await.map_err(CleanUpError::Io)?;
            let Some(part) = part.map_err(CleanUpError::Compaction)? else { return Ok(()) };
            let stats = part.stats();
            let install = move |writer: &mut LogWriter| {
                let is_installed = writer.install_compaction_part(part).map_err(io::Error::other)?;
                Ok(is_installed.then(|| writer.compacted_to()))
            };
            let installed = ask_writer(&self.replica.log.handle, install).await.flatten();
            let Some(compacted_to) = installed.map_err(CleanUpError::Io)? else { return Ok(()) };
            self.partition.drop_ranges(|ranges| ranges.drop_compacted(compacted_to));
            if self.replica.serving().is_ok() {
                self.removed.lock().by_compaction += stats.superseded_records + stats.expired_tombstones;
            }
        }
    }

    /// Returns the number of idempotent producers whose state this replica holds.
    #[must_use]
    pub fn producer_count(&self) -> usize {
        self.partition.sequencer().committed().count()
    }

    /// Makes every replica drop the state of expired producers, and then that of the least recently active ones until
    /// at most `kept` remain. Does nothing unless this replica leads and there is something to drop. Returns by how
    /// many producers the partition exceeded `kept`.
    ///
    /// Brokers before cluster version 3 ignore the entry, so the caller must check that version.
    ///
    /// # Errors
    /// The entry was not committed.
    pub fn trim_producers(&self, kept: usize, now_ms: i64) -> BoxFuture<'_, Result<usize, ProduceError>> {
        async move {
            let (excess, has_expired) = {
                let sequencer = self.partition.sequencer();
                (sequencer.committed().count().saturating_sub(kept), sequencer.committed().has_long_expired(now_ms))
            };
            if (excess == 0 && !has_expired) || self.replica.accepting().is_err() {
                return Ok(0);
            }
            let producers_kept = u32::try_from(kept).unwrap_or(u32::MAX);
            let before = self.producer_count();
            self.replica.propose(Proposal::Trim(Trim { producers_kept })).await?;
            let dropped = before.saturating_sub(self.producer_count());
            self.removed.lock().producers += dropped as u64;
            Ok(excess)
        }
        .boxed()
    }

    /// Deletes the segments that `release` selects, and the snapshots that earlier calls have made obsolete.
    pub(super) async fn release(&self, release: Release, hold: Hold) -> Result<(), CleanUpError> {
        let reader = &self.replica.log.reader;
        let mut released_to = self.released_to.lock().await;
        let raft_start = reader.raft_start().get();
        let is_selected = |end: Offset| release == Release::Applied || end <= reader.log_start_offset();
        if reader.end_of_first_raft_segment().is_some_and(is_selected) || *released_to < raft_start {
            self.replica.release_segments(release, self.held_index(hold.index)).await.map_err(CleanUpError::Io)?;
            *released_to = raft_start;
        }
        Ok(())
    }

    /// Raises the log start offset as retention demands, and seals the active segment if its records are due for
    /// deletion or compaction.
    async fn retain(&self, config: &LogConfig, now_ms: i64, hold: Hold) -> Result<(), CleanUpError> {
        let log = self.whole_log();
        let limits = [LogConfig { retention_bytes: None, ..config.clone() }, config.clone()];
        let look = move || (limits.map(|limit| log.retention_start(&limit, now_ms)), log.local.active_segment(now_ms));
        let ([by_age, by_size], active) = blocking(look).await.map_err(CleanUpError::Io)?;
        let stable = *self.partition.last_stable_offset.borrow();
        let allowed = |start: Option<Offset>| {
            let start = start?.min(stable).min(hold.offset.unwrap_or(stable));
            (start > self.log_start_offset()).then_some(start)
        };
        if let Some(start) = allowed(by_age) {
            self.move_start(start, |removed| &mut removed.by_age).await.map_err(CleanUpError::Retention)?;
        }
        if let Some(start) = allowed(by_size).filter(|_| by_size > by_age) {
            self.move_start(start, |removed| &mut removed.by_size).await.map_err(CleanUpError::Retention)?;
        }
        if active.is_due(self.replica.log.reader.log_start_offset(), config, now_ms) {
            self.seal().await.map_err(CleanUpError::Retention)?;
        }
        Ok(())
    }

    /// Raises the log start offset, and counts the removed records under `reason`.
    pub(super) async fn move_start(
        &self,
        offset: Offset,
        reason: fn(&mut Removed) -> &mut u64,
    ) -> Result<Offset, ProduceError> {
        let before = self.log_start_offset();
        let Outcome::LogStart(start) = self.replica.propose(Proposal::LogStart(offset)).await?.outcome else {
            return Err(ProduceError::Stopped);
        };
        *reason(&mut self.removed.lock()) += start.min(offset).get().saturating_sub(before.get());
        Ok(start)
    }

    /// Seals the active segment on every replica. Waits until this replica has persisted the snapshot that covers the
    /// segment, because the segment cannot be deleted earlier.
    pub(super) async fn seal(&self) -> Result<(), ProduceError> {
        self.replica.propose(Proposal::Seal).await?;
        let written = self.replica.raft.with_state_machine(|state| state.wait_until_written().boxed()).await;
        written.map_err(|_| ProduceError::Stopped)
    }
}

/// Retention or compaction failed. Steps that were completed stay in effect.
#[derive(Debug, thiserror::Error)]
pub enum CleanUpError {
    /// The log start offset could not be raised.
    #[error("cannot raise the log start offset: {0}")]
    Retention(ProduceError),
    /// Segments could not be compacted.
    #[error("cannot compact segments: {0}")]
    Compaction(CompactionError),
    /// A file operation failed, or the group has stopped.
    #[error("{0}")]
    Io(io::Error),
}
