//! The mapping of a segment file. It lives in the broker's [`MappingCache`], which is charged for the part that is
//! read.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;

use crate::environment::mapping_cache::Cached;
use crate::environment::{Mapping, MappingCache};

/// How many bytes one page of page tables covers. Reads are charged in these steps.
const TABLE_BYTES: u64 = 2 * 1024 * 1024;

/// The mapping of a segment file, created by the first read and again after an eviction.
#[derive(Debug, Default)]
pub(super) struct SegmentMapping(RwLock<Option<Cached<Mapped>>>);

#[derive(Debug)]
struct Mapped {
    mapping: Arc<dyn Mapping>,
    /// The range that the cache is charged for. It only grows, and nothing else depends on it, so its ordering is
    /// relaxed.
    start_bytes: AtomicU64,
    end_bytes: AtomicU64,
}

impl SegmentMapping {
    /// Returns the mapping, if there is one of at least `len_bytes`.
    pub(super) fn get(&self, len_bytes: u64) -> Option<Arc<dyn Mapping>> {
        let entry = self.0.read().as_ref()?.get()?;
        Some(Arc::clone(&entry.value.mapping)).filter(|mapping| mapping.len_bytes() >= len_bytes)
    }

    /// Returns a mapping through which `range` can be read, and charges the cache for that range. If there is none,
    /// `map` creates one, which counts as `mappings` towards the cache's limit.
    pub(super) fn for_reading(
        &self,
        range: &Range<u64>,
        (cache, mappings): (&MappingCache, u64),
        map: impl FnOnce() -> io::Result<Arc<dyn Mapping>>,
    ) -> io::Result<Arc<dyn Mapping>> {
        let find = |cached: &Option<Cached<Mapped>>| {
            let cached = cached.as_ref()?;
            let entry = cached.get().filter(|entry| entry.value.mapping.len_bytes() >= range.end)?;
            entry.value.cover(range, cached).then(|| Arc::clone(&entry.value.mapping))
        };
        if let Some(mapping) = find(&self.0.read()) {
            return Ok(mapping);
        }
        let mut slot = self.0.write();
        if let Some(mapping) = find(&slot) {
            return Ok(mapping);
        }
        let mapped = Mapped { mapping: map()?, start_bytes: AtomicU64::new(u64::MAX), end_bytes: AtomicU64::new(0) };
        let (cached, entry) = cache.insert(mapped, mappings);
        entry.value.cover(range, &cached);
        *slot = Some(cached);
        Ok(Arc::clone(&entry.value.mapping))
    }

    /// Drops the mapping, so that the next read maps the file again.
    pub(super) fn discard(&self) {
        *self.0.write() = None;
    }
}

impl Mapped {
    /// Extends the charged range to `range`. Returns `false` if that is impossible because the mapping was evicted.
    fn cover(&self, range: &Range<u64>, cached: &Cached<Self>) -> bool {
        let order = Ordering::Relaxed;
        if self.start_bytes.load(order) <= range.start && range.end <= self.end_bytes.load(order) {
            return true;
        }
        let start = range.start - range.start % TABLE_BYTES;
        let end = range.end.next_multiple_of(TABLE_BYTES);
        let start = self.start_bytes.fetch_min(start, order).min(start);
        let end = self.end_bytes.fetch_max(end, order).max(end);
        cached.charge(end - start)
    }
}
