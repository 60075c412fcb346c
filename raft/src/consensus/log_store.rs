//! openraft's log store for one group. It combines the partition's log, a cache of the newest entries, and the vote
//! stored in the journal.
//!
//! `append` does not wait for the disk. It encodes the entries, caches them and hands them to the storage thread.
//! openraft reads and replicates them at once, and counts this replica towards their quorum once the storage thread
//! reports them durable.

mod bootstrap;
mod damaged_start;
mod retry;
mod terms;
pub(crate) mod truncated;

use std::fmt;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{Stream, StreamExt as _, stream};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use tidelog_log::storage::{Append, Durability, Request};
use tidelog_log::{AppendError, ReadError, SegmentName};
use tidelog_proto::frame::Frame;
use tidelog_proto::ids::{Offset, RaftIndex, RaftTerm};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use self::truncated::TruncatedRecords;
use crate::clock::ClusterClock;
use crate::consensus::disk_full::Stalled;
use crate::consensus::entry::{AppendContext, LogEntry, Payload};
use crate::consensus::progress::end_of;
use crate::consensus::replica_log::ReplicaLog;
use crate::consensus::storage_requests::{ask_writer, submit};
use crate::consensus::type_config::{CommittedLeaderId, LogId, TypeConfig, Vote};
use crate::journal::hard_state::{self, HardStates, PurgeMark};
use crate::journal::{JournalHandle, SaveError};
use crate::replicated_log::batch_observer::ObservedBatch;
use crate::tasks::blocking;

/// The maximum number of entry bytes per read. It also limits the size of a request to a follower.
const READ_BYTES_MAX: u64 = 1024 * 1024;

/// Writes the log of one group. Owned by openraft.
#[derive(Debug)]
pub(crate) struct LogStore {
    shared: Arc<SharedStore>,
    end: LogEnd,
    committed: Option<LogId>,
    /// Where truncated records are saved. Set before the store is given to openraft.
    pub(crate) truncated: Option<TruncatedRecords>,
}

/// Reads the log of one group. Clones read the same log.
#[derive(Clone, Debug)]
pub(crate) struct LogStoreReader {
    shared: Arc<SharedStore>,
}

/// The state that the writer and the readers of a log share.
struct SharedStore {
    log: Arc<ReplicaLog>,
    clock: ClusterClock,
    journal: JournalHandle,
    hard_states: Arc<HardStates>,
    /// Runs the retries of appends that wait for disk space.
    runtime: Handle,
    /// The current vote. Set by the writer, read by replication.
    vote: Mutex<Option<Vote>>,
    /// The last purged entry. The log starts after it.
    purged: Mutex<Option<LogId>>,
    /// The last entry of the snapshot from which the group has started.
    snapshot: Option<LogId>,
    /// Every entry below this index is durable on this disk. Decreases only when a suffix is truncated.
    durable_end: AtomicU64,
    /// Every entry below this index is committed. Never decreases.
    committed_end: AtomicU64,
    /// The index after the entries that were known to be committed when the log was opened.
    reapplied_end: AtomicU64,
}

/// The end of the log, including entries that are not written yet.
#[derive(Clone, Copy, Debug)]
struct LogEnd {
    next_index: u64,
    next_offset: Offset,
    last_log_id: Option<LogId>,
    last_append_time_ms: i64,
}

impl LogStore {
    /// Creates the store of a log that was just opened.
    ///
    /// # Errors
    /// The last entry is unreadable.
    pub(crate) fn open(
        log: Arc<ReplicaLog>,
        clock: ClusterClock,
        journal: JournalHandle,
        hard_states: Arc<HardStates>,
    ) -> io::Result<Self> {
        let hard_state = hard_states.get(log.identity);
        let purged = hard_state.purged.map(|mark| log_id(mark.term, mark.index));
        let end_index = log.reader.end_index();
        let shared = SharedStore {
            snapshot: log.history.committed(),
            log,
            clock,
            journal,
            hard_states,
            runtime: Handle::current(),
            vote: Mutex::new(hard_state.vote.map(vote_of)),
            purged: Mutex::new(purged),
            durable_end: AtomicU64::new(end_index.get()),
            committed_end: AtomicU64::new(0),
            reapplied_end: AtomicU64::new(0),
        };

        let mut end = LogEnd {
            next_index: end_index.get(),
            next_offset: shared.log.reader.log_end_offset(),
            last_log_id: purged,
            last_append_time_ms: i64::MIN,
        };
        if end_index > shared.first_index() {
            let last = shared.read_at_start(end_index.get() - 1)?;
            end.note(&last);
            // After a crash, the last frame may record a later commit than the journal does. If that committed entry is
            // unreadable, it is ignored here and repaired later.
            let committed = last.frame().and_then(|frame| frame.stamp().committed_index());
            let committed = committed.and_then(|index| shared.read_one(index.get()).ok());
            shared.log.history.note_committed(committed.map(|entry| entry.log_id()));
        }

        let committed = match hard_state.committed.filter(|index| *index < end_index && *index >= shared.first_index())
        {
            Some(index) => Some(shared.read_at_start(index.get())?.log_id()),
            None => purged,
        };
        shared.log.history.note_vote(*shared.vote.lock());
        shared.log.history.note_committed(committed);
        shared.reapplied_end.store(end_of(committed), Ordering::Relaxed);

        let store = Self { shared: Arc::new(shared), end, committed, truncated: None };
        // A failure need not stop the start: damage is repaired later, and the state machine then records where terms
        // start.
        if let Err(error) = store.find_term_starts() {
            tracing::debug!(partition = %store.shared.log.identity, %error, "failed to find the starts of terms");
        }
        Ok(store)
    }

