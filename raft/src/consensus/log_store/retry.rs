//! Retries appends that failed for lack of disk space, in log order.

use std::io;
use std::sync::{Arc, Weak};

use openraft::entry::RaftEntry;
use tidelog_log::AppendError;
use tidelog_log::storage::Durability;
use tokio::time::sleep;

use super::{READ_BYTES_MAX, SharedStore};
use crate::consensus::disk_full::{RETRY, Stalled};

impl SharedStore {
    /// Handles a failed append. If the disk is full or an earlier append waits for space, the append waits too. Any
    /// other failure is reported to openraft.
    pub(super) fn take_failed(self: &Arc<Self>, append: Stalled, error: AppendError) {
        let stalls = &self.log.stalls;
        let mut waiting = stalls.waiting.lock();
        let was_stalled = waiting.is_stalled;
        match error {
            AppendError::DiskFull { needed_bytes, .. } if !was_stalled => {
                stalls.set_stalled(&mut waiting, true);
                waiting.appends.push(append);
                tracing::error!(partition = %self.log.identity, needed_bytes, "disk full, partition paused");
                self.runtime.spawn(try_again(Arc::downgrade(self)));
            }
            AppendError::DiskFull { .. } | AppendError::Chain { .. } if was_stalled => {
                // Keep the queue in log order: later appends may have been queued while this one was still in flight.
                let place = waiting.appends.partition_point(|other| other.end_index < append.end_index);
                waiting.appends.insert(place, append);
            }
            error => {
                drop(waiting);
                self.log.note_failure();
                append.callback.io_completed(Err(io::Error::other(error)));
            }
        }
    }

    /// Retries writing the entries below `end_index` that the log lacks, and syncs them. Returns `false` if the disk is
    /// still full.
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
                Err(AppendError::DiskFull { .. }) => return Ok(false),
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
                    tracing::info!(partition = %store.log.identity, "disk has space again, partition resumed");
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
