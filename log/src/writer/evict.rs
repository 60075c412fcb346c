//! Eviction: a log that nobody reads, such as a follower's, returns its synced pages to the kernel.
//!
//! The page cache then holds what consumers read, and the next writes reuse these pages, which is far cheaper than to
//! fill fresh ones. Direct I/O would save a little more, but the writing thread would wait for the disk.

use std::sync::atomic::Ordering;

use super::LogWriter;

/// Pages are evicted in aligned steps of this size, that of the kernel's largest page. At least one step stays cached,
/// for the consumers that arrive if the replica becomes the leader.
const STEP_BYTES: u64 = 2 * 1024 * 1024;

impl LogWriter {
    /// Evicts pages of the active segment, which is synced up to `synced_bytes`.
    pub(super) fn evict(&mut self, synced_bytes: u64) {
        let end = (synced_bytes.min(self.active.tail.position_bytes) / STEP_BYTES).saturating_sub(1) * STEP_BYTES;
        let start = std::mem::replace(&mut self.active.evicted_bytes, end);
        if start < end && !self.shared.expects_reads.load(Ordering::Relaxed) {
            self.active.file.evict(start..end);
        }
    }
}
