//! A cache of the newest entries of a group's log.
//!
//! openraft reads each entry several times right after the append: once per follower, and once to apply it. An entry
//! that is not written yet exists only here. An entry leaves once it is applied and sent, so that the next ones reuse its
//! memory.

use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use openraft::entry::RaftEntry;

use crate::consensus::entry::LogEntry;

/// For how many entries an empty cache keeps memory.
const IDLE_CAPACITY: usize = 4;

/// The memory limit that all entry caches on a broker share, and how much of it they use.
#[derive(Debug)]
pub(crate) struct TailBudget {
    bytes_max: u64,
    /// The bytes cached by all groups together. Relaxed ordering suffices, because no other data depends on this
    /// counter.
    used_bytes: AtomicU64,
}

impl TailBudget {
    /// Creates a budget with nothing used. While usage exceeds `bytes_max`, groups evict entries that are already in
    /// the log. Entries that are not written yet stay cached regardless of the limit.
    #[must_use]
    pub(crate) fn new(bytes_max: u64) -> Arc<Self> {
        Arc::new(Self { bytes_max, used_bytes: AtomicU64::new(0) })
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    fn is_exceeded(&self) -> bool {
        self.used_bytes() > self.bytes_max
    }
}

/// The newest entries of one group, without gaps.
#[derive(Debug)]
pub(crate) struct TailCache {
    budget: Arc<TailBudget>,
    entries: VecDeque<LogEntry>,
    /// For each stream to a follower, the first entry that it has not sent.
    cursors: Vec<Weak<AtomicU64>>,
}

impl TailCache {
    pub(crate) fn new(budget: Arc<TailBudget>) -> Self {
        Self { budget, entries: VecDeque::new(), cursors: Vec::new() }
    }

    /// Returns a cursor at index `from`. While it exists and the budget lasts, the entries from its index on stay.
    pub(crate) fn cursor(&mut self, from: u64) -> Arc<AtomicU64> {
        let cursor = Arc::new(AtomicU64::new(from));
        self.cursors.retain(|cursor| cursor.strong_count() > 0);
        self.cursors.push(Arc::downgrade(&cursor));
        cursor
    }

    /// Returns the index of the first cached entry.
    pub(crate) fn first_index(&self) -> Option<u64> {
        self.entries.front().map(RaftEntry::index)
    }

    /// Appends an encoded entry.
    pub(crate) fn push(&mut self, entry: LogEntry) {
        self.budget.used_bytes.fetch_add(bytes_of(&entry), Ordering::Relaxed);
        self.entries.push_back(entry);
    }

    /// Returns the entries from `from` (inclusive) to `to` (exclusive), or `None` if entry `from` is not cached. Stops
    /// at `bytes_max` bytes, but returns the first entry even if it is larger.
    pub(crate) fn read(&self, from: u64, to: u64, bytes_max: u64) -> Option<Vec<LogEntry>> {
        let skip = usize::try_from(from.checked_sub(self.first_index()?)?).ok()?;
        let mut bytes = 0;
        let fits = |entry: &&LogEntry| {
            let is_first = bytes == 0;
            bytes += bytes_of(entry);
            entry.index() < to && (is_first || bytes <= bytes_max)
        };
        let entries: Vec<_> = self.entries.iter().skip(skip).take_while(fits).cloned().collect();
        (!entries.is_empty()).then_some(entries)
    }

    /// Removes the entries from `from` on, after a truncation.
    pub(crate) fn cut(&mut self, from: u64) {
        while let Some(last) = self.entries.pop_back_if(|last| last.index() >= from) {
            self.give_back(&last);
        }
    }

    /// Evicts the oldest entries below `written_end` while the budget is exceeded.
    pub(crate) fn release(&mut self, written_end: u64) {
        while self.budget.is_exceeded()
            && let Some(first) = self.entries.pop_front_if(|first| first.index() < written_end)
        {
            self.give_back(&first);
        }
    }

    /// Removes the entries below `end`, which are written and applied, unless a cursor keeps them.
    pub(crate) fn forget(&mut self, end: u64) {
        let cursors = self.cursors.iter().filter_map(Weak::upgrade);
        let end = cursors.fold(end, |end, cursor| end.min(cursor.load(Ordering::Relaxed)));
        while let Some(first) = self.entries.pop_front_if(|first| first.index() < end) {
            self.give_back(&first);
        }
        if self.entries.is_empty() {
            self.entries.shrink_to(IDLE_CAPACITY);
        }
    }

    fn give_back(&self, entry: &LogEntry) {
        self.budget.used_bytes.fetch_sub(bytes_of(entry), Ordering::Relaxed);
    }
}

impl Drop for TailCache {
    fn drop(&mut self) {
        self.cut(0);
    }
}

/// Returns the memory that an entry takes.
fn bytes_of(entry: &LogEntry) -> u64 {
    (mem::size_of::<LogEntry>() + entry.frame().map_or(0, tidelog_proto::frame::Frame::frame_bytes)) as u64
}
