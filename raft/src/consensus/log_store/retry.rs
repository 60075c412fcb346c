//! Retries appends that failed for lack of disk space, descriptors or memory, in log order.

use std::io;
use std::sync::{Arc, Weak};

use openraft::entry::RaftEntry;
use tidelog_log::storage::Durability;
use tidelog_log::{AppendError, LogWriter, WriteError};
use tidelog_proto::ids::{Offset, RaftIndex};
use tokio::time::sleep;

use super::{READ_BYTES_MAX, SharedStore};
use crate::consensus::disk_full::{RETRY, Stalled};
use crate::consensus::storage_requests::ask_writer;
use crate::tasks::{TaskKind, spawn};

impl SharedStore {
    /// Handles a failed append. The append waits for a retry if the cause is transient, or if it failed only because an
    /// earlier append is waiting. Any other failure is reported to openraft.
    pub(super) fn take_failed(self: &Arc<Self>, append: Stalled, error: AppendError) {
        let stalls = &self.log.stalls;
        let mut waiting = stalls.waiting.lock();
        let was_stalled = waiting.is_stalled;
        let is_transient = self.note_cause(&error);
        match error {
            error if is_transient && !was_stalled => {
                stalls.set_stalled(&mut waiting, true);
                waiting.appends.push(append);
                match error {
                    AppendError::DiskFull { needed_bytes, .. } => {
                        tracing::error!(partition = %self.log.identity, needed_bytes, "disk full, partition paused");
                    }
                    _ => tracing::error!(partition = %self.log.identity, %error, "partition paused"),
                }
                let _runtime = self.runtime.enter();
                spawn(TaskKind::Detached, "retry appends", try_again(Arc::downgrade(self)));
            }
            error if was_stalled && (is_transient || matches!(error, AppendError::Chain { .. })) => {
                // Keep the queue in log order: later appends may have been queued while this one was still in flight.
                let position = waiting.appends.partition_point(|other| other.end_index < append.end_index);
                waiting.appends.insert(position, append);
            }
            error => {
                drop(waiting);
                self.log.note_failure();
                append.callback.io_completed(Err(io::Error::other(error)));
            }
        }
    }

    /// Returns whether an append failed on a full disk or for a shortage, and records which.
    fn note_cause(&self, error: &AppendError) -> bool {
        let shortage = match error {
            AppendError::DiskFull { .. } => None,
            AppendError::Shortage { shortage, .. } => Some(*shortage),
            _ => return false,
        };
        self.log.stalls.note_cause(shortage);
        true
    }

    /// Deletes the segments below Raft index `start`. On a full disk or after a shortage, does so in the background:
    /// the journal has already recorded the purge, and the group need not wait.
    pub(super) async fn delete_purged(self: &Arc<Self>, start: RaftIndex) -> io::Result<()> {
        let advance = move |writer: &mut LogWriter| writer.advance_start(Offset::ZERO, start);
        let is_transient =
            |outcome: &_| matches!(outcome, Err(WriteError::DiskFull { .. } | WriteError::Shortage { .. }));
        let outcome = ask_writer(&self.log.handle, advance).await?;
        if !is_transient(&outcome) {
            return outcome.map_err(io::Error::other);
        }

        let store = Arc::downgrade(self);
        let retries = async move {
            loop {
                sleep(RETRY).await;
                let Some(store) = store.upgrade() else { return };
                // Any other failure has poisoned or closed the log, which the next append reports.
                if !ask_writer(&store.log.handle, advance).await.is_ok_and(|outcome| is_transient(&outcome)) {
                    return;
                }
            }
        };
        let _runtime = self.runtime.enter();
        spawn(TaskKind::Detached, "retry a request", retries);
        Ok(())
    }

    /// Retries writing the entries below `end_index` that the log lacks, and syncs them. Returns `false` if the cause
    /// has not passed yet.
    async fn write_again(&self, end_index: u64) -> io::Result<bool> {
        loop {
            let next = self.log.reader.end_index().get();
            if next >= end_index {
                return Ok(true);
            }
            // Entries that are not written exist only in the cache.
            let entries = self.log.tail.lock().read(next, end_index, READ_BYTES_MAX);
            let entries = entries.ok_or(io::ErrorKind::UnexpectedEof)?;
            let entries_end = entries.last().map_or(next, |entry| entry.index() + 1);
            let frames = entries.iter().filter_map(|entry| entry.frame().cloned()).collect();
            match self.append_synced(frames).await? {
                Ok(()) => self.note_flushed(entries_end, Durability::Synced),
                Err(error) if self.note_cause(&error) => return Ok(false),
                // The log has advanced past `next`: an append that was in flight when the disk filled up has succeeded
                // after all. Continue from the new log end.
                Err(AppendError::Chain { .. }) if self.log.reader.end_index().get() > next => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }
}

/// Retries the waiting appends until none is left or the store is dropped.
async fn try_again(store: Weak<SharedStore>) {
    loop {
        sleep(RETRY).await;
        let Some(store) = store.upgrade() else { return };
        let stalls = &store.log.stalls;
        while let Some(end_index) = stalls.end_index() {
            match store.write_again(end_index).await {
                Ok(true) if stalls.note_written(end_index) => {
                    tracing::info!(partition = %store.log.identity, "partition resumed");
                    return;
                }
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => {
                    store.log.note_failure();
                    return stalls.fail(&error);
                }
            }
        }
    }
}
