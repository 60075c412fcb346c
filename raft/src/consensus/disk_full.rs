//! Keeps a group alive while its disk is full, or the broker lacks descriptors or memory: appends wait, in order, until
//! that has passed.
//!
//! Otherwise openraft would stop the group at the first failed append, and even stored records would become unreadable.
//! Truncations, resets and changes of the log start offset write small files, so they wait too.

use std::fmt;
use std::io;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tidelog_log::environment::Shortage;
use tidelog_log::{LogWriter, WriteError};
use tidelog_proto::ids::{Offset, RaftIndex};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::consensus::replica_log::ReplicaLog;
use crate::consensus::storage_requests::{ask_writer, with_writer};
use crate::consensus::type_config::TypeConfig;
use crate::replicated_log::ProduceError;

/// The interval between attempts to write to a full disk, or to get a descriptor or a mapping.
pub(super) const RETRY: Duration = Duration::from_millis(500);

/// A change to a log that can be repeated.
type Write = dyn Fn(&mut LogWriter) -> Result<(), WriteError> + Send + Sync;

/// Holds one group's appends while they wait for disk space, and makes the group reject new proposals meanwhile.
pub(crate) struct DiskFullGate {
    pub(super) waiting: Mutex<Waiting>,
    /// How many things are waiting for disk space; new proposals are rejected while this is above zero. All waiting
    /// appends together count as one, and each waiting change of the log start offset counts as one more.
    reasons: watch::Sender<usize>,
    /// What the latest attempt lacked; `None` for disk space.
    shortage: Mutex<Option<Shortage>>,
    /// Set to `true` once, when the group closes: nothing waits for space after that.
    closing: watch::Sender<bool>,
}

#[derive(Default)]
pub(super) struct Waiting {
    /// The appends that wait for space, in log order.
    pub(super) appends: Vec<Stalled>,
    /// Whether a task is currently retrying the waiting appends.
    pub(super) is_stalled: bool,
}

/// Makes the group reject new proposals for as long as this guard exists.
#[derive(Debug)]
struct GateGuard<'a>(&'a DiskFullGate);

impl Drop for GateGuard<'_> {
    fn drop(&mut self) {
        self.0.reasons.send_modify(|reasons| *reasons -= 1);
    }
}

/// An append that is not written yet, with the callback that reports its completion to openraft.
pub(crate) struct Stalled {
    /// The index after the last entry of the append.
    pub(crate) end_index: u64,
    pub(crate) callback: IOFlushed<TypeConfig>,
}

impl fmt::Debug for DiskFullGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskFullGate").field("is_stalled", &self.is_stalled()).finish_non_exhaustive()
    }
}

impl DiskFullGate {
    pub(crate) fn new() -> Self {
        Self {
            waiting: Mutex::default(),
            shortage: Mutex::default(),
            reasons: watch::Sender::new(0),
            closing: watch::Sender::new(false),
        }
    }

    /// Checks whether new proposals are rejected for lack of space.
    pub(crate) fn is_stalled(&self) -> bool {
        *self.reasons.borrow() > 0
    }

    /// Returns the error with which proposals are rejected while the group is stalled.
    pub(crate) fn refusal(&self) -> ProduceError {
        self.shortage.lock().map_or(ProduceError::DiskFull, ProduceError::Shortage)
    }

    /// Records what an attempt lacked; `None` for disk space.
    pub(super) fn note_cause(&self, shortage: Option<Shortage>) {
        *self.shortage.lock() = shortage;
    }

    /// Waits until some operation is blocked by a full disk.
    pub(crate) async fn began(&self) {
        // The wait cannot fail, because `self` owns the sender of the channel.
        drop(self.reasons.subscribe().wait_for(|reasons| *reasons > 0).await);
    }

    /// Waits until no operation is blocked by a full disk.
    pub(crate) async fn ended(&self) {
        // The wait cannot fail, because `self` owns the sender of the channel.
        drop(self.reasons.subscribe().wait_for(|reasons| *reasons == 0).await);
    }