    /// Completes a purge that a crash interrupted. If the journal says that entries beyond the log's end were purged,
    /// resets the log to start after them.
    pub(crate) async fn catch_up_with_purge(&mut self) -> io::Result<()> {
        let purged = *self.shared.purged.lock();
        match purged {
            Some(last) if last.index() >= self.end.next_index => self.reset_to(purged, last.index() + 1).await,
            _ => Ok(()),
        }
    }

    /// Encodes an entry as the next frame of the log.
    fn encode_next(&mut self, entry: LogEntry, now_ms: i64) -> io::Result<LogEntry> {
        let safe_end =
            self.shared.durable_end.load(Ordering::Acquire).min(self.shared.committed_end.load(Ordering::Acquire));
        let context = AppendContext {
            next_offset: self.end.next_offset,
            last_append_time_ms: self.end.last_append_time_ms,
            now_ms,
            safe_end: RaftIndex::new(safe_end),
        };

        let entry = entry.unless_fenced(&self.shared.log.fence, context.next_offset);
        let entry = entry.encoded(self.shared.log.identity.seed(), context).map_err(io::Error::other)?;
        self.shared.log.history.note_entry(self.end.last_log_id, &entry);
        self.end.note(&entry);
        Ok(entry)
    }

    /// Saves a copy of the records from entry `from` on, before they are truncated. A failure is only logged, because a
    /// full disk needs the truncation to recover.
    async fn save_truncated(&self, from: &LogEntry) -> io::Result<()> {
        let Some((truncated, from)) = self.truncated.clone().zip(from.frame().cloned()) else { return Ok(()) };
        // Ask the writer for the reader, because that request waits until the appends in flight are written.
        let reader = ask_writer(&self.shared.log.handle, |writer| writer.reader()).await?;
        if let Err(error) = blocking(move || truncated.save(&reader, &from)).await? {
            tracing::warn!(partition = %self.shared.log.identity, %error, "failed to save a copy of truncated records");
        }
        Ok(())
    }

    /// Discards the log and restarts it after entry `last`. Used when a snapshot covers everything up to that entry.
    async fn reset_to(&mut self, last: Option<LogId>, next_index: u64) -> io::Result<()> {
        self.shared.log.stalls.ended().await;
        let next_offset = self.shared.log.restart_offset(next_index).unwrap_or(self.end.next_offset);
        let start = SegmentName { base_offset: next_offset, base_index: RaftIndex::new(next_index) };
        self.shared.log.tail.lock().cut(0);
        self.shared.log.write_with_retries(Arc::new(move |writer| writer.reset_to(start))).await?;
        self.shared.log.hold_beginning(None);
        self.shared.log.note_end(next_index);
        self.shared.durable_end.store(next_index, Ordering::Release);
        self.end = LogEnd { next_index, next_offset, last_log_id: last, last_append_time_ms: i64::MIN };
        Ok(())
    }
}

impl LogEnd {
    /// Moves the log end past an encoded entry.
    fn note(&mut self, entry: &LogEntry) {
        self.next_index = entry.index() + 1;
        self.last_log_id = Some(entry.log_id());
        if let Some(frame) = entry.frame() {
            self.next_offset = frame.next_offset();
            self.last_append_time_ms = frame.stamp().append_time_ms;
        }
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStoreReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        Ok(LogState { last_purged_log_id: *self.shared.purged.lock(), last_log_id: self.end.last_log_id })
    }

