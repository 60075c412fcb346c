//! Administrative changes to the delivery state of records: seek, replay, settle and cancel. The caller need not hold
//! the records' locks.

use tidelog_proto::api::v1::{self, queues_client};
use tidelog_proto::queue::RECORDS_PER_CALL_MAX;

use super::list::{QueueRecord, RecordPages, RecordSelection};
use super::pace::{Pace, RateLimiter};
use crate::queue::definition::Queue;
use crate::queue::error::QueueError;
use crate::queue::status::RecordState;
use crate::{ConsumedRecord, Position};

/// An administrative change to the delivery state of records. The caller need not hold the records' locks.
///
/// For a record that the queue has dropped as a duplicate, every action but `Reset` changes the first record with the
/// same message ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum RecordAction {
    /// Makes the records deliverable at once, ignoring their delay and expiry, and resets their failed attempts to 0.
    /// Skips a record if a consumer holds it, if it waits for an earlier record with the same key, or if the queue has
    /// not read it yet.
    Reset,
    /// Like `Reset`, but affects only records in the states `Dead` and `Forgotten`. The action is therefore safe to
    /// repeat.
    Redrive,
    /// Marks unsettled records as done, and revokes their locks. Applied to a dead-lettered record, it unblocks the
    /// later records with the same key.
    Settle,
    /// Settles unsettled records as cancelled, and interrupts their jobs.
    Cancel,
    /// Moves unsettled records to the dead-letter topic, and revokes their locks.
    DeadLetter,
}

/// The result of [`Queue::change_records`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct ChangedRecords {
    /// The offsets of the records that the action changed.
    pub changed: Vec<u64>,
    /// The offsets that cannot be reset because retention or compaction has removed their records.
    pub missing: Vec<u64>,
}

/// The result of an operation on selected records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct ChangeSummary {
    /// The number of selected records.
    pub selected: u64,
    /// The number of changed records; 0 in a dry run.
    pub changed: u64,
    /// The number of dead letters that a redrive copied back to the topic because their original records no longer
    /// exist. Consumer groups see these copies too. A dry run may count too few, as it does not detect originals that
    /// compaction has removed.
    pub copied: u64,
}

impl Queue {
    /// Changes records of a partition. Returns once a majority of the replicas has synced the changes.
    ///
    /// # Errors
    /// If an offset is beyond the end of the log, or a call fails. Some records may already have been changed.
    pub async fn change_records(
        &self,
        partition: u32,
        offsets: &[u64],
        action: RecordAction,
    ) -> Result<ChangedRecords, QueueError> {
        let action = i32::from(match action {
            RecordAction::Reset => v1::RecordAction::Reset,
            RecordAction::Redrive => v1::RecordAction::Redrive,
            RecordAction::Settle => v1::RecordAction::Settle,
            RecordAction::Cancel => v1::RecordAction::Cancel,
            RecordAction::DeadLetter => v1::RecordAction::DeadLetter,
        });
        let leader = self.leader(partition).await?;
        let mut all = ChangedRecords::default();
        for offsets in offsets.chunks(RECORDS_PER_CALL_MAX) {
            let queue = self.name().to_owned();
            let offsets = offsets.to_vec();
            let request = v1::ChangeRecordsRequest { queue, partition, offsets, action, follow_duplicates: true };
            let answer = self.cluster.call(leader, queues_client::CHANGE_RECORDS, request).await?;
            all.changed.extend(answer.changed);
            all.missing.extend(answer.missing);
        }
        Ok(all)
    }

