//! Checks that published bytes (bytes that a reader received as a slice of a mapping) never change while the reader
//! holds them.
//!
//! On a real machine a slice of a mapping is the page cache itself. Changing those bytes is undefined behaviour, and
//! truncating the file below them causes SIGBUS. Tests on a real machine would not notice these errors; the simulated
//! machine panics immediately.

use std::ops::Range;
use std::sync::{Arc, Weak};

/// The minimum length that `handed_out` must reach before dropped slices are removed from it.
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
    /// When `handed_out` reaches this length, dropped slices are removed from it.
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

    /// Checks whether this write would change bytes that a reader still holds. If so, returns the reader's range.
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

    /// Checks whether truncating to `len_bytes` would remove bytes that a reader still holds. If so, returns the
    /// reader's range.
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
