//! Eviction: the writer drops synced pages from the page cache if its log has no readers, as on most followers.
//!
//! The page cache then holds what consumers read, and the next writes reuse these pages, which is far cheaper than to
//! fill fresh ones. Direct I/O would save a little more, but the writing thread would wait for the disk.

use std::sync::atomic::Ordering;

use super::LogWriter;

/// Pages are evicted in aligned steps of this size, that of the kernel's largest page. At least one step stays cached,
/// for the consumers that arrive if the replica becomes the leader.
const EVICTION_STEP_BYTES: u64 = 2 * 1024 * 1024;

impl LogWriter {
    /// Evicts pages of the active segment, which is synced up to `synced_bytes`.
    pub(super) fn evict(&mut self, synced_bytes: u64) {
        let end = (synced_bytes.min(self.active.tail.position_bytes) / EVICTION_STEP_BYTES).saturating_sub(1)
            * EVICTION_STEP_BYTES;
        let start = std::mem::replace(&mut self.active.evicted_bytes, end);
        if start < end && !self.shared.expects_reads.load(Ordering::Relaxed) {
            self.active.file.evict(start..end);
        }
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(tidelog_portable)))]
mod tests {
    use std::sync::Arc;

    use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord};
    use tidelog_proto::ids::Offset;

    use super::*;
    use crate::environment::RealEnvironment;
    use crate::sample_log::{IDENTITY, commit, entry};
    use crate::{Log, LogConfig};

    #[test]
    fn only_a_log_without_readers_leaves_the_page_cache() {
        const TMPFS_MAGIC: i64 = 0x0102_1994;
        for expects_reads in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let mut log =
                Log::open(Arc::new(RealEnvironment::new()), dir.path(), IDENTITY, LogConfig::default()).unwrap();
            log.reader.expect_reads(expects_reads);
            let value = vec![7; 512 * 1024];
            for _ in 0..12 {
                let records = [NewRecord { value: Some(&value), ..NewRecord::default() }];
                log.writer.append(&[entry(&log, 0, BatchBuilder::new(Compression::None), &records)]).unwrap();
                commit(&mut log).unwrap();
            }
            let mapping = log.writer.active.file.map(3 * EVICTION_STEP_BYTES).unwrap();
            let has_no_disk = rustix::fs::statfs(dir.path()).unwrap().f_type == TMPFS_MAGIC;
            assert_eq!(mapping.is_in_memory(0..2 * EVICTION_STEP_BYTES), expects_reads || has_no_disk);
            assert!(mapping.is_in_memory(2 * EVICTION_STEP_BYTES..3 * EVICTION_STEP_BYTES));
            assert_eq!(log.reader.read(Offset::new(0), Offset::new(12), u64::MAX).unwrap().batches.len(), 12);
        }
    }
}
