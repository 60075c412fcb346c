//! Run-length encoded lists of offsets, which take few bytes in memory and in the log.

use prost::encoding::{decode_varint, encode_varint};
use tidelog_proto::ids::Offset;

/// Consecutive offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// The first offset.
    pub start: Offset,
    /// The number of offsets, at least one.
    pub count: u64,
}

/// An ascending list of offsets, stored as runs of consecutive offsets. Adjacent runs are always merged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Runs(Vec<Run>);

impl Run {
    /// Returns the offset after the run.
    #[must_use]
    pub fn end(self) -> Offset {
        Offset::new(self.start.get().saturating_add(self.count))
    }
}

impl Runs {
    /// Appends an offset, which must be above all others.
    pub fn push(&mut self, offset: Offset) {
        match self.0.last_mut() {
            Some(last) if last.end() == offset => last.count += 1,
            _ => self.0.push(Run { start: offset, count: 1 }),
        }
    }

    /// Checks whether the list is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of offsets.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.iter().fold(0, |sum, run| sum.saturating_add(run.count))
    }

    /// Lists the runs.
    pub fn iter(&self) -> impl Iterator<Item = Run> {
        self.0.iter().copied()
    }

    /// Lists the offsets.
    pub fn offsets(&self) -> impl Iterator<Item = Offset> {
        self.iter().flat_map(|run| (run.start.get()..run.end().get()).map(Offset::new))
    }

    /// Encodes the list. Each run starts with a varint: the distance from the end of the previous run, shifted left by
    /// one bit. If the lowest bit is set, the length of the run follows; otherwise the run has one offset.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut end = 0;
        for run in self.iter() {
            let distance = run.start.get() - end;
            encode_varint(distance << 1 | u64::from(run.count > 1), &mut bytes);
            if run.count > 1 {
                encode_varint(run.count, &mut bytes);
            }
            end = run.end().get();
        }
        bytes
    }

    /// Decodes a list; `None` if the bytes are malformed or an offset is out of range.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut runs = Vec::new();
        let mut end = 0_u64;
        while !bytes.is_empty() {
            let first = decode_varint(&mut bytes).ok()?;
            let count = if first & 1 == 1 { decode_varint(&mut bytes).ok().filter(|count| *count > 1)? } else { 1 };
            let start = end.checked_add(first >> 1)?;
            if !runs.is_empty() && start == end {
                return None;
            }
            end = start.checked_add(count).filter(|end| *end <= Offset::MAX.get())?;
            runs.push(Run { start: Offset::new(start), count });
        }
        Some(Self(runs))
    }
}

impl FromIterator<Offset> for Runs {
    /// Collects offsets, which must arrive in ascending order.
    fn from_iter<I: IntoIterator<Item = Offset>>(offsets: I) -> Self {
        let mut runs = Self::default();
        offsets.into_iter().for_each(|offset| runs.push(offset));
        runs
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn consecutive_offsets_take_two_varints() {
        let runs: Runs = (1000..2000).map(Offset::new).collect();
        assert_eq!(runs.encode().len(), 4);
        assert_eq!(runs.count(), 1000);
    }

    #[test]
    fn malformed_runs_are_rejected() {
        // Decoding must reject truncated input, an explicit run length of 1, adjacent runs that are not merged, and an
        // offset that is out of range.
        for bytes in [&[0x80][..], &[1], &[1, 1], &[2, 0], &[0xff; 10]] {
            assert_eq!(Runs::decode(bytes), None, "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn runs_round_trip(offsets in proptest::collection::btree_set(0_u64..500, 0..200)) {
            let offsets: BTreeSet<Offset> = offsets.into_iter().map(Offset::new).collect();
            let runs: Runs = offsets.iter().copied().collect();
            prop_assert_eq!(runs.offsets().collect::<BTreeSet<_>>(), offsets);
            prop_assert_eq!(Runs::decode(&runs.encode()), Some(runs));
        }

        #[test]
        fn any_bytes_are_decoded_or_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            if let Some(runs) = Runs::decode(&bytes) {
                prop_assert!(runs.iter().all(|run| run.end() <= Offset::MAX));
            }
        }
    }
}
