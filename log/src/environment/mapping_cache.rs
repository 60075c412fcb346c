//! Bounds the memory mappings of all logs of a broker.
//!
//! The kernel limits the number of mappings (`vm.max_map_count`), and keeps 2 MiB of page tables for each GiB that was
//! read through one, until it is unmapped. So the cache owns the mappings, and segments refer to them weakly. Above a
//! limit, it evicts mappings that were not used recently (the second-chance algorithm). A hit takes no lock of the
//! cache, and a reader that holds bytes of an evicted mapping keeps that mapping alive.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};

/// An amount of cached mappings: what a [`MappingCache`] holds, or may hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Weight {
    /// Mappings of sealed segments and of their indexes. Those of active segments are not counted, because their number
    /// depends on the partitions and not on the retained data.
    pub(crate) mappings: u64,
    /// For each segment, the bytes from the first to the last position that was read.
    pub(crate) bytes: u64,
}

/// The default limits: an eighth of the kernel's default for mappings, and 128 MiB of page tables.
const LIMITS: Weight = Weight { mappings: 8_000, bytes: 64 << 30 };

/// The mappings of the segments that were read recently. Clones share the cache.
#[derive(Clone)]
pub struct MappingCache(Arc<Mutex<Queue>>);

struct Queue {
    limits: Weight,
    /// The sum of the weights in `entries`.
    used: Weight,
    /// The queue of entries, by [`Entry::ticket`].
    entries: BTreeMap<u64, (AnyEntry, Weight)>,
    next_ticket: u64,
    evictions: u64,
}

type AnyEntry = Arc<Entry<dyn Send + Sync>>;

/// A value in the cache.
#[derive(Debug)]
pub(crate) struct Entry<T: ?Sized> {
    /// Set by each use, and cleared when the entry moves to the back of the queue. It is only a hint, so its ordering
    /// is relaxed.
    is_used: AtomicBool,
    /// The entry's place in the queue. Tickets are never reused. Accessed only under the cache's lock.
    ticket: AtomicU64,
    pub(crate) value: T,
}

/// A weak reference to a value in the cache. Dropping it removes the value, so that a deleted file is freed at once.
#[derive(Debug)]
pub(crate) struct Cached<T> {
    cache: MappingCache,
    entry: Weak<Entry<T>>,
}

impl Default for MappingCache {
    fn default() -> Self {
        let used = Weight::default();
        let entries = BTreeMap::new();
        Self(Arc::new(Mutex::new(Queue { limits: LIMITS, used, entries, next_ticket: 0, evictions: 0 })))
    }
}

impl MappingCache {
    /// Sets the limits of [`MappingCache::mappings`] and [`MappingCache::bytes`].
    pub fn set_limits(&self, mappings: u64, bytes: u64) {
        let mut queue = self.0.lock();
        queue.limits = Weight { mappings, bytes };
        trim(queue);
    }

    /// Returns the number of cached mappings of sealed segments and their indexes.
    #[must_use]
    pub fn mappings(&self) -> u64 {
        self.0.lock().used.mappings
    }

    /// Returns an upper bound of the bytes that were read through the cached mappings, and so have page tables.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.lock().used.bytes
    }

    /// Returns how often a limit has caused an eviction.
    #[must_use]
    pub fn evictions(&self) -> u64 {
        self.0.lock().evictions
    }

    /// Adds a value that holds `mappings` mappings. Also returns the entry itself, since it may be evicted at once.
    pub(crate) fn insert<T: Send + Sync + 'static>(&self, value: T, mappings: u64) -> (Cached<T>, Arc<Entry<T>>) {
        let entry = Arc::new(Entry { is_used: AtomicBool::new(false), ticket: AtomicU64::new(0), value });
        let mut queue = self.0.lock();
        queue.used.mappings += mappings;
        queue.push_back(Arc::clone(&entry) as AnyEntry, Weight { mappings, bytes: 0 });
        trim(queue);
        (Cached { cache: self.clone(), entry: Arc::downgrade(&entry) }, entry)
    }
}