    async fn get_log_reader(&mut self) -> LogStoreReader {
        LogStoreReader { shared: Arc::clone(&self.shared) }
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let stored = hard_state::Vote {
            term: RaftTerm::new(vote.leader_id.term),
            replica: vote.leader_id.voted_for,
            committed: vote.committed,
        };
        self.shared.log.voted_term.fetch_max(vote.leader_id.term, Ordering::Relaxed);
        let (completion, saved) = completion();
        self.shared.journal.save_vote(self.shared.log.identity, stored, completion).map_err(io::Error::other)?;
        saved_or_failed(saved).await?;

        self.shared.hard_states.change(self.shared.log.identity, |state| state.vote = Some(stored));
        *self.shared.vote.lock() = Some(*vote);
        self.shared.log.history.note_vote(Some(*vote));
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if let Some(committed) = committed {
            self.shared.committed_end.fetch_max(committed.index() + 1, Ordering::AcqRel);
            self.shared.journal.note_committed(self.shared.log.identity, RaftIndex::new(committed.index()));
        }
        self.committed = committed;
        self.shared.log.history.note_committed(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + Send,
        I::IntoIter: Send,
    {
        // Collect the entries first, because the iterator must not be held across an await.
        let entries: Vec<LogEntry> = entries.into_iter().collect();
        if let Some(first) = entries.first().map(RaftEntry::index)
            && first > self.end.next_index
        {
            self.reset_to(self.end.last_log_id, first).await?;
        }

        // Only a leader appends entries that are not encoded yet. A follower receives frames.
        let is_leader = entries.first().is_some_and(|entry| entry.frame().is_none());
        self.shared.log.reader.expect_reads(is_leader || self.shared.log.is_read());

        let mut frames: Vec<Frame> = Vec::with_capacity(entries.len());
        let mut observers = Vec::new();
        for entry in entries {
            let time_ms = entry.time_ms(&self.shared.clock);
            let entry = self.encode_next(entry, time_ms)?;
            frames.extend(entry.frame().cloned());
            observers.extend(entry.observer().cloned());
            self.shared.log.tail.lock().push(entry);
        }

        let end_index = self.end.next_index;
        let durability = *self.shared.log.durability.lock();
        self.shared.log.note_append(end_index);
        if is_leader {
            self.shared.log.proposed_end.store(end_index, Ordering::Relaxed);
        }

        // If earlier appends wait for disk space, this one queues behind them, and is written from the cache later.
        let Some(append) = self.shared.log.stalls.join(Stalled { end_index, callback }) else { return Ok(()) };

        let shared = Arc::clone(&self.shared);
        let observed = ObservedBatch::begin(observers).map(Arc::new);
        let written =
            observed.clone().map(|observed| -> Box<dyn FnOnce() + Send> { Box::new(move || observed.written()) });
        let completion = Box::new(move |outcome: Result<_, AppendError>| match outcome {
            Ok(_) => {
                shared.note_flushed(end_index, durability);
                append.callback.io_completed(Ok(()));
                if let Some(observed) = observed {
                    observed.flushed(durability == Durability::Synced);
                }
            }
            Err(error) => shared.take_failed(append, error),
        });

        let append = Append { frames, durability, written, completion };
        submit(&self.shared.log.handle, Request::Append(append)).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |last| last.index() + 1).max(self.shared.first_index().get());
        if from >= self.end.next_index {
            return Ok(());
        }

        // Appends that wait for space must complete first. Otherwise they would be written after the truncation.
        self.shared.log.stalls.ended().await;
        let first_cut = self.shared.read_at(from).await?;
        let next_offset = first_cut.frame().map_or(self.end.next_offset, Frame::base_offset);
        let last_log_id = *self.shared.purged.lock();
        let mut end = LogEnd { next_index: from, next_offset, last_log_id, last_append_time_ms: i64::MIN };
        if from > self.shared.first_index().get() {
            end.note(&self.shared.read_at(from - 1).await?);
        }

        self.save_truncated(&first_cut).await?;
        self.shared.log.tail.lock().cut(from);
        self.shared
            .log
            .write_with_retries(Arc::new(move |writer| writer.truncate_suffix(RaftIndex::new(from))))
            .await?;

        // Lower `durable_end` only after the truncation: until then, appends above `from` may still complete.
        self.shared.durable_end.fetch_min(from, Ordering::AcqRel);
        self.shared.log.note_end(from);
        self.shared.log.history.note_truncation(from);
        self.end = end;
        Ok(())
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        let mark = PurgeMark { term: RaftTerm::new(**last.committed_leader_id()), index: RaftIndex::new(last.index()) };
        let (completion, saved) = completion();
        self.shared.journal.save_purged(self.shared.log.identity, mark, completion).map_err(io::Error::other)?;
        saved_or_failed(saved).await?;
        self.shared.hard_states.change(self.shared.log.identity, |state| state.purged = Some(mark));
        *self.shared.purged.lock() = Some(last);

        let start = last.index() + 1;
        if start > self.end.next_index {
            self.reset_to(Some(last), start).await?;
            self.shared.log.note_replaced();
            return Ok(());
        }

        // Wait for the appends in flight. Then mark the purged entries as committed, because the log deletes only
        // committed entries. That is safe: openraft never purges an uncommitted entry.
        ask_writer(&self.shared.log.handle, |_| ()).await?;
        self.shared.log.advance_committed(RaftIndex::new(start)).await?;
        self.shared.delete_purged(RaftIndex::new(start)).await?;
        self.shared.log.note_replaced();
        Ok(())
    }
}

impl RaftLogReader<TypeConfig> for LogStoreReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<LogEntry>>
    where
        RB: RangeBounds<u64> + Clone + fmt::Debug + Send,
    {
        let Range { start: from, end: to } = indexes(&range);
        let mut next = from.max(self.shared.first_index().get());
        if next + 1 == to && self.shared.log.repair.is_opening() && self.shared.is_in_snapshot(next) {
            let shared = Arc::clone(&self.shared);
            return Ok(vec![blocking(move || shared.read_at_start(next)).await??]);
        }

        let Some(committed_end) = self.shared.committed_at_opening() else {
            return self.shared.read_all(next..to).await;
        };
        if to <= committed_end {
            return self.shared.read_committed(next..to).await;
        }

        // While the group starts, openraft applies only the committed entries. It searches the others for memberships,
        // 64 at a time, so their batches are dropped to save memory.
        let mut entries = Vec::new();
        while next < to {
            let read = self.shared.read(next, to, READ_BYTES_MAX).await?;
            let Some(last) = read.last() else { break };
            next = last.index() + 1;
            entries.extend(read.into_iter().map(|entry| without_batch(entry, committed_end)));
        }
        Ok(entries)
    }

