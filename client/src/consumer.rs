//! The consumer: reads partitions as a stream and resumes after failures.
//!
//! - `fetch`: reads partitions from brokers; `filter` selects their records
//! - `group`: membership in a consumer group
//! - `pending_input` and `read_ahead` detect commits of unprocessed records
//! - `start_hook`: asks the application where partitions start
//! - `worker`: processes records concurrently
//! - `shared`: state that the consumer shares with its tasks
//! - `builder`, `position`, `record`, `state` and `error` are the public types

mod assigned_partition;
mod builder;
mod commit_position;
mod error;
pub(crate) mod fetch;
mod filter;
pub(crate) mod group;
#[cfg(test)]
mod model_tests;
mod pending_input;
mod position;
mod read_ahead;
mod record;
mod shared;
mod start_hook;
mod state;
mod whole_topic;
pub(crate) mod worker;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

pub use assigned_partition::AssignedPartition;
pub use builder::ConsumerBuilder;
use commit_position::{CommitPosition, PartitionLease};
pub use error::{CommitError, ConsumeError, ConsumerConfigError, NotAssigned};
use fetch::fetcher::Fetcher;
use fetch::monitor::{Monitor, WholeTopics, assign_added};
use fetch::partition::{Assignment, Phase, Slot};
use fetch::task::FetchTask;
use futures_util::Stream;
use group::commands::Command;
pub use group::membership::AutoCommit;
use group::membership::GroupSettings;
pub use group::rebalance_events::{Rebalance, Rebalances, Revocation};
use group::staged::{InputGuard, StagedOffsets};
use group::task::MemberHandle;
pub use position::{OutOfRange, Position};
use read_ahead::ReadAhead;
pub use record::{ConsumedBatch, ConsumedRecord, ConsumedRecords};
use shared::ConsumerShared;
use start_hook::{StartCalls, StartHook};
pub use state::ConsumerState;
use tidelog_proto::batch::BatchError;
use tidelog_proto::ids::{Offset, PartitionId, TopicName};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinHandle;

use crate::cluster::{Cluster, coordinator_topic};
use crate::{Admin, BrokerError, CallError, OffsetCommit};

/// How long a group member may keep returning records before it yields to the other tasks on its thread.
const TURN: Duration = Duration::from_millis(50);

/// Reads partitions as a stream of records or batches.
///
/// Returns each record of a partition once, in offset order. When brokers stop or leaders change, the stream resumes at
/// the next offset. Partitions take turns, batch by batch.
///
/// An error stops only the affected partition; [`Consumer::seek`] restarts it. The stream ends (`None`) when every
/// partition has reached its end or is stopped. [`Consumer::state`] tells why a consumer waits.
///
/// **By default, a group member commits a record once the next one is requested.** Stream adapters that read ahead, such
/// as `for_each_concurrent`, `buffered` and `chunks`, thus commit unprocessed records. Use a
/// [`GroupWorker`](crate::GroupWorker) or [`AutoCommit::Marked`] instead.
///
/// Dropping the consumer stops it without waiting; [`Consumer::close`] and [`Consumer::close_after_failure`] wait.
#[derive(Debug)]
pub struct Consumer {
    shared: Arc<ConsumerShared>,
    current: Option<Current>,
    /// The membership in a consumer group, if any.
    member: Option<MemberHandle>,
    /// When the consumer next yields to the other tasks on its thread, measured from the consumer's start.
    turn_ends: Duration,
    read_ahead: ReadAhead,
    /// The background task that fetches records; `None` after `close`.
    task: Option<JoinHandle<()>>,
    /// The calls of the application's hook, if it has one.
    starts: Option<StartCalls>,
    /// Counts against the client's `consumers_max`.
    _permit: OwnedSemaphorePermit,
}

/// What a builder has validated and looked up.
struct Parts {
    cluster: Arc<Cluster>,
    fetcher: Fetcher,
    rack: Option<Arc<str>>,
    group: Option<GroupSettings>,
    topics: WholeTopics,
    start_hook: Option<StartHook>,
    permit: OwnedSemaphorePermit,
}

