//! The readers' view of a log: an immutable snapshot that the writer replaces as a whole.

pub(crate) mod lookup;

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tidelog_proto::ids::{Offset, RaftIndex};

use crate::damage::Damage;
use crate::segment::committed_end::{CommittedEnd, FrameEnds};
use crate::segment::{Segment, SegmentContext};

/// A snapshot of a log. The writer publishes a new one after every change. A reader keeps the one that it loaded.
#[derive(Clone, Debug)]
pub(crate) struct LogView {
    /// All segments, sorted by base index; the last is the active one. Never empty.
    pub(crate) segments: Arc<[Arc<Segment>]>,
    pub(crate) log_start_offset: Offset,
    /// The first entry that Raft can read. Earlier entries may be deleted or compacted.
    pub(crate) raft_start: RaftIndex,
    /// All records below this offset have been compacted.
    pub(crate) compacted_to: Offset,
    /// The end of the written entries. The newest of them may not be durable yet.
    pub(crate) end: LogEnd,
    /// The number of truncations. A reader uses it to detect a truncation that happened while it was copying bytes.
    pub(crate) truncations: u64,
}

/// The end of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogEnd {
    /// Offset of the next record.
    pub(crate) offset: Offset,
    /// Raft index of the next entry.
    pub(crate) index: RaftIndex,
    pub(crate) active_bytes: u64,
    /// Append time of the active segment's first entry. `None` if none of the segment's entries has an append time.
    pub(crate) first_append_time_ms: Option<i64>,
    /// Append time of the log's last entry; `i64::MIN` if the log is empty.
    pub(crate) last_append_time_ms: i64,
}

impl LogView {
    /// Returns the number of the last segment that starts at or before `offset`.
    pub(crate) fn segment_of_offset(&self, offset: Offset) -> usize {
        self.segments.partition_point(|segment| segment.base_offset() <= offset).saturating_sub(1)
    }

    /// Returns the number of the last segment that starts at or before `index`.
    pub(crate) fn segment_of_index(&self, index: RaftIndex) -> usize {
        self.segments.partition_point(|segment| segment.base_index() <= index).saturating_sub(1)
    }

    /// Returns how many bytes of a segment are visible to readers of this view.
    pub(crate) fn segment_bytes(&self, number: usize) -> u64 {
        self.segments
            .get(number)
            .map_or(0, |segment| segment.summary.map_or(self.end.active_bytes, |summary| summary.log_bytes))
    }

    /// Returns the first offset after a segment.
    pub(crate) fn segment_end_offset(&self, number: usize) -> Offset {
        self.segments.get(number + 1).map_or(self.end.offset, |next| next.base_offset())
    }
}

/// Holds the newest view. The lock covers only the copy of a pointer.
///
/// `ArcSwap` is slower here: each store visits a slot of every thread, and the one thread that writes all logs stores a
/// view for each append.
#[derive(Debug)]
pub(crate) struct CurrentView(Mutex<Arc<LogView>>);

impl CurrentView {
    pub(crate) fn new(view: LogView) -> Self {
        Self(Mutex::new(Arc::new(view)))
    }

    pub(crate) fn load(&self) -> Arc<LogView> {
        Arc::clone(&self.0.lock())
    }

    pub(crate) fn store(&self, view: Arc<LogView>) {
        let old = std::mem::replace(&mut *self.0.lock(), view);
        // This may unmap segments, so it happens outside the lock.
        drop(old);
    }
}

/// State shared by the writer and all readers of a log.
#[derive(Debug)]
pub(crate) struct SharedLog {
    pub(crate) context: Arc<SegmentContext>,
    /// The current snapshot of the log. Only the writer replaces it.
    pub(crate) view: CurrentView,
    /// The committed end, which never decreases. Written by `LogReader::advance_committed`.
    pub(crate) committed: Mutex<CommittedEnd>,
    /// Keeps a truncation from running while the committed end advances, so that committed entries are never truncated.
    pub(crate) truncation_lock: Mutex<()>,
    /// Where the newest frames end, so that the committed end can advance without reading the segment.
    pub(crate) frame_ends: Mutex<FrameEnds>,
    /// Whether synced entries stay in the page cache. It is only a hint, so its ordering is relaxed.
    pub(crate) expects_reads: AtomicBool,
    /// The callback to which readers report damage. Set once.
    pub(crate) listener: OnceLock<DamageListener>,
    /// The callback to which the writer reports that it is poisoned. Set once.
    pub(crate) poison_listener: OnceLock<PoisonListener>,
    /// The segments and bytes that the writer has freed since `LogReader::take_freed`.
    pub(crate) freed: Mutex<(u64, u64)>,
}

impl SharedLog {
    /// Returns the committed end.
    pub(crate) fn committed(&self) -> CommittedEnd {
        *self.committed.lock()
    }
}

/// A callback that is invoked whenever a reader finds damage in a log.
pub(crate) struct DamageListener(pub(crate) Box<dyn Fn(&Damage) + Send + Sync>);

impl fmt::Debug for DamageListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DamageListener").finish()
    }
}

/// A callback that receives the cause for which a log is poisoned.
pub(crate) struct PoisonListener(pub(crate) Box<dyn Fn(String) + Send + Sync>);

impl fmt::Debug for PoisonListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PoisonListener").finish()
    }
}

impl SharedLog {
    /// Counts sealed segments that were deleted, or replaced by `successor`.
    pub(crate) fn note_freed(&self, gone: &[Arc<Segment>], successor: Option<&Arc<Segment>>) {
        let bytes = |segment: &Arc<Segment>| segment.summary.map_or(0, |summary| summary.log_bytes);
        let mut freed = self.freed.lock();
        freed.0 += (gone.len() - usize::from(successor.is_some())) as u64;
        freed.1 += gone.iter().map(bytes).sum::<u64>().saturating_sub(successor.map_or(0, bytes));
    }

    pub(crate) fn report(&self, damage: &Damage) {
        if let Some(DamageListener(listen)) = self.listener.get() {
            listen(damage);
        }
    }
}
