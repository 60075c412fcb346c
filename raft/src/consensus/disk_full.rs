//! Keeps a group alive while its disk is full: appends wait, in order, until there is space again.
//!
//! Otherwise openraft would stop the group at the first failed append, and even stored records would become unreadable.
//! A change of the log start waits in the same way, since it writes a small file.

use std::fmt;
use std::io;
use std::mem;
use std::time::Duration;

use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::consensus::type_config::TypeConfig;

/// The interval between attempts.
pub(super) const RETRY: Duration = Duration::from_millis(500);

/// The appends of one group that wait for space.
pub(crate) struct DiskFullGate {
    pub(super) waiting: Mutex<Waiting>,
    /// New proposals are rejected while this count is above zero. Appends that wait for space raise it, and so does
    /// each waiting change of the log start offset.
    reasons: watch::Sender<usize>,
    /// Set to `true` once, when the group closes: nothing waits for space after that.
    closing: watch::Sender<bool>,
}

#[derive(Default)]
pub(super) struct Waiting {
    /// The appends that wait for space, in log order.
    pub(super) appends: Vec<Stalled>,
    /// A task is retrying the appends.
    pub(super) is_stalled: bool,
}

/// Rejects new proposals until it is dropped.
#[derive(Debug)]
pub(crate) struct GateGuard<'a>(&'a DiskFullGate);

impl Drop for GateGuard<'_> {
    fn drop(&mut self) {
        self.0.reasons.send_modify(|reasons| *reasons -= 1);
    }
}

/// An append that openraft waits for.
pub(crate) struct Stalled {
    /// The index after its last entry.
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
        Self { waiting: Mutex::default(), reasons: watch::Sender::new(0), closing: watch::Sender::new(false) }
    }

    /// Checks whether new proposals are rejected for lack of space.
    pub(crate) fn is_stalled(&self) -> bool {
        *self.reasons.borrow() > 0
    }

    /// Waits until an operation waits for space.
    pub(crate) async fn began(&self) {
        // Cannot fail: the sender is alive.
        drop(self.reasons.subscribe().wait_for(|reasons| *reasons > 0).await);
    }

    /// Waits until no operation waits for space.
    pub(crate) async fn ended(&self) {
        // Cannot fail: the sender is alive.
        drop(self.reasons.subscribe().wait_for(|reasons| *reasons == 0).await);
    }

    /// Rejects new proposals until the guard is dropped.
    pub(crate) fn stall(&self) -> GateGuard<'_> {
        self.reasons.send_modify(|reasons| *reasons += 1);
        GateGuard(self)
    }

    /// Waits for the interval between two attempts.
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

    /// Waits until the group closes while an operation waits for space. That operation will not complete.
    pub(crate) async fn given_up(&self) {
        // Cannot fail: both senders are alive.
        drop(self.closing.subscribe().wait_for(|is_closing| *is_closing).await);
        self.began().await;
    }

    /// Stops all waiting for space, now and later.
    pub(crate) fn close(&self) {
        self.closing.send_replace(true);
    }

    /// Queues an append behind the appends that wait for space. If none is waiting, returns the append to the caller.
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

    /// Completes the appends below `end_index`, which are durable now. Returns whether no append waits any more.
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