/// The batch that the application is currently processing.
#[derive(Debug)]
struct Current {
    slot: Slot,
    /// The remaining records; `None` after the batch was returned as a whole.
    records: Option<ConsumedRecords>,
    /// The offset after the last returned record.
    next: Offset,
    /// Keeps the partition assigned while the application processes the batch; `None` without a group.
    lease: Option<PartitionLease>,
}

/// The next batch for the application, with the slot of its partition. In a consumer group, it comes with a lease that
/// keeps the partition assigned.
type Found = (Slot, ConsumedBatch, Option<PartitionLease>);

impl Consumer {
    fn start(parts: Parts) -> Self {
        let Parts { cluster, mut fetcher, rack, group, topics, start_hook, permit } = parts;
        fetcher.ask_for_starts(start_hook.is_some());
        let sessions = group.as_ref().map(|_| cluster.for_sessions(&coordinator_topic()));
        let has_session_thread = sessions.as_ref().is_some_and(|sessions| sessions.has_own_thread());
        let shared = Arc::new(ConsumerShared::new(fetcher, has_session_thread));

        let member = group.zip(sessions).map(|(group, sessions)| {
            MemberHandle::start(Admin::new(Arc::clone(&cluster)), sessions, Arc::clone(&shared), group)
        });

        let monitor = Monitor { cluster: Arc::clone(&cluster), shared: Arc::clone(&shared), topics };
        let fetch_task = FetchTask::new(cluster, Arc::clone(&shared), rack);
        let task = tokio::spawn(async move {
            tokio::select! {
                biased;
                () = fetch_task.run() => {}
                () = monitor.run() => {}
            }
        });

        Self {
            shared,
            current: None,
            member,
            turn_ends: TURN,
            read_ahead: ReadAhead::default(),
            task: Some(task),
            starts: start_hook.map(StartCalls::new),
            _permit: permit,
        }
    }

    /// Returns the next record, or `None` once every partition has reached its end or is stopped. A seek can restart
    /// reading.
    ///
    /// Cancel safe: dropping this future before it is ready loses no record.
    pub async fn next(&mut self) -> Option<Result<ConsumedRecord, ConsumeError>> {
        std::future::poll_fn(|context| self.poll_record(context)).await
    }

    /// Returns the next batch. If [`Consumer::next`] has returned part of a batch, returns the rest of that batch.
    ///
    /// Cancel safe: dropping this future before it is ready loses no record.
    pub async fn next_batch(&mut self) -> Option<Result<ConsumedBatch, ConsumeError>> {
        std::future::poll_fn(|context| self.poll_rest(context)).await
    }

    /// Converts the consumer into a stream of batches.
    #[must_use]
    pub const fn into_batches(self) -> ConsumerBatches {
        ConsumerBatches { consumer: self }
    }

    /// Changes the position of a partition and drops its buffered records. An end offset set with `assign_until` still
    /// applies. A group member commits the new offset only once it is known not to be beyond the log end.
    ///
    /// # Errors
    /// If the partition is not assigned.
    pub fn seek(&mut self, topic: &str, partition: u32, to: Position) -> Result<(), NotAssigned> {
        let slot = self.slot(topic, partition)?;
        self.current = self.current.take().filter(|current| current.slot != slot);
        self.shared.state.lock().fetcher.seek(slot, to.into());
        self.shared.input.lock().settle_partition(slot);
        self.shared.wake.notify_one();
        Ok(())
    }

    /// Like [`Consumer::seek`], with the types that records and rebalances have.
    ///
    /// # Errors
    /// If the partition is not assigned.
    pub fn seek_partition(
        &mut self,
        topic: &TopicName,
        partition: PartitionId,
        to: Position,
    ) -> Result<(), NotAssigned> {
        self.seek(topic, partition.get(), to)
    }

    /// Like [`Consumer::pause`], with the types that records and rebalances have.
    ///
    /// # Errors
    /// If the partition is not assigned.
    pub fn pause_partition(&mut self, topic: &TopicName, partition: PartitionId) -> Result<(), NotAssigned> {
        self.pause(topic, partition.get())
    }

    /// Like [`Consumer::resume`], with the types that records and rebalances have.
    ///
    /// # Errors
    /// If the partition is not assigned.
    pub fn resume_partition(&mut self, topic: &TopicName, partition: PartitionId) -> Result<(), NotAssigned> {
        self.resume(topic, partition.get())
    }