impl<T> Cached<T> {
    /// Returns the entry, unless it was evicted.
    pub(crate) fn get(&self) -> Option<Arc<Entry<T>>> {
        let entry = self.entry.upgrade()?;
        entry.is_used.store(true, Ordering::Relaxed);
        Some(entry)
    }

    /// Raises the bytes that count for the entry to `bytes`. Returns `false` if the entry was evicted before.
    pub(crate) fn charge(&self, bytes: u64) -> bool {
        let Some(entry) = self.entry.upgrade() else { return false };
        let mut queue = self.cache.0.lock();
        let Some((_, weight)) = queue.entries.get_mut(&entry.ticket.load(Ordering::Relaxed)) else { return false };
        let more = bytes.saturating_sub(weight.bytes);
        weight.bytes += more;
        queue.used.bytes += more;
        trim(queue);
        true
    }
}

impl<T> Drop for Cached<T> {
    fn drop(&mut self) {
        // `entry` outlives the lock, so the file is unmapped after the lock is released.
        let Some(entry) = self.entry.upgrade() else { return };
        let mut queue = self.cache.0.lock();
        if let Some((_, weight)) = queue.entries.remove(&entry.ticket.load(Ordering::Relaxed)) {
            queue.release(weight);
        }
    }
}

/// Evicts entries until the cache is within its limits. Unmaps them after releasing the lock, as that can be slow.
fn trim(mut queue: MutexGuard<'_, Queue>) {
    let evicted: Vec<AnyEntry> = std::iter::from_fn(|| queue.evict()).collect();
    drop(queue);
    drop(evicted);
}

impl Queue {
    /// Removes an entry that counts towards an exceeded limit. Returns `None` if no limit is exceeded.
    fn evict(&mut self) -> Option<AnyEntry> {
        let too_many = self.used.mappings > self.limits.mappings;
        let too_large = self.used.bytes > self.limits.bytes;
        if !too_many && !too_large {
            return None;
        }
        // After one round, no entry gets another chance, so that busy readers cannot prolong the search.
        let round = self.entries.len();
        for turn in 0..2 * round {
            let (_, (entry, weight)) = self.entries.pop_first()?;
            let counts = (too_many && weight.mappings > 0) || (too_large && weight.bytes > 0);
            if counts && (turn >= round || !entry.is_used.swap(false, Ordering::Relaxed)) {
                self.evictions += 1;
                self.release(weight);
                return Some(entry);
            }
            self.push_back(entry, weight);
        }
        None
    }

    fn push_back(&mut self, entry: AnyEntry, weight: Weight) {
        entry.ticket.store(self.next_ticket, Ordering::Relaxed);
        self.entries.insert(self.next_ticket, (entry, weight));
        self.next_ticket += 1;
    }

    fn release(&mut self, weight: Weight) {
        self.used.mappings -= weight.mappings;
        self.used.bytes -= weight.bytes;
    }
}

impl fmt::Debug for MappingCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MappingCache").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_in_use_outlasts_a_scan_of_others() {
        let cache = MappingCache::default();
        cache.set_limits(4, u64::MAX);
        let mut scanned: Vec<_> = (0..5).map(|number| cache.insert(number, 1).0).collect();
        let (hot, _) = cache.insert(100, 1);
        for number in 5..50 {
            assert!(hot.get().is_some(), "evicted before entry {number}");
            scanned.push(cache.insert(number, 1).0);
        }
        assert_eq!((cache.mappings(), cache.evictions()), (4, 47));
        drop((scanned, hot));
        assert_eq!(cache.mappings(), 0);
    }

    #[test]
    fn each_limit_evicts_only_what_counts_towards_it() {
        let cache = MappingCache::default();
        cache.set_limits(2, 10);
        let (active, index) = (cache.insert((), 0).0, cache.insert((), 2).0);
        assert!(active.charge(10));
        let other = cache.insert((), 2).0;
        assert!(active.get().is_some() && index.get().is_none());
        assert!(active.charge(11));
        assert!(active.get().is_none() && other.get().is_some() && !active.charge(12));
        assert_eq!((cache.mappings(), cache.bytes()), (2, 0));
    }
}
