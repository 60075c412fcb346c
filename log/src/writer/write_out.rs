//! Write-out: flushes appended data to the disk early, in small pieces, so that a later sync has little to do.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::{LogWriter, WriteError};
use crate::environment::StorageFile;

/// A prepared write-out: a piece of the active segment to flush ahead of a sync. It can run on another thread while the
/// writer continues to append.
#[derive(Debug)]
pub(crate) struct PendingWriteOut {
    file: Arc<dyn StorageFile>,
    range: Range<u64>,
}

impl PendingWriteOut {
    /// Waits until the piece is on the disk. Call it once: a failure is never retried.
    ///
    /// # Errors
    /// The write-out failed. Pass the error to [`LogWriter::finish_write_out`].
    pub(crate) fn run(&self) -> io::Result<()> {
        self.file.write_out(self.range.clone())
    }
}

impl LogWriter {
    /// Returns the number of bytes in the active segment for which no sync or write-out has started.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.active.tail.position_bytes.saturating_sub(self.active.written_out_bytes)
    }

    /// Prepares to write the next `bytes` unflushed bytes of the active segment to the disk. Returns `None` if there
    /// are fewer.
    pub(crate) fn begin_write_out(&mut self, bytes: u64) -> Option<PendingWriteOut> {
        if self.poisoned || self.unflushed_bytes() < bytes {
            return None;
        }
        let start = self.active.written_out_bytes;
        self.active.written_out_bytes = start + bytes;
        Some(PendingWriteOut { file: Arc::clone(&self.active.file), range: start..start + bytes })
    }

    /// Applies the outcome of a write-out. The durable end does not advance, because only a sync makes entries durable.
    ///
    /// # Errors
    /// The write-out or an earlier write or sync failed: the log is poisoned.
    pub(crate) fn finish_write_out(&mut self, outcome: io::Result<()>) -> Result<(), WriteError> {
        self.poison_on_error(outcome)?;
        self.usable()
    }
}
