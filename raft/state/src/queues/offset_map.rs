//! A map from offsets to small values. It uses about 8 bytes per entry.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use prost::encoding::{decode_varint, encode_varint};
use tidelog_proto::ids::Offset;

/// The maximum number of entries in a chunk. It bounds the cost of an update, which may copy and scan a whole chunk.
const CHUNK_ENTRIES_MAX: usize = 512;

/// Each entry is one `u64`. This many low bits hold the value. The high bits hold the offset, relative to the chunk's
/// base offset.
const VALUE_BITS: u32 = 48;
const DISTANCE_MAX: u64 = u64::MAX >> VALUE_BITS;

/// A sorted map from offsets to values of 48 bits. Clones share all chunks that neither of them has changed.
#[derive(Clone, Debug, Default)]
pub struct OffsetMap {
    /// The chunks, keyed by base offset. No chunk is empty, and each ends below the base offset of the next.
    chunks: Arc<BTreeMap<u64, Chunk>>,
    len: usize,
}

#[derive(Clone, Debug)]
struct Chunk {
    entries: Arc<Vec<u64>>,
    value_min: u64,
}

impl OffsetMap {
    /// The largest value that the map can store.
    pub const VALUE_MAX: u64 = (1 << VALUE_BITS) - 1;

    /// Returns the number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Checks whether the map is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns an upper bound in bytes for both the encoded size and the memory use.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.len * 10 + self.chunk_bytes()
    }

    /// Returns the memory overhead of the chunks, not counting their entries.
    pub(super) fn chunk_bytes(&self) -> usize {
        self.chunks.len() * 96
    }

    /// Returns the value of an offset.
    #[must_use]
    pub fn get(&self, offset: Offset) -> Option<u64> {
        let (base, chunk) = self.chunks.range(..=offset.get()).next_back()?;
        let (found, value) = unpack(*base, *chunk.entries.get(chunk.place(*base, offset))?);
        (found == offset).then_some(value)
    }

    /// Returns the lowest offset.
    #[must_use]
    pub fn first(&self) -> Option<Offset> {
        self.iter().next().map(|(offset, _)| offset)
    }

    /// Lists the entries by offset.
    pub fn iter(&self) -> impl Iterator<Item = (Offset, u64)> {
        self.iter_from(Offset::ZERO)
    }

    /// Lists the entries at and above an offset.
    pub fn iter_from(&self, from: Offset) -> impl Iterator<Item = (Offset, u64)> {
        self.chunks.range(self.base_at(from).unwrap_or(0)..).flat_map(move |(base, chunk)| {
            chunk.entries[chunk.place(*base, from)..].iter().map(|entry| unpack(*base, *entry))
        })
    }

    /// Returns the smallest value.
    #[must_use]
    pub fn value_min(&self) -> Option<u64> {
        self.chunks.values().map(|chunk| chunk.value_min).min()
    }

    /// Returns the offsets of the `count` entries with the smallest values, ordered by value and then by offset.
    /// Ignores entries whose value exceeds `value_max`.
    #[must_use]
    pub fn smallest(&self, value_max: u64, count: usize) -> Vec<Offset> {
        // The lower bound of each chunk has the type of an entry, so that both sorts share their code.
        let lower_bounds = self.chunks.iter().map(|(base, chunk)| (chunk.value_min, Offset::new(*base)));
        let mut chunks: Vec<_> = lower_bounds.filter(|(value_min, _)| *value_min <= value_max).collect();
        chunks.sort_unstable();
        let mut found = Vec::new();
        let mut bound = (value_max, Offset::MAX);
        for (value_min, base) in chunks {
            if (value_min, base) > bound {
                break;
            }
            let entries = self.chunks[&base.get()].entries.iter().map(|entry| unpack(base.get(), *entry));
            found.extend(entries.map(|(offset, value)| (value, offset)).filter(|entry| *entry <= bound));
            if found.len() > 2 * count {
                bound = *found.select_nth_unstable(count).1;
                found.truncate(count);
            }
        }
        found.sort_unstable();
        found.into_iter().take(count).map(|(_, offset)| offset).collect()
    }

    /// Sets the value of an offset, capped at [`OffsetMap::VALUE_MAX`].
    pub fn insert(&mut self, offset: Offset, value: u64) {
        self.remove(offset..offset.next());
        self.len += 1;
        let value = value.min(Self::VALUE_MAX);
        let base = self.base_at(offset).filter(|base| offset.get() - base <= DISTANCE_MAX);
        // A new chunk gets a base below `offset` if possible, so that slightly lower offsets inserted later fit into
        // the same chunk.
        let base = base.unwrap_or_else(|| self.free_base(offset));
        let chunks = Arc::make_mut(&mut self.chunks);
        let chunk = chunks.entry(base).or_insert_with(|| Chunk::new(Vec::new()));
        let place = chunk.place(base, offset);
        let entries = Arc::make_mut(&mut chunk.entries);
        if entries.len() == entries.capacity() {
            entries.reserve_exact(entries.len() / 8 + 1);
        }
        entries.insert(place, (offset.get() - base) << VALUE_BITS | value);
        chunk.value_min = chunk.value_min.min(value);
        if entries.len() > CHUNK_ENTRIES_MAX {
            // Split at the new entry if it is in the upper half. Inserting in ascending order then produces full chunks
            // instead of half-empty ones.
            let (lower, upper) = entries.split_at(place.max(CHUNK_ENTRIES_MAX / 2));
            let distance = lower.last().map_or(0, |entry| (entry >> VALUE_BITS) + 1);
            let upper = Chunk::new(upper.iter().map(|entry| entry - (distance << VALUE_BITS)).collect());
            *chunk = Chunk::new(lower.to_vec());
            chunks.insert(base + distance, upper);
        }
    }

    /// Removes a range of offsets.
    pub fn remove(&mut self, range: Range<Offset>) {
        while !self.is_empty() {
            let first = self.iter_from(range.start).next().filter(|(offset, _)| *offset < range.end);
            let Some(base) = first.and_then(|(offset, _)| self.base_at(offset)) else { return };
            self.retain_in(base, |offset, _| !range.contains(&offset));
        }
    }

    /// Removes all entries whose value is below `value_min`.
    pub fn remove_values_below(&mut self, value_min: u64) {
        let chunks = self.chunks.iter().filter(|(_, chunk)| chunk.value_min < value_min);
        for base in chunks.map(|(base, _)| *base).collect::<Vec<_>>() {
            self.retain_in(base, |_, value| value >= value_min);
        }
    }

    /// Encodes the map, as `raft/state/proto/queues.proto` describes it.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut next = 0;
        let mut previous = 0;
        for (offset, value) in self.iter() {
            encode_varint(offset.get() - next, &mut bytes);
            encode_varint((value.abs_diff(previous) << 1) - u64::from(value < previous), &mut bytes);
            next = offset.get() + 1;
            previous = value;
        }
        bytes
    }

    /// Decodes a map; `None` if the bytes are malformed, or an offset or value is out of range.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut map = Self::default();
        let mut next = 0_u64;
        let mut previous = 0_u64;
        while !bytes.is_empty() {
            let offset = next.checked_add(decode_varint(&mut bytes).ok()?).filter(|sum| *sum < Offset::MAX.get())?;
            let zigzag = decode_varint(&mut bytes).ok()?;
            let difference = zigzag.div_ceil(2);
            let value =
                if zigzag & 1 == 1 { previous.checked_sub(difference) } else { previous.checked_add(difference) };
            next = offset + 1;
            previous = value.filter(|value| *value <= Self::VALUE_MAX)?;
            map.insert(Offset::new(offset), previous);
        }
        Some(map)
    }

    fn base_at(&self, offset: Offset) -> Option<u64> {
        self.chunks.range(..=offset.get()).next_back().map(|(base, _)| *base)
    }

    /// Picks the base offset of a new chunk that will hold `offset`. No existing chunk may cover `offset`.
    fn free_base(&self, offset: Offset) -> u64 {
        let free_from = self.base_at(offset).map_or(0, |base| base + DISTANCE_MAX + 1);
        free_from.max(offset.get() & !DISTANCE_MAX)
    }

    fn retain_in(&mut self, base: u64, keep: impl Fn(Offset, u64) -> bool) {
        let chunks = Arc::make_mut(&mut self.chunks);
        let Some(chunk) = chunks.remove(&base) else { return };
        let mut entries = Arc::unwrap_or_clone(chunk.entries);
        self.len -= entries.len();
        entries.retain(|entry| {
            let (offset, value) = unpack(base, *entry);
            keep(offset, value)
        });
        self.len += entries.len();
        if !entries.is_empty() {
            entries.shrink_to_fit();
            chunks.insert(base, Chunk::new(entries));
        }
    }
}

