//! The methods with which an application marks, commits and rewinds the records of a group member.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::commit_position::CommitPosition;
use super::group::commands::Command;
use super::group::staged::{InputGuard, StagedOffsets};
use super::{AutoCommit, CommitError, ConsumedRecord, ConsumedRecords, Consumer, Current, NotAssigned};
use crate::OffsetCommit;

impl Consumer {
    /// Commits the current position of each partition, so that all records returned so far count as processed, **also
    /// those that are not marked**: see [`Consumer::commit_marked`]. Waits until the commit is replicated.
    ///
    /// # Errors
    /// If the consumer is not in a group, or the commit was refused or failed, see [`CommitError`].
    pub async fn commit(&mut self) -> Result<(), CommitError> {
        if let Some(Current { hold: Some(hold), next, .. }) = &self.current {
            hold.progress.take(*next);
        }
        self.fetching.input.lock().settle_all();
        let member = self.member.as_ref().ok_or(CommitError::NoGroup)?;
        let sought = member.confirm_seeks(&self.fetching).await;
        member.commits.commit(None).await.and(sought.map_err(CommitError::Refused))
    }

    /// Commits only what [`AutoCommit`] counts as processed, such as the records of [`Consumer::mark_processed`]. Waits
    /// until the commit is replicated.
    ///
    /// # Errors
    /// See [`Consumer::commit`].
    pub async fn commit_marked(&self) -> Result<(), CommitError> {
        let member = self.member.as_ref().ok_or(CommitError::NoGroup)?;
        let sought = member.confirm_seeks(&self.fetching).await;
        member.commits.commit_marked().await.and(sought.map_err(CommitError::Refused))
    }

    /// Commits the given offsets, regardless of the consumer's current positions.
    ///
    /// # Errors
    /// See [`Consumer::commit`]; also if an offset is beyond the log end.
    pub async fn commit_offsets(&self, offsets: Vec<OffsetCommit>) -> Result<(), CommitError> {
        let member = self.member.as_ref().ok_or(CommitError::NoGroup)?;
        // Offsets up to the high watermark are in the log. Only higher or unknown offsets are checked with the leader.
        let is_unknown = |it: &&OffsetCommit| match self.high_watermark(&it.topic, it.partition) {
            Ok(known) => known.is_none_or(|known| it.offset > known),
            // No check is needed: the commit fails anyway for a partition that is not assigned.
            Err(NotAssigned { .. }) => false,
        };
        let unknown: Vec<OffsetCommit> = offsets.iter().filter(is_unknown).cloned().collect();
        if !unknown.is_empty() {
            member.admin.check_offsets(&unknown, &BTreeMap::new()).await.map_err(CommitError::of_check)?;
        }
        let slots: Vec<_> = offsets.iter().filter_map(|it| self.slot(&it.topic, it.partition).ok()).collect();
        member.commits.commit(Some(offsets)).await?;
        for slot in slots {
            self.fetching.input.lock().settle_partition(slot);
        }
        Ok(())
    }

    /// Moves every partition of a group member back to its committed offset, so that the records of an aborted
    /// [`Transaction`](crate::Transaction) are returned again.
    ///
    /// Not cancel safe: if this future is dropped or fails, call the method again before reading on.
    ///
    /// # Errors
    /// If the consumer is not in a group or has stopped, or if a transaction with its offsets has an unknown outcome:
    /// see [`TransactionalProducer::resolve`](crate::TransactionalProducer::resolve).
    pub async fn rewind(&mut self) -> Result<(), CommitError> {
        let member = self.member.as_ref().ok_or(CommitError::NoGroup)?;
        StagedOffsets::check_known(&self.fetching)?;
        self.current = None;
        member.commits.ask(Command::Rewind).await?;
        self.fetching.input.lock().settle_all();
        Ok(())
    }

    pub(crate) fn guard_input(&self) -> InputGuard {
        InputGuard::new(&self.fetching)
    }

    /// Returns the offsets after all records that were returned, for a transaction.
    pub(crate) async fn stage(&self) -> Result<StagedOffsets, CommitError> {
        if let Some(Current { hold: Some(hold), next, .. }) = &self.current {
            hold.progress.take(*next);
        }
        let member = self.member.as_ref().ok_or(CommitError::NoGroup)?;
        StagedOffsets::check_known(&self.fetching)?;
        member.confirm_seeks(&self.fetching).await.map_err(CommitError::Refused)?;
        StagedOffsets::of(&member.commits, member.auto_commit).await
    }

    /// Marks a record, and all earlier records of its partition, as processed. The next commit includes them, and
    /// starts within one auto-commit interval. Does nothing without a group or with [`AutoCommit::Off`].
    ///
    /// To mark records of a revoked partition, keep its [`Revocation`](crate::Revocation) until then.
    pub fn mark_processed(&self, record: &ConsumedRecord) {
        let next = record.offset.next();
        let mark = |progress: &CommitPosition| match &self.member {
            Some(member) if member.auto_commit != AutoCommit::Off => progress.mark(next),
            _ => {}
        };
        let is_its_batch = |records: &ConsumedRecords| {
            records.batch.partition == record.partition && Arc::ptr_eq(&records.batch.topic, &record.topic)
        };
        let is_it = |current: &&Current| current.records.as_ref().is_some_and(is_its_batch);
        if let Some(current) = self.current.as_ref().filter(is_it) {
            current.hold.iter().for_each(|hold| mark(&hold.progress));
        } else if self.member.is_some() {
            let state = self.fetching.state.lock();
            state.fetcher.progress(&record.topic, record.partition).into_iter().for_each(mark);
        }
    }
}
