//! The progress of an application in a partition that it reads as a group member.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use tidelog_proto::ids::Offset;
use tokio::sync::Notify;

/// Stands for an unknown offset: no broker has resolved the start position yet. Greater than all offsets.
const UNKNOWN: u64 = u64::MAX;

/// The processed and returned records of a partition. Written by the consumer, read by the member's task.
#[derive(Debug)]
pub(crate) struct CommitPosition {
    /// The offset to commit: all records below are processed.
    done: AtomicU64,
    /// The offset after the last taken record. A returned record counts as taken once the application asks for the next
    /// one.
    taken: AtomicU64,
    /// Start and end of the skipped offsets that follow the last batch for the application. They contain only control
    /// batches, empty batches or filtered records, so a commit may advance past them.
    passed: Mutex<(Offset, Offset)>,
    /// The number of `PartitionLease`s, each for a batch or revocation that the application is processing. Increased
    /// only under the fetcher's lock, so that no records of a revoked partition are returned.
    holds: AtomicU32,
    /// Whether the partition is revoked. The remaining records of its batch are not returned then.
    is_revoked: AtomicBool,
}

impl CommitPosition {
    /// Starts at `start`; `None` if no broker has resolved the start position yet.
    pub(crate) fn new(start: Option<Offset>) -> Arc<Self> {
        let progress = Self {
            done: AtomicU64::new(UNKNOWN),
            taken: AtomicU64::new(0),
            passed: Mutex::new((Offset::ZERO, Offset::ZERO)),
            holds: AtomicU32::new(0),
            is_revoked: AtomicBool::new(false),
        };
        progress.reset(start);
        Arc::new(progress)
    }

    /// Returns the offset to commit; `None` if no broker has resolved the start position yet.
    pub(crate) fn done(&self) -> Option<Offset> {
        let done = Some(self.done.load(Ordering::Acquire)).filter(|done| *done != UNKNOWN).map(Offset::new)?;
        let (last, passed) = *self.passed.lock();
        // If all returned records are processed, the skipped ones after them count as processed too.
        Some(if done == last { passed.max(done) } else { done })
    }

    /// Notes that a batch with records for the application was buffered. `next` is the offset after that batch.
    pub(crate) fn found(&self, next: Offset) {
        *self.passed.lock() = (next, next);
    }

    /// Notes that the offsets from the last buffered batch up to `next` contain no records for the application.
    pub(crate) fn pass(&self, next: Offset) {
        self.passed.lock().1 = next;
    }

    /// Checks whether the application has taken records that are not marked as processed.
    pub(crate) fn has_taken_more(&self) -> bool {
        self.done().is_some_and(|done| self.taken.load(Ordering::Acquire) > done.get())
    }

    /// Resets the progress to another start offset.
    pub(crate) fn reset(&self, start: Option<Offset>) {
        self.taken.store(0, Ordering::Release);
        self.found(start.unwrap_or(Offset::ZERO));
        self.done.store(start.map_or(UNKNOWN, Offset::get), Ordering::Release);
    }

    /// Notes that the application has taken all records below `next`.
    pub(crate) fn take(&self, next: Offset) {
        self.taken.store(next.get(), Ordering::Release);
    }

    /// Marks all taken records as processed.
    pub(crate) fn finish(&self) {
        self.mark(Offset::new(self.taken.load(Ordering::Acquire)));
    }

    /// Sets the offset to commit, even to a lower one.
    pub(crate) fn set_done(&self, next: Offset) {
        self.done.store(next.get(), Ordering::Release);
    }

    /// Marks all records below `next` as processed.
    pub(crate) fn mark(&self, next: Offset) {
        let further = |done| (done == UNKNOWN || done < next.get()).then_some(next.get());
        if next > Offset::ZERO {
            // Fails if the offset to commit is already higher.
            let _ = self.done.fetch_update(Ordering::AcqRel, Ordering::Acquire, further);
        }
    }

    // The application changes `holds` and then reads `is_revoked`; the member's task writes `is_revoked` and then
    // reads `holds`. So at least one of them sees the other's change.

    pub(crate) fn is_held(&self) -> bool {
        self.holds.load(Ordering::SeqCst) > 0
    }

    pub(crate) fn revoke(&self) {
        self.is_revoked.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::SeqCst)
    }
}

/// Keeps a partition assigned while the application processes its records.
#[derive(Debug)]
pub(crate) struct PartitionLease {
    pub(crate) progress: Arc<CommitPosition>,
    /// Notifies the task of the group member that a revoked partition may be free.
    member_wake: Arc<Notify>,
}

impl PartitionLease {
    /// Must be called under the fetcher's lock.
    pub(crate) fn new(progress: Arc<CommitPosition>, member_wake: &Arc<Notify>) -> Self {
        progress.holds.fetch_add(1, Ordering::SeqCst);
        Self { progress, member_wake: Arc::clone(member_wake) }
    }
}

impl Drop for PartitionLease {
    fn drop(&mut self) {
        self.progress.holds.fetch_sub(1, Ordering::SeqCst);
        if self.progress.is_revoked() {
            self.member_wake.notify_one();
        }
    }
}