    /// Moves a partition back to one of its records, so that the record is returned again.
    ///
    /// # Errors
    /// If the partition is not assigned.
    pub fn seek_to_record(&mut self, record: &ConsumedRecord) -> Result<(), NotAssigned> {
        self.seek(record.topic.as_str(), record.partition.get(), Position::Offset(record.offset))
    }

    /// Pauses a partition until [`Consumer::resume`], and drops its buffered records.
    ///
    /// The pause ends when the group revokes the partition. It outlasts a lost session, unless the application listens
    /// to [`rebalances`](Self::rebalances), which tell it of the loss.
    ///
    /// # Errors
    /// If the partition is not assigned.
    pub fn pause(&mut self, topic: &str, partition: u32) -> Result<(), NotAssigned> {
        let slot = self.slot(topic, partition)?;
        let current = self.current.as_mut().filter(|current| current.slot == slot);
        // Drop only the remaining records of the current batch and keep its lease, because the application is still
        // processing the last returned record.
        let in_batch = current.and_then(|current| current.records.take().map(|_| current.next));
        self.shared.state.lock().fetcher.pause(slot, in_batch);
        self.shared.wake.notify_one();
        Ok(())
    }

    /// Resumes a paused partition at its position.
    ///
    /// # Errors
    /// If the partition is not assigned.
    pub fn resume(&mut self, topic: &str, partition: u32) -> Result<(), NotAssigned> {
        self.shared.state.lock().fetcher.resume_lost(topic, partition);
        let slot = self.slot(topic, partition)?;
        self.shared.state.lock().fetcher.resume(slot);
        self.shared.wake.notify_one();
        Ok(())
    }

    /// Returns the position of a partition: the offset of the next record to return. `None` until a broker has resolved
    /// the start position. A finished read is at its end, even if the last offsets have no records.
    ///
    /// # Errors
    /// If the partition is not assigned.
    pub fn position(&self, topic: &str, partition: u32) -> Result<Option<Offset>, NotAssigned> {
        let slot = self.slot(topic, partition)?;
        let in_batch = self.current.as_ref().filter(|current| current.slot == slot && current.records.is_some());
        let position = || self.shared.state.lock().fetcher.assignment(slot).position;
        Ok(in_batch.map(|current| current.next).or_else(position))
    }

    /// Returns the last reported high watermark of a partition; `None` before the first report.
    ///
    /// # Errors
    /// If the partition is not assigned.
    pub fn high_watermark(&self, topic: &str, partition: u32) -> Result<Option<Offset>, NotAssigned> {
        let slot = self.slot(topic, partition)?;
        Ok(self.shared.state.lock().fetcher.assignment(slot).high_watermark)
    }

    /// Returns how many records the filter has skipped because it needs a field of a value that is not JSON. The records
    /// of a batch count once the application has iterated over them, and again if a seek returns to them.
    #[must_use]
    pub fn unreadable_count(&self) -> u64 {
        self.shared.state.lock().fetcher.filter.as_ref().map_or(0, |filter| filter.unreadable_count())
    }

    /// Returns a stream of rebalances, starting with the current assignment; `None` if the consumer is not in a group.
    /// Calling this method again ends the stream that it returned before.
    pub async fn rebalances(&self) -> Option<Rebalances> {
        match &self.member {
            Some(member) => Some(member.rebalances().await),
            None => None,
        }
    }

    /// Stops reading and waits until the streams are closed.
    ///
    /// A group member commits what its [`AutoCommit`] counts as processed and leaves the group, so that other members
    /// take over at once. This takes no longer than the request timeout.
    ///
    /// **With [`AutoCommit::Taken`], the last returned record or batch counts as processed.** If processing it has
    /// failed, call [`Consumer::close_after_failure`] instead.
    ///
    /// # Errors
    /// If the last commit has failed or its outcome is unknown; the group may then deliver processed records again.
    /// That includes a session that expired with uncommitted records, unless the member has rejoined and the
    /// application has asked for records since. [`CallError::Closed`] if the runtime has already stopped the consumer's
    /// task. Also if a new group could not store where it starts in a partition.
    pub async fn close(mut self) -> Result<(), CallError> {
        self.settle();
        self.close_after_failure().await
    }