impl Chunk {
    fn new(entries: Vec<u64>) -> Self {
        let value_min = entries.iter().map(|entry| entry & OffsetMap::VALUE_MAX).min().unwrap_or(u64::MAX);
        Self { entries: Arc::new(entries), value_min }
    }

    /// Returns the position in `entries` of the first entry at or above `offset`.
    fn place(&self, base: u64, offset: Offset) -> usize {
        self.entries.partition_point(|entry| unpack(base, *entry).0 < offset)
    }
}

const fn unpack(base: u64, entry: u64) -> (Offset, u64) {
    (Offset::new(base + (entry >> VALUE_BITS)), entry & OffsetMap::VALUE_MAX)
}

impl PartialEq for OffsetMap {
    /// Compares entries rather than chunks, because equal maps may be divided into chunks differently.
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for OffsetMap {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn the_map_agrees_with_a_btree(
            stride in prop_oneof![Just(1_u64), Just(70), Just(40_000)],
            steps in proptest::collection::vec((0..20, 0_u64..3000, 0_u64..1000), 0..2500),
        ) {
            let (mut map, mut model) = (OffsetMap::default(), BTreeMap::new());
            for (kind, place, value) in steps {
                let offset = Offset::new(place * stride);
                if kind == 0 {
                    let range = offset..offset + value % 8 * stride;
                    model.retain(|offset, _| !range.contains(offset));
                    map.remove(range);
                } else {
                    prop_assert_eq!(map.get(offset), model.insert(offset, value));
                    map.insert(offset, value);
                }
            }
            let earlier = map.clone();
            map.remove_values_below(100);
            prop_assert!(earlier.iter().eq(model.clone()));
            model.retain(|_, value| *value >= 100);
            prop_assert!(map.iter().eq(model.clone()));
            prop_assert_eq!((map.len(), map.value_min()), (model.len(), model.values().copied().min()));
            let mut smallest: Vec<Offset> = model.keys().copied().filter(|offset| model[offset] <= 600).collect();
            smallest.sort_by_key(|offset| model[offset]);
            smallest.truncate(50);
            prop_assert_eq!(map.smallest(600, 50), smallest);
            prop_assert!(map.encode().len() <= map.bytes());
            prop_assert_eq!(OffsetMap::decode(&map.encode()), Some(map));
        }
    }

    #[test]
    fn entries_share_chunks_in_any_order() {
        for offsets in [(0..5000).collect::<Vec<u64>>(), (0..5000).rev().collect()] {
            let mut map = OffsetMap::default();
            offsets.into_iter().for_each(|offset| map.insert(Offset::new(100_000 + offset), offset));
            assert!(map.bytes() < 5000 * 11, "{}", map.bytes());
        }
    }
}