    /// openraft calls this only for the entries that it applies.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<LogEntry>> + Send
    where
        RB: RangeBounds<u64> + Clone + fmt::Debug + Send,
    {
        let Range { start, end } = indexes(&range);
        match self.shared.read_committed(start.max(self.shared.first_index().get())..end).await {
            Ok(entries) => stream::iter(entries).map(Ok).left_stream(),
            Err(error) => stream::iter([Err(error)]).right_stream(),
        }
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        tokio::select! {
            biased;
            read = self.shared.read(start, end, READ_BYTES_MAX) => read,
            // The read may wait for the repair of an entry whose records have been deleted since. It must end, because
            // openraft purges no entry while a read may need it. An empty result makes openraft send a heartbeat
            // instead.
            () = self.shared.log.await_deleted_damage(start) => Ok(Vec::new()),
        }
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(*self.shared.vote.lock())
    }
}

impl SharedStore {
    /// Returns the first index that the log still has.
    fn first_index(&self) -> RaftIndex {
        let purged_to = self.purged.lock().map_or(0, |purged| purged.index() + 1);
        self.log.reader.raft_start().max(RaftIndex::new(purged_to))
    }

    /// Returns the index after the entries that the start of the group applies; `None` once the group runs.
    fn committed_at_opening(&self) -> Option<u64> {
        self.log.repair.is_opening().then(|| self.reapplied_end.load(Ordering::Relaxed))
    }

    /// Reads committed entries. openraft holds all of them at once, which after a crash can be hundreds of megabytes
    /// for each partition. So they are first marked as committed in the log, which then maps them instead of copying
    /// them.
    async fn read_committed(self: &Arc<Self>, indexes: Range<u64>) -> io::Result<Vec<LogEntry>> {
        let cached = self.log.tail.lock().read(indexes.start, indexes.end, u64::MAX);
        if let Some(entries) = cached.filter(|entries| entries.len() as u64 + indexes.start == indexes.end) {
            return Ok(entries);
        }
        let reader = self.log.reader.clone();
        // Ignore an error: the read below meets the same one, and handles it.
        drop(blocking(move || reader.advance_committed(RaftIndex::new(indexes.end))).await?);
        self.read_all(indexes).await
    }

    /// Reads all entries of a range, as far as the log has them.
    async fn read_all(self: &Arc<Self>, mut indexes: Range<u64>) -> io::Result<Vec<LogEntry>> {
        let mut entries = Vec::new();
        while !indexes.is_empty() {
            let read = self.read(indexes.start, indexes.end, READ_BYTES_MAX).await?;
            let Some(last) = read.last() else { break };
            indexes.start = last.index() + 1;
            entries.extend(read);
        }
        Ok(entries)
    }