    /// Changes the selected records, except those that are appended after the operation has started.
    ///
    /// # Errors
    /// If the selection or the rate is invalid, or a call fails. Some records may already have been changed.
    pub async fn change_selected(
        &self,
        selection: RecordSelection,
        action: RecordAction,
        pace: Pace,
    ) -> Result<ChangeSummary, QueueError> {
        let mut steps = Steps::new(self, selection, pace)?;
        let mut summary = ChangeSummary::default();
        while let Some((partition, records)) = steps.next().await? {
            summary.selected += records.len() as u64;
            if !pace.dry_run {
                let offsets: Vec<u64> = records.iter().map(|record| record.offset.get()).collect();
                summary.changed += self.change_records(partition, &offsets, action).await?.changed.len() as u64;
            }
        }
        Ok(summary)
    }

    /// Delivers the selected records again, in this queue only. If `selection.states` is empty, selects the records that
    /// were meant to run: `Done`, `Dead` and `Forgotten`, but no duplicates, and none that were cancelled or dropped.
    ///
    /// # Errors
    /// See [`Queue::change_selected`].
    pub async fn replay(&self, mut selection: RecordSelection, pace: Pace) -> Result<ChangeSummary, QueueError> {
        if selection.states.is_empty() {
            selection.states = vec![RecordState::Done, RecordState::Dead, RecordState::Forgotten];
        }
        self.change_selected(selection, RecordAction::Reset, pace).await
    }

    /// Seeks to `position` in every partition, like [`Queue::seek_partition`]. Returns the new offset of each
    /// partition.
    ///
    /// # Errors
    /// If an offset is beyond the end of the log, or a call fails. The seek may already have taken effect in some
    /// partitions.
    pub async fn seek(&self, position: Position) -> Result<Vec<u64>, QueueError> {
        let offsets = self.offsets_at(position).await?;
        for (partition, offset) in (0..).zip(&offsets) {
            self.seek_partition(partition, *offset).await?;
        }
        Ok(offsets)
    }

    /// Restarts delivery in a partition at `offset`. Earlier records count as settled, and records from `offset` on are
    /// delivered as if they were new. All locks in the partition are revoked.
    ///
    /// # Errors
    /// If the offset is beyond the end of the log, or the call fails.
    pub async fn seek_partition(&self, partition: u32, offset: u64) -> Result<(), QueueError> {
        let leader = self.leader(partition).await?;
        let request = v1::SeekQueueRequest { queue: self.name().to_owned(), partition, offset };
        self.cluster.call(leader, queues_client::SEEK_QUEUE, request).await.map(drop).map_err(QueueError::Call)
    }
}

/// Splits the selected records into chunks (steps), and returns them no faster than the rate limit allows.
pub(super) struct Steps {
    pages: RecordPages,
    limiter: RateLimiter,
    remaining: usize,
}

impl Steps {
    pub(super) fn new(queue: &Queue, mut selection: RecordSelection, pace: Pace) -> Result<Self, QueueError> {
        // Stop at the current end of the log. Otherwise a redrive might never finish, because records that fail again
        // become new dead letters.
        selection.to.get_or_insert(Position::End);
        let limiter = RateLimiter::new(pace.rate)?;
        let limiter = if pace.dry_run { RateLimiter::new(None)? } else { limiter };
        // Fetch each chunk of records only just before changing it, so that a slow operation does not act on outdated
        // states.
        let pages = queue.records(selection).page_size(u32::try_from(limiter.step_records()).unwrap_or(u32::MAX));
        let remaining = pace.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        Ok(Self { pages, limiter, remaining })
    }

    /// Waits until the rate limit allows the next chunk of records, and returns the chunk with its partition.
    pub(super) async fn next(&mut self) -> Result<Option<(u32, Vec<ConsumedRecord>)>, QueueError> {
        if self.remaining == 0 {
            return Ok(None);
        }
        let Some(page) = self.pages.next().await? else { return Ok(None) };
        let records: Vec<_> = page.into_iter().take(self.remaining).map(|QueueRecord { record, .. }| record).collect();
        self.remaining -= records.len();
        self.limiter.ready().await;
        self.limiter.count(records.len());
        Ok(records.first().map(|first| first.partition.get()).map(|partition| (partition, records)))
    }
}
