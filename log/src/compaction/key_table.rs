//! A fixed-size hash table that maps each key to its last offset.

use siphasher::sip128::{Hasher128, SipHasher13};
use std::fmt;
use std::hash::Hasher;

use tidelog_proto::ids::Offset;

use crate::environment::Environment;

/// Maximum share of used slots, in percent. In a fuller table, probe sequences get long.
const FILL_PERCENT_MAX: usize = 75;

/// Marks a free slot. No record has this offset.
const FREE: u64 = u64::MAX;

/// An open-addressing table that maps record keys to offsets. It stores only a keyed 128-bit hash of each record key.
///
/// If two record keys collided, one of their records would be lost. The hash key is random in each round, so that
/// collisions cannot be constructed. The probability of a collision by chance is about n^2 / 2^129: below 10^-24 for a
/// million keys.
pub(super) struct KeyTable {
    slots: Vec<Slot>,
    used: usize,
    hash_key: [u8; 16],
}

impl fmt::Debug for KeyTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyTable").field("used", &self.used).finish_non_exhaustive()
    }
}

#[derive(Clone, Copy)]
struct Slot {
    hash: [u64; 2],
    offset: u64,
}

const FREE_SLOT: Slot = Slot { hash: [0; 2], offset: FREE };

impl KeyTable {
    /// Creates a table with two slots for each of `records`, but of at most `buffer_bytes`. It has at least one slot.
    pub(super) fn new(environment: &dyn Environment, records: u64, buffer_bytes: usize) -> Self {
        let wanted = usize::try_from(records.saturating_mul(2)).unwrap_or(usize::MAX);
        let slots = vec![FREE_SLOT; wanted.min(buffer_bytes / size_of::<Slot>()).max(1)];
        let mut hash_key = [0; 16];
        hash_key[..8].copy_from_slice(&environment.random_u64().to_le_bytes());
        hash_key[8..].copy_from_slice(&environment.random_u64().to_le_bytes());
        Self { slots, used: 0, hash_key }
    }

    /// Returns whether the table has room for `records` more keys. If the table is empty and still too small for the
    /// batch, it grows, so that every round makes progress.
    pub(super) fn make_room(&mut self, records: u32) -> bool {
        let wanted = self.used + records as usize;
        if wanted <= self.slots.len() * FILL_PERCENT_MAX / 100 {
            return true;
        }
        if self.used > 0 {
            return false;
        }
        self.slots = vec![FREE_SLOT; wanted * 100 / FILL_PERCENT_MAX + 1];
        true
    }

    /// Stores `offset` as the last offset of `key`. Offsets must be passed in rising order.
    pub(super) fn note(&mut self, key: &[u8], offset: Offset) {
        let hash = self.hash(key);
        let at = self.slot_of(hash);
        if let Some(slot) = self.slots.get_mut(at) {
            self.used += usize::from(slot.offset == FREE);
            *slot = Slot { hash, offset: offset.get() };
        }
    }

    /// Returns the last recorded offset of `key`.
    pub(super) fn last_offset(&self, key: &[u8]) -> Option<Offset> {
        let hash = self.hash(key);
        let slot = self.slots.get(self.slot_of(hash))?;
        (slot.offset != FREE && slot.hash == hash).then(|| Offset::new(slot.offset))
    }

    /// Finds the slot of `hash`, or the free slot for it. At least one slot is always free.
    fn slot_of(&self, hash: [u64; 2]) -> usize {
        let len = self.slots.len();
        #[expect(clippy::cast_possible_truncation, reason = "any bits of the hash are sufficient")]
        let start = hash[0] as usize % len;
        let matches = |at: &usize| self.slots[*at].offset == FREE || self.slots[*at].hash == hash;
        (start..len).chain(0..start).find(matches).unwrap_or(start)
    }

    fn hash(&self, key: &[u8]) -> [u64; 2] {
        let mut hasher = SipHasher13::new_with_key(&self.hash_key);
        hasher.write(key);
        let hash = hasher.finish128();
        [hash.h1, hash.h2]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::environment::RealEnvironment;

    #[test]
    fn table_returns_the_last_offset_of_each_key() {
        let mut table = KeyTable::new(&RealEnvironment::new(), 1000, 100 * size_of::<Slot>());
        assert!(table.make_room(75));
        for offset in 0..198_u64 {
            table.note(&(offset % 99).to_le_bytes(), Offset::new(offset));
        }
        for key in 0..99_u64 {
            assert_eq!(table.last_offset(&key.to_le_bytes()), Some(Offset::new(key + 99)));
        }
        assert_eq!(table.last_offset(b"none"), None);
        assert!(!table.make_room(1));
    }

    #[test]
    fn table_for_few_records_is_small_and_holds_them_all() {
        for records in 1..20 {
            let mut table = KeyTable::new(&RealEnvironment::new(), records, 32 << 20);
            for offset in 0..records {
                assert!(table.make_room(1));
                table.note(&offset.to_le_bytes(), Offset::new(offset));
            }
            assert!(table.slots.len() < 40);
        }
    }

    #[test]
    fn empty_table_grows_for_a_larger_batch() {
        let mut table = KeyTable::new(&RealEnvironment::new(), 1000, size_of::<Slot>());
        assert!(table.make_room(1000));
        for offset in 0..1000_u64 {
            table.note(&offset.to_le_bytes(), Offset::new(offset));
        }
        assert!((0..1000_u64).all(|key| table.last_offset(&key.to_le_bytes()) == Some(Offset::new(key))));
        assert!(!table.make_room(1));
    }
}