    async fn read_at(self: &Arc<Self>, index: u64) -> io::Result<LogEntry> {
        let entry = self.read(index, index + 1, u64::MAX).await?.into_iter().next();
        entry.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Reads the entries from `from` (inclusive) to `to` (exclusive), as far as the log has them. Stops at `bytes_max`
    /// bytes, but returns the first entry even if it is larger.
    async fn read(self: &Arc<Self>, from: u64, to: u64, bytes_max: u64) -> io::Result<Vec<LogEntry>> {
        loop {
            if let Some(entries) = self.log.tail.lock().read(from, to, bytes_max) {
                return Ok(entries);
            }
            // The cache lacks the entries, so the read may block on the disk.
            let shared = Arc::clone(self);
            match blocking(move || shared.read_from_disk(from, to, bytes_max)).await? {
                // Wait for the repair and then retry, because returning an error would make openraft stop the group.
                Err(error) if is_damage(&error) && self.log.repair.ended().await => {}
                Err(error) if is_shortage(&error) => self.log.stalls.pause().await?,
                read => return read,
            }
        }
    }

    async fn append_synced(&self, frames: Vec<Frame>) -> io::Result<Result<(), AppendError>> {
        let (sender, appended) = oneshot::channel();
        let completion = Box::new(move |outcome: Result<_, AppendError>| drop(sender.send(outcome.map(drop))));
        submit(
            &self.log.handle,
            Request::Append(Append { frames, durability: Durability::Synced, written: None, completion }),
        )
        .await?;
        appended.await.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn read_one(&self, index: u64) -> io::Result<LogEntry> {
        let entry = self.read_from_disk(index, index + 1, u64::MAX)?.into_iter().next();
        entry.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Reads entries that are written already.
    fn read_from_disk(&self, from: u64, to: u64, bytes_max: u64) -> io::Result<Vec<LogEntry>> {
        let to = to.min(self.log.reader.end_index().get());
        if from >= to {
            return Ok(Vec::new());
        }
        let frames = self.log.reader.read_entries(RaftIndex::new(from), RaftIndex::new(to), bytes_max);
        let frames = frames.map_err(io::Error::other)?;
        frames.into_iter().map(|frame| LogEntry::from_frame(frame).map_err(io::Error::other)).collect()
    }

    /// Records that every entry below `end_index` has reached the given `durability`.
    fn note_flushed(&self, end_index: u64, durability: Durability) {
        if durability == Durability::Synced {
            self.durable_end.fetch_max(end_index, Ordering::AcqRel);
        }
        self.log.tail.lock().release(end_index);
        self.log.note_flush(end_index);
    }
}

impl fmt::Debug for SharedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedStore").field("identity", &self.log.identity).finish_non_exhaustive()
    }
}

fn indexes(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

/// Replaces an uncommitted entry by an empty one with the same ID, unless it is a membership.
fn without_batch(entry: LogEntry, committed_end: u64) -> LogEntry {
    let is_needed = entry.index() < committed_end || entry.get_membership().is_some();
    if is_needed { entry } else { LogEntry::new(entry.log_id(), Payload::Blank) }
}

/// Checks whether a read failed because of damage on the disk.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<ReadError>());
    matches!(inner, Some(ReadError::Damaged(damage)) if !damage.fault.is_of_later_release())
}

/// Checks whether a read failed for lack of a descriptor or a mapping.
fn is_shortage(error: &io::Error) -> bool {
    error.get_ref().and_then(|inner| inner.downcast_ref::<ReadError>()?.shortage()).is_some()
}

type Saved = Result<(), SaveError>;

/// Creates a callback for a journal write, and a receiver that gets the result passed to the callback.
fn completion() -> (impl FnOnce(Saved) + Send + 'static, oneshot::Receiver<Saved>) {
    let (sender, saved) = oneshot::channel();
    (move |outcome| drop(sender.send(outcome)), saved)
}

async fn saved_or_failed(saved: oneshot::Receiver<Saved>) -> io::Result<()> {
    saved.await.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?.map_err(io::Error::other)
}

fn log_id(term: RaftTerm, index: RaftIndex) -> LogId {
    LogId::new(CommittedLeaderId::new(term.get()), index.get())
}

fn vote_of(stored: hard_state::Vote) -> Vote {
    let term = stored.term.get();
    let replica = stored.replica;
    if stored.committed { Vote::new_committed(term, replica) } else { Vote::new(term, replica) }
}
