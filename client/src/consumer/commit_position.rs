//! Tracks how far a group member's application has processed a partition.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use tidelog_proto::ids::{Offset, PartitionId, TopicId};
use tokio::sync::Notify;

/// Stands in for the offset until a broker has resolved the start position. It is greater than any real offset.
const UNKNOWN: u64 = u64::MAX;

/// Tracks how far the application has read and processed a partition, to determine the offset to commit. The consumer
/// updates the tracker, and the membership task reads it.
#[derive(Debug)]
pub(crate) struct CommitPosition {
    /// The offset to commit. The application has processed all records below it.
    done: AtomicU64,
    /// The offset after the last taken record. A returned record counts as taken once the application asks for the next
    /// one.
    taken: AtomicU64,
    /// The offset that the group has committed. Written by the membership task, and by a transaction that commits.
    committed: AtomicU64,
    /// The range of offsets that the fetcher has skipped since it last buffered a batch. The range contains only
    /// control batches, empty batches, and aborted or filtered records, so a commit may advance past it.
    passed: Mutex<(Offset, Offset)>,
    /// The number of `PartitionLease`s: one for each batch or revocation event that the application is processing. The
    /// count leaves 0 only under the fetcher's lock, so a partition cannot be revoked between taking a batch and
    /// leasing it.
    holds: AtomicU32,
    /// Whether the partition is revoked. If so, the consumer discards the rest of the partition's current batch.
    is_revoked: AtomicBool,
}

impl CommitPosition {
    /// Creates the tracker with the group's committed offset, if it has one.
    pub(crate) fn new(start: Option<Offset>) -> Arc<Self> {
        let progress = Self {
            done: AtomicU64::new(UNKNOWN),
            taken: AtomicU64::new(0),
            committed: AtomicU64::new(start.map_or(UNKNOWN, Offset::get)),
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
        Some(self.past_skipped(done))
    }

    /// Returns the offset to commit if all taken records count as processed.
    pub(crate) fn taken(&self) -> Option<Offset> {
        Some(self.past_skipped(self.done()?.max(Offset::new(self.taken.load(Ordering::Acquire)))))
    }

    /// Moves an offset that follows all fetched records past the skipped batches after them.
    fn past_skipped(&self, next: Offset) -> Offset {
        let (last, passed) = *self.passed.lock();
        if next >= last { passed.max(next) } else { next }
    }

    /// Returns the offset that the group has committed, if any.
    pub(crate) fn committed(&self) -> Option<Offset> {
        Some(self.committed.load(Ordering::Acquire)).filter(|committed| *committed != UNKNOWN).map(Offset::new)
    }

    pub(crate) fn set_committed(&self, offset: Offset) {
        self.committed.store(offset.get(), Ordering::Release);
    }

    /// Notes that a batch with records for the application was buffered. `next` is the offset after that batch.
    pub(crate) fn found(&self, next: Offset) {
        *self.passed.lock() = (next, next);
    }

    /// Notes that the fetcher has skipped ahead to `next`, because nothing since the last buffered batch was meant for
    /// the application.
    pub(crate) fn pass(&self, next: Offset) {
        self.passed.lock().1 = next;
    }

    /// Notes that the application has taken all its records of the batch that ends before `next`. A filter or
    /// compaction may have left out the last ones, which count as skipped unless a later batch is buffered.
    pub(crate) fn pass_tail(&self, next: Offset) {
        let mut passed = self.passed.lock();
        if passed.0 == next {
            passed.0 = Offset::new(self.taken.load(Ordering::Acquire));
        }
    }

    /// Checks whether the application has taken records that are not marked as processed.
    pub(crate) fn has_taken_more(&self) -> bool {
        self.done().is_some_and(|done| self.taken.load(Ordering::Acquire) > done.get())
    }

    /// Checks whether the application has taken or processed records that `committed` does not cover.
    pub(crate) fn is_beyond(&self, committed: Option<Offset>) -> bool {
        let taken = Offset::new(self.taken.load(Ordering::Acquire));
        self.done().map(|done| done.max(taken)) > committed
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

    /// Sets the offset to commit, even if that moves it backwards.
    pub(crate) fn set_done(&self, next: Offset) {
        self.done.store(next.get(), Ordering::Release);
    }

    /// Marks all records below `next` as processed.
    pub(crate) fn mark(&self, next: Offset) {
        let further = |done| (done == UNKNOWN || done < next.get()).then_some(next.get());
        if next > Offset::ZERO {
            // The update fails if the offset to commit is already at or above `next`, which is fine.
            let _ = self.done.try_update(Ordering::AcqRel, Ordering::Acquire, further);
        }
    }

    // These methods use `SeqCst` so that a revoked partition is always released. The application changes `holds` and
    // then reads `is_revoked`, while the membership task writes `is_revoked` and then reads `holds`. At least one side
    // therefore sees the other's write.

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

/// The progress in a partition that the member has lost with its session. It can still advance, because the application
/// may hold a batch of the partition.
#[derive(Debug)]
pub(crate) struct LostPosition {
    pub(crate) key: (TopicId, PartitionId),
    pub(crate) progress: Arc<CommitPosition>,
    /// The last offset that the member has committed; `None` if the group had none.
    pub(crate) committed: Option<Offset>,
}

/// Keeps a partition assigned while the application processes its records.
#[derive(Debug)]
pub(crate) struct PartitionLease {
    pub(crate) progress: Arc<CommitPosition>,
    /// Wakes the membership task when the lease is dropped, so that the task can release a revoked partition.
    member_wake: Arc<Notify>,
}

impl PartitionLease {
    /// Takes a lease on a partition. The caller must hold the fetcher's lock.
    pub(crate) fn new(progress: Arc<CommitPosition>, member_wake: &Arc<Notify>) -> Self {
        progress.holds.fetch_add(1, Ordering::SeqCst);
        Self { progress, member_wake: Arc::clone(member_wake) }
    }
}

impl Clone for PartitionLease {
    /// Needs no lock, because this lease keeps the partition meanwhile.
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.progress), &self.member_wake)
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