    /// Like [`Consumer::close`], but does not count the last returned record or batch as processed, so the group
    /// delivers it again. Earlier and marked records are committed.
    ///
    /// # Errors
    /// See [`Consumer::close`].
    pub async fn close_after_failure(mut self) -> Result<(), CallError> {
        self.current = None;
        // Stop waiting for the start hook, because the member must still commit where a new group starts.
        self.starts = None;
        self.shared.state.lock().fetcher.ask_for_starts(false);
        self.shared.wake.notify_one();

        let committed = match self.member.take() {
            Some(member) => member.leave(&self.shared).await,
            None => Ok(()),
        };

        self.stop();
        if let Some(task) = self.task.take() {
            task.await.map_err(|_| CallError::Closed)?;
        }
        committed
    }

    fn stop(&self) {
        self.shared.state.lock().is_closed = true;
        self.shared.wake.notify_one();
        self.shared.member_wake.notify_one();
    }

    /// Called when the application asks for more records, which means that it is done with those returned so far.
    /// Updates the partition's progress, and drops the current batch if the partition was revoked.
    fn settle(&mut self) {
        let Some(Current { records, next, lease, .. }) = &self.current else { return };
        if let Some(lease) = lease {
            lease.progress.take(*next);
            if self.commits(AutoCommit::Taken) {
                lease.progress.mark(*next);
            }
        }
        if records.is_none() || lease.as_ref().is_some_and(|lease| lease.progress.is_revoked()) {
            self.current = None;
        }
    }

    /// Checks whether the consumer is a group member that commits in this mode.
    fn commits(&self, auto_commit: AutoCommit) -> bool {
        self.member.as_ref().is_some_and(|member| member.auto_commit == auto_commit)
    }

    /// Counts a returned record or batch that may be the input of a transaction, so that a commit can detect that it
    /// would skip aborted input.
    fn count_input(&self) {
        if let Some(current) = self.current.as_ref().filter(|_| self.commits(AutoCommit::Off)) {
            self.shared.input.lock().count(current.slot);
        }
    }

    fn slot(&self, topic: &str, partition: u32) -> Result<Slot, NotAssigned> {
        let slot = self.shared.state.lock().fetcher.slot(topic, partition);
        slot.ok_or_else(|| NotAssigned { topic: topic.to_owned(), partition })
    }

