//! Checks that published bytes (bytes that a reader received as a slice of a mapping) never change while the reader
//! holds them.
//!
//! On a real machine a slice of a mapping is the page cache itself. Changing those bytes is undefined behaviour, and
//! truncating the file below them causes SIGBUS. Tests on a real machine would not notice these errors; the simulated
//! machine panics immediately.

use std::ops::Range;
use std::sync::{Arc, Weak};

/// The entries of dropped slices are removed from `handed_out` only once it has at least this length.
const SWEEP_MIN: usize = 16;

/// A copy of the file bytes that a reader received from a mapping. The reader's slice owns the copy.
#[derive(Debug)]
pub(super) struct PublishedBytes {
    pub(super) position_bytes: u64,
    pub(super) content: Vec<u8>,
}

/// The ranges of one file that readers have received as slices of a mapping.
#[derive(Debug, Default)]
pub(super) struct PublishedRanges {
    handed_out: Vec<Weak<PublishedBytes>>,
    /// Length of `handed_out` at which dropped slices are removed.
    sweep_at: usize,
    /// The highest end position of the ranges given to readers. Most writes start after it, so they need no check for
    /// overlap.
    end_bytes: u64,
}

impl PublishedRanges {
    /// Remembers a range that a reader holds.
    pub(super) fn note(&mut self, bytes: &Arc<PublishedBytes>) {
        if self.handed_out.len() >= self.sweep_at {
            self.handed_out.retain(|bytes| bytes.strong_count() > 0);
            self.sweep_at = SWEEP_MIN.max(2 * self.handed_out.len());
        }
        self.handed_out.push(Arc::downgrade(bytes));
        self.end_bytes = self.end_bytes.max(range_of(&bytes.content, bytes.position_bytes).end);
    }

    /// Returns a range that a reader still holds and that this write would change, if any.
    pub(super) fn changed_by(&self, written: &[u8], position_bytes: u64) -> Option<Range<u64>> {
        if position_bytes >= self.end_bytes {
            return None;
        }
        let written_range = range_of(written, position_bytes);
        self.handed_out.iter().filter_map(Weak::upgrade).find_map(|held| {
            let held_range = range_of(&held.content, held.position_bytes);
            let before = part_within(&held.content, held.position_bytes, &written_range);
            let after = part_within(written, position_bytes, &held_range);
            (before != after).then_some(held_range)
        })
    }

    /// Returns a range that a reader still holds and that a truncation to `len_bytes` would cut, if any.
    pub(super) fn cut_by(&self, len_bytes: u64) -> Option<Range<u64>> {
        let mut held = self.handed_out.iter().filter_map(Weak::upgrade);
        held.find_map(|held| Some(range_of(&held.content, held.position_bytes)).filter(|range| range.end > len_bytes))
    }
}

fn range_of(bytes: &[u8], position_bytes: u64) -> Range<u64> {
    position_bytes..position_bytes + bytes.len() as u64
}

/// Returns the part of `bytes` that lies in the file range `range`, which may be empty. `bytes` starts at
/// `position_bytes` in the file.
fn part_within<'a>(bytes: &'a [u8], position_bytes: u64, range: &Range<u64>) -> &'a [u8] {
    let index =
        |position: u64| usize::try_from(position.saturating_sub(position_bytes)).unwrap_or(usize::MAX).min(bytes.len());
    &bytes[index(range.start)..index(range.end)]
}