    /// Rejects new proposals until the guard is dropped.
    fn stall(&self) -> GateGuard<'_> {
        self.reasons.send_modify(|reasons| *reasons += 1);
        GateGuard(self)
    }

    /// Sleeps until it is time to retry a write to the full disk.
    ///
    /// # Errors
    /// The group is closing.
    pub(crate) async fn pause(&self) -> io::Result<()> {
        let mut closing = self.closing.subscribe();
        match timeout(RETRY, closing.wait_for(|is_closing| *is_closing)).await {
            Ok(_) => Err(io::ErrorKind::StorageFull.into()),
            Err(_) => Ok(()),
        }
    }

    /// Waits until the group is closing and an operation is still blocked by a full disk. Such an operation will never
    /// complete.
    pub(crate) async fn given_up(&self) {
        // The wait cannot fail, because `self` owns the sender of the channel.
        drop(self.closing.subscribe().wait_for(|is_closing| *is_closing).await);
        self.began().await;
    }

    /// Checks whether the group is being closed.
    pub(crate) fn is_closing(&self) -> bool {
        *self.closing.borrow()
    }

    /// Marks the group as closing, so that current and future operations fail instead of waiting for disk space.
    pub(crate) fn close(&self) {
        self.closing.send_replace(true);
    }

    /// If earlier appends are waiting for space, queues `append` behind them. Otherwise hands it back to the caller.
    pub(crate) fn join(&self, append: Stalled) -> Option<Stalled> {
        let mut waiting = self.waiting.lock();
        if !waiting.is_stalled {
            return Some(append);
        }
        waiting.appends.push(append);
        None
    }

    /// Fails all waiting appends.
    pub(super) fn fail(&self, error: &io::Error) {
        let mut waiting = self.waiting.lock();
        self.set_stalled(&mut waiting, false);
        for append in mem::take(&mut waiting.appends) {
            append.callback.io_completed(Err(io::Error::new(error.kind(), error.to_string())));
        }
    }

    /// Completes the waiting appends below `end_index`, which are durable now. Returns `true` if no waiting append is
    /// left.
    pub(super) fn note_written(&self, end_index: u64) -> bool {
        let mut waiting = self.waiting.lock();
        let still = waiting.appends.partition_point(|append| append.end_index <= end_index);
        waiting.appends.drain(..still).for_each(|append| append.callback.io_completed(Ok(())));
        let is_done = waiting.appends.is_empty();
        if is_done {
            self.set_stalled(&mut waiting, false);
        }
        is_done
    }

    /// Returns the index after the last waiting entry.
    pub(super) fn end_index(&self) -> Option<u64> {
        self.waiting.lock().appends.last().map(|append| append.end_index)
    }

    pub(super) fn set_stalled(&self, waiting: &mut Waiting, is_stalled: bool) {
        if mem::replace(&mut waiting.is_stalled, is_stalled) != is_stalled {
            let count = |reasons: &mut usize| if is_stalled { *reasons += 1 } else { *reasons -= 1 };
            self.reasons.send_modify(count);
        }
    }
}

impl ReplicaLog {
    /// Stops a follower whose appends wait for space, if its leader has deleted records. Raft does nothing else until an
    /// append ends. The replica is reopened without these entries, which it has not acknowledged, and can then delete.
    pub(crate) fn give_up_for(&self, leader_start: Offset) {
        let waits_for_space = self.stalls.end_index().is_some() && self.stalls.refusal() == ProduceError::DiskFull;
        if waits_for_space && leader_start > self.reader.log_start_offset() {
            self.note_failure();
            self.stalls.fail(&io::ErrorKind::StorageFull.into());
        }
    }

    /// Raises the log start offset towards the leader's, by whole committed segments. A follower without space cannot
    /// wait for the entry that orders this, because that entry follows records.
    pub(crate) async fn follow_start(&self, leader_start: Offset) {
        let own_start = self.reader.log_start_offset();
        if leader_start <= own_start {
            return;
        }
        let sealed = self.reader.segments().into_iter().filter_map(|segment| segment.summary);
        let ends = sealed.filter(|it| it.end_index <= self.reader.committed_end()).map(|it| it.end_offset);
        let Some(start) = ends.filter(|end| own_start < *end && *end <= leader_start).max() else { return };
        if let Err(error) = with_writer(&self.handle, move |writer| writer.advance_start(start, RaftIndex::ZERO)).await
        {
            tracing::warn!(partition = %self.identity, %error, "failed to follow the leader's log start, will retry");
        }
    }

    /// Runs `work` with the log writer. While it fails on a full disk or for a shortage, rejects new proposals and
    /// repeats it.
    ///
    /// # Errors
    /// Any other error of `work`, or the group is closing.
    pub(crate) async fn write_with_retries(&self, work: Arc<Write>) -> io::Result<()> {
        let mut stalled = None;
        loop {
            let work = Arc::clone(&work);
            let (shortage, error) = match ask_writer(&self.handle, move |writer| work(writer)).await? {
                Err(error @ WriteError::DiskFull { .. }) => (None, error),
                Err(error @ WriteError::Shortage { shortage, .. }) => (Some(shortage), error),
                outcome => return outcome.map_err(io::Error::other),
            };
            self.stalls.note_cause(shortage);
            if stalled.is_none() {
                tracing::error!(partition = %self.identity, %error, "partition paused");
                stalled = Some(self.stalls.stall());
            }
            self.stalls.pause().await?;
        }
    }

    /// Marks the entries below `end` as committed. That may read the log, so it waits while descriptors or mappings are
    /// short.
    ///
    /// # Errors
    /// The log is unreadable, or the group is closing.
    pub(crate) async fn advance_committed(&self, end: RaftIndex) -> io::Result<()> {
        loop {
            match self.reader.advance_committed(end) {
                Err(error) if error.shortage().is_some() => self.stalls.pause().await?,
                outcome => return outcome.map_err(io::Error::other),
            }
        }
    }
}