    /// Waits until the consumer may return a record.
    ///
    /// A group member regularly yields, so that the other tasks on its thread can run. If the session deadline
    /// has passed, the partitions may belong to other members, so the consumer waits until the membership task has
    /// extended or ended the session.
    fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<()> {
        ready!(tokio::task::coop::poll_proceed(context)).made_progress();
        if let Some(starts) = &mut self.starts {
            starts.advance(&self.shared, context);
        }

        let Some(member) = &self.member else { return Poll::Ready(()) };
        member.activity.note();
        let now = self.shared.session_time();
        if now >= self.shared.alive_until() {
            self.shared.state.lock().reader = Some(context.waker().clone());
            self.shared.member_wake.notify_one();
            // Check again: the session may have been extended before the waker was registered.
            return if now >= self.shared.alive_until() { Poll::Pending } else { Poll::Ready(()) };
        }
        if now >= self.turn_ends {
            self.turn_ends = now + TURN;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    fn poll_record(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<ConsumedRecord, ConsumeError>>> {
        self.settle();
        ready!(self.poll_turn(context));
        loop {
            if let Some(Current { slot, records: Some(records), next, lease }) = &mut self.current {
                match records.next() {
                    Some(Ok(record)) => {
                        *next = record.offset.next();
                        self.count_input();
                        return Poll::Ready(Some(Ok(record)));
                    }
                    Some(Err(error)) => {
                        let slot = *slot;
                        let at = *next;
                        return Poll::Ready(Some(Err(self.undecodable(slot, at, error))));
                    }
                    None => {
                        lease.iter().for_each(|lease| lease.progress.pass_tail(records.batch.next_offset()));
                        self.current = None;
                    }
                }
            }

            let (slot, batch, lease) = match ready!(self.poll_batch(context, |_| false)) {
                None => return Poll::Ready(None),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                Some(Ok(found)) => found,
            };
            match batch.records() {
                Ok(records) => {
                    self.current = Some(Current { slot, records: Some(records), next: batch.from, lease });
                }
                Err(error) => return Poll::Ready(Some(Err(self.undecodable(slot, batch.from, error)))),
            }
        }
    }

    fn poll_rest(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<ConsumedBatch, ConsumeError>>> {
        self.settle();
        ready!(self.poll_turn(context));
        if let Some(Current { slot, records: Some(records), next: from, lease }) = self.current.take()
            && from < records.batch.next_offset()
        {
            let next = records.batch.next_offset();
            self.current = Some(Current { slot, records: None, next, lease });
            self.count_input();
            return Poll::Ready(Some(Ok(ConsumedBatch { from, ..records.batch })));
        }

        let Some(found) = ready!(self.poll_batch(context, |_| false)) else { return Poll::Ready(None) };
        Poll::Ready(Some(found.map(|(slot, batch, lease)| {
            self.current = Some(Current { slot, records: None, next: batch.next_offset(), lease });
            self.count_input();
            batch
        })))
    }

    /// Takes the next batch of a partition that is not excluded.
    fn poll_batch(
        &self,
        context: &mut Context<'_>,
        is_excluded: impl Fn(Slot) -> bool,
    ) -> Poll<Option<Result<Found, ConsumeError>>> {
        let mut state = self.shared.state.lock();
        if !state.lost.is_empty() && self.shared.has_session() {
            state.lost.clear();
        }

        let popped = if state.holds_records_back { None } else { state.fetcher.pop_except(is_excluded) };
        let is_yielding = matches!(&popped, Some(Ok((slot, _))) if state.fetcher.assignment(*slot).is_yielding);
        if is_yielding || (popped.is_some() && state.fetcher.credit.has_grants()) {
            self.shared.wake.notify_one();
        }

        match popped {
            Some(popped) => Poll::Ready(Some(popped.map(|(slot, batch)| {
                let progress = state.fetcher.assignment(slot).progress.clone();
                let lease = |progress| PartitionLease::new(progress, &self.shared.member_wake);
                (slot, batch, progress.map(lease))
            }))),
            None if state.failure.is_some() => Poll::Ready(state.failure.take().map(Err)),
            None if state.is_closed || state.fetcher.is_finished() => Poll::Ready(None),
            None => {
                state.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    /// Stops reading a partition because one of its batches cannot be decoded. Returns the error for the application.
    fn undecodable(&mut self, slot: Slot, at: Offset, error: BatchError) -> ConsumeError {
        self.current = None;
        let error = self.shared.state.lock().fetcher.undecodable(slot, at, error);
        self.shared.wake.notify_one();
        error
    }
}

// The methods with which an application marks, commits and rewinds the records of a group member.
impl Consumer {
    /// Commits the current position of each partition, so that all records returned so far count as processed, **also
    /// those that are not marked**: see [`Consumer::commit_marked`]. Waits until the commit is replicated.
    ///
    /// # Errors
    /// If the consumer is not in a group, or the commit was refused or failed, see [`CommitError`].
    pub async fn commit(&mut self) -> Result<(), CommitError> {
        if let Some(Current { lease: Some(lease), next, .. }) = &self.current {
            lease.progress.take(*next);
        }
        self.shared.input.lock().settle_all();
        let member = self.member.as_ref().ok_or(CommitError::NoGroup)?;
        let sought = member.confirm_seeks(&self.shared).await;
        member.commits.commit(None).await.and(sought.map_err(CommitError::Refused))
    }

    /// Commits only what [`AutoCommit`] counts as processed, such as the records of [`Consumer::mark_processed`]. Waits
    /// until the commit is replicated.
    ///
    /// # Errors
    /// See [`Consumer::commit`].
    pub async fn commit_marked(&self) -> Result<(), CommitError> {
        let member = self.member.as_ref().ok_or(CommitError::NoGroup)?;
        let sought = member.confirm_seeks(&self.shared).await;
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
            self.shared.input.lock().settle_partition(slot);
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
        StagedOffsets::check_known(&self.shared)?;
        self.current = None;
        member.commits.ask(Command::Rewind).await?;
        self.shared.input.lock().settle_all();
        Ok(())
    }

    pub(crate) fn guard_input(&self) -> InputGuard {
        InputGuard::new(&self.shared)
    }

    /// Returns the offsets after all records that were returned, for a transaction.
    pub(crate) async fn stage(&self) -> Result<StagedOffsets, CommitError> {
        if let Some(Current { lease: Some(lease), next, .. }) = &self.current {
            lease.progress.take(*next);
        }
        let member = self.member.as_ref().ok_or(CommitError::NoGroup)?;
        StagedOffsets::check_known(&self.shared)?;
        member.confirm_seeks(&self.shared).await.map_err(CommitError::Refused)?;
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
        let is_match = |current: &&Current| current.records.as_ref().is_some_and(is_its_batch);
        if let Some(current) = self.current.as_ref().filter(is_match) {
            current.lease.iter().for_each(|lease| mark(&lease.progress));
        } else if self.member.is_some() {
            let state = self.shared.state.lock();
            state.fetcher.progress(&record.topic, record.partition).into_iter().for_each(mark);
        }
    }
}

// Methods for a replay, which reads many ranges one after the other through the same slots of a consumer.
impl Consumer {
    /// Keeps the stream to a broker open between two ranges.
    pub(crate) fn keep_idle_streams(&self) {
        self.shared.state.lock().fetcher.keeps_idle_streams = true;
    }

    /// Gives a slot to another partition or range.
    pub(crate) fn reassign(&self, slot: Slot, assignment: Assignment) {
        self.shared.state.lock().fetcher.reassign(slot, assignment);
        self.shared.wake.notify_one();
    }

    /// Polls like [`Consumer::next_batch`]. While it is pending, the end of any range also wakes the task.
    pub(crate) fn poll_next_batch(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<ConsumedBatch, ConsumeError>>> {
        self.poll_rest(context)
    }

    /// Returns the partition of the first of these slots whose batches have all been returned.
    pub(crate) fn first_complete(&self, slots: impl Iterator<Item = Slot>) -> Option<PartitionId> {
        let state = self.shared.state.lock();
        let mut assignments = slots.map(|slot| state.fetcher.assignment(slot));
        assignments.find(|it| it.phase == Phase::Finished && it.ready.is_empty()).map(|it| it.partition)
    }
}

impl Consumer {
    /// Returns the current state, without calling a broker. Missing topics and added partitions show within seconds.
    #[must_use]
    pub fn state(&self) -> ConsumerState {
        self.shared.state(self.current.is_some())
    }

    /// Returns why a broker cannot read the next records of a partition, as in an outage of the object store. The
    /// consumer keeps trying at the same offset. The message names the partition; of several, the first.
    #[must_use]
    pub fn read_fault(&self) -> Option<BrokerError> {
        self.shared.state.lock().read_fault()
    }
}

// Methods for a consumer that reads one whole topic, batch by batch.
impl Consumer {
    /// Assigns the partitions that the topic has gained, from their start.
    pub(crate) fn extend_topic(&self, topic: &TopicName, partition_count: usize) {
        assign_added(&self.shared, topic, partition_count);
    }

    /// Returns the position of each partition; 0 until a broker has resolved its start.
    pub(crate) fn positions(&self) -> Vec<Offset> {
        self.shared.state.lock().fetcher.assignments().iter().map(|it| it.position.unwrap_or(Offset::ZERO)).collect()
    }
}

impl Stream for Consumer {
    type Item = Result<ConsumedRecord, ConsumeError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let polled = self.poll_record(context);
        if let Poll::Ready(Some(Ok(record))) = &polled
            && self.commits(AutoCommit::Taken)
            && self.read_ahead.is_first_seen(&record.topic)
        {
            crate::events::read_ahead(&record.topic);
        }
        polled
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.stop();
    }
}

/// A [`Consumer`] as a stream of batches.
#[derive(Debug)]
pub struct ConsumerBatches {
    consumer: Consumer,
}

impl ConsumerBatches {
    /// Converts the stream of batches back into a stream of records.
    #[must_use]
    pub fn into_records(self) -> Consumer {
        self.consumer
    }
}

impl Stream for ConsumerBatches {
    type Item = Result<ConsumedBatch, ConsumeError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.consumer.poll_rest(context)
    }
}
