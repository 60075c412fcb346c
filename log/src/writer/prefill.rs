//! Prefilling: writes zeros ahead of the log's end, so that small syncs become faster.
//!
//! The file system marks allocated blocks as unwritten. A sync that reaches such a block must also store that it is
//! written now, which takes further requests to the disk. After prefilling, one sync does that for many blocks.

use super::{LogWriter, WriteError};
use crate::segment::write_buffer::PAGE_BYTES;

/// How many bytes are prefilled at once. The next sync writes them, which takes about twice as long as a small one.
const PREFILL_BYTES: u64 = 256 * 1024;

/// A sync of more bytes than this gains too little to justify writing its blocks twice.
const SMALL_SYNC_BYTES_MAX: u64 = 16 * 1024;

impl LogWriter {
    /// Prefills the next allocated blocks if the next sync is small, and the one after it may reach an unwritten block.
    /// Returns whether it wrote anything.
    ///
    /// # Errors
    /// The write failed: the log is poisoned.
    pub(crate) fn prefill(&mut self) -> Result<bool, WriteError> {
        let end = self.active.tail.position_bytes;
        // Start at a page boundary, so that no page with frames is written.
        let start = self.active.prefilled_bytes.max(end.next_multiple_of(PAGE_BYTES as u64));
        let range = start..self.active.allocated_bytes.min(start + PREFILL_BYTES);
        if self.unflushed_bytes() > SMALL_SYNC_BYTES_MAX || start >= end + SMALL_SYNC_BYTES_MAX || range.is_empty() {
            return Ok(false);
        }
        self.active.prefilled_bytes = range.end;
        let outcome = self.active.file.prefill(range);
        self.poison_on_error(outcome).map(|()| true)
    }
}
