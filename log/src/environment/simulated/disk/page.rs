//! Pages of a file: the unit that is written from the page cache to the disk.

use std::ops::Range;
use std::sync::Arc;

use super::power_loss::PowerLoss;

pub(super) const PAGE_BYTES: usize = 4096;

/// Bytes that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// Maximum number of earlier states remembered per unsynced page, including the durable state.
const STATES_MAX: usize = 4;

/// The content of a page at some time. `None` if it was never written, so that it reads as zeros.
pub(super) type PageState = Option<Arc<[u8; PAGE_BYTES]>>;

/// A page whose live state may not be on the disk.
#[derive(Clone, Debug)]
pub(super) struct UnsyncedPage {
    /// Earlier states, oldest first, starting with the durable one. Never empty.
    earlier: Vec<PageState>,
    /// Whether a sync has failed. The page is then marked clean, although the disk still holds `earlier[0]`.
    abandoned: bool,
}

impl UnsyncedPage {
    /// Starts to track a page with this durable state.
    pub(super) fn new(durable: PageState) -> Self {
        Self { earlier: vec![durable], abandoned: false }
    }

    /// Saves the live state before another change.
    pub(super) fn push(&mut self, live: PageState) {
        if self.earlier.len() == STATES_MAX {
            self.earlier.remove(1);
        }
        self.earlier.push(live);
        self.abandoned = false;
    }

    /// Marks the page clean without writing it, like the kernel after a failed write-back.
    pub(super) fn abandon(&mut self) {
        self.earlier.truncate(1);
        self.abandoned = true;
    }

    /// Returns whether a sync would skip the page.
    pub(super) fn is_abandoned(&self) -> bool {
        self.abandoned
    }

    /// Returns the page after a power loss.
    pub(super) fn survivor(&self, live: &PageState, loss: &mut PowerLoss) -> PageState {
        let states: Vec<&PageState> =
            if self.abandoned { self.earlier.iter().collect() } else { self.earlier.iter().chain([live]).collect() };
        if states.len() > 1 && loss.tears() {
            return Some(Arc::new(torn(&states, loss)));
        }
        states[loss.pick(states.len())].clone()
    }

    pub(super) fn flip(&mut self, within_page: usize, mask: u8) {
        for state in &mut self.earlier {
            flip(state, within_page, mask);
        }
    }
}

pub(super) fn flip(state: &mut PageState, within_page: usize, mask: u8) {
    writable(state)[within_page] ^= mask;
}

/// Returns the writable bytes of a page. Copies the page first if a saved earlier state shares it.
pub(super) fn writable(state: &mut PageState) -> &mut [u8; PAGE_BYTES] {
    Arc::make_mut(state.get_or_insert_with(|| Arc::new([0; PAGE_BYTES])))
}

/// Builds a torn page: for each sector, one of `states` is picked at random.
fn torn(states: &[&PageState], loss: &mut PowerLoss) -> [u8; PAGE_BYTES] {
    let mut page = [0; PAGE_BYTES];
    for start in (0..PAGE_BYTES).step_by(SECTOR_BYTES) {
        if let Some(state) = states[loss.pick_for_sector(states.len())] {
            let sector = start..start + SECTOR_BYTES;
            page[sector.clone()].copy_from_slice(&state[sector]);
        }
    }
    page
}

/// The part of a byte range that falls within one page.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PagePart {
    /// Number of the page in its file.
    pub(super) page: u64,
    /// Position of the part in the page.
    pub(super) within_page: Range<usize>,
    /// Position of the part in the whole range.
    pub(super) within_range: Range<usize>,
}

/// Splits the `len` bytes starting at `position_bytes` at page boundaries. The end of the range must not overflow.
pub(super) fn page_parts(position_bytes: u64, len: usize) -> impl Iterator<Item = PagePart> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done == len {
            return None;
        }
        let (page, start) = page_and_offset(position_bytes + done as u64);
        let step = (PAGE_BYTES - start).min(len - done);
        let part = PagePart { page, within_page: start..start + step, within_range: done..done + step };
        done += step;
        Some(part)
    })
}

/// Returns the number of the page that holds a byte, and the byte's position within that page.
pub(super) fn page_and_offset(position_bytes: u64) -> (u64, usize) {
    let page_bytes = PAGE_BYTES as u64;
    #[expect(clippy::cast_possible_truncation, reason = "it is below the size of a page")]
    let within_page = (position_bytes % page_bytes) as usize;
    (position_bytes / page_bytes, within_page)
}

/// Returns the numbers of the pages that a byte range touches.
pub(super) fn pages_of(range: &Range<u64>) -> Range<u64> {
    if range.is_empty() { 0..0 } else { range.start / PAGE_BYTES as u64..range.end.div_ceil(PAGE_BYTES as u64) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_split_at_page_boundaries() {
        let parts: Vec<PagePart> = page_parts(4_000, 5_000).collect();
        assert_eq!(
            parts,
            [
                PagePart { page: 0, within_page: 4_000..4_096, within_range: 0..96 },
                PagePart { page: 1, within_page: 0..4_096, within_range: 96..4_192 },
                PagePart { page: 2, within_page: 0..808, within_range: 4_192..5_000 },
            ]
        );
        assert_eq!(page_parts(4_096, 0).count(), 0);
        assert_eq!(pages_of(&(4_000..9_000)), 0..3);
        assert!(pages_of(&(4_096..4_096)).is_empty());
    }

    #[test]
    fn durable_state_of_a_page_is_kept_across_any_number_of_changes() {
        let filled = |byte| Some(Arc::new([byte; PAGE_BYTES]));
        let mut page = UnsyncedPage::new(filled(1));
        for byte in 2..100 {
            page.push(filled(byte));
        }
        assert_eq!(page.earlier.len(), STATES_MAX);
        assert_eq!(page.earlier[0], filled(1));
        assert_eq!(page.earlier[STATES_MAX - 1], filled(99));
    }
}
