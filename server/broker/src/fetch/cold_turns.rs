//! Decides which partitions of a `Fetch` stream may download from the object store, without I/O.
//!
//! A turn allows one download, and lasts while the partition reads from the cache. A partition that needs another
//! download waits behind the others, so all partitions advance.

use std::collections::{BTreeMap, VecDeque};

/// The partitions of a stream that read from the store, by their `fetch_id`.
#[derive(Debug, Default)]
pub(super) struct ColdTurns {
    holders: BTreeMap<u32, Turn>,
    /// Has each partition at most once.
    waiting: VecDeque<u32>,
}

#[derive(Debug, PartialEq, Eq)]
enum Turn {
    MayDownload,
    Reading,
}

impl ColdTurns {
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Decides whether a partition may be read now. If not, it waits for [`ColdTurns::admit`].
    pub(super) fn may_read(&mut self, fetch_id: u32, needs_download: bool) -> bool {
        let turn = self.holders.remove(&fetch_id);
        if !needs_download || turn == Some(Turn::MayDownload) {
            self.holders.insert(fetch_id, Turn::Reading);
            return true;
        }
        if !self.waiting.contains(&fetch_id) {
            self.waiting.push_back(fetch_id);
        }
        false
    }

    /// Ends the turn of a partition that has reached the records on the broker's disk.
    pub(super) fn end(&mut self, fetch_id: u32) {
        self.holders.remove(&fetch_id);
    }

    /// Forgets a closed partition.
    pub(super) fn remove(&mut self, fetch_id: u32) {
        self.end(fetch_id);
        self.waiting.retain(|waiting| *waiting != fetch_id);
    }

    /// Ends the turns of the partitions that are not readable, such as paused ones, which would block the others.
    /// Returns how many partitions then have a turn or wait for one.
    pub(super) fn count(&mut self, is_readable: impl Fn(u32) -> bool) -> usize {
        self.holders.retain(|fetch_id, _| is_readable(*fetch_id));
        self.holders.len() + self.waiting.len()
    }

    /// Gives turns to waiting partitions until `turns_max` have one, and returns them. A partition that is not readable
    /// leaves the queue, and asks again with its next read.
    pub(super) fn admit(&mut self, turns_max: usize, is_readable: impl Fn(u32) -> bool) -> Vec<u32> {
        let mut admitted = Vec::new();
        while self.holders.len() < turns_max
            && let Some(fetch_id) = self.waiting.pop_front()
        {
            if is_readable(fetch_id) {
                self.holders.insert(fetch_id, Turn::MayDownload);
                admitted.push(fetch_id);
            }
        }
        admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a stream whose partitions 0 and 1 have started a download, while 2 and 3 wait.
    fn two_of_four() -> ColdTurns {
        let mut turns = ColdTurns::default();
        for fetch_id in [0, 1, 2, 3, 3] {
            assert!(!turns.may_read(fetch_id, true));
        }
        assert_eq!(turns.count(|_| true), 4);
        assert_eq!(turns.admit(2, |_| true), [0, 1]);
        assert!(turns.may_read(0, true) && turns.may_read(1, true));
        turns
    }

    #[test]
    fn a_partition_that_needs_another_download_waits_behind_the_others() {
        let mut turns = two_of_four();
        assert!(turns.may_read(0, false));
        assert!(turns.admit(2, |_| true).is_empty());

        assert!(!turns.may_read(0, true));
        assert_eq!(turns.admit(2, |_| true), [2]);
        assert_eq!(turns.admit(4, |_| true), [3, 0]);
    }

    #[test]
    fn paused_partitions_block_no_others() {
        let mut turns = two_of_four();
        let is_readable = |fetch_id| fetch_id == 3;
        assert_eq!(turns.count(is_readable), 2);
        assert_eq!(turns.admit(1, is_readable), [3]);
        assert!(!turns.has_waiting());
    }

    #[test]
    fn closed_and_local_partitions_give_up_their_turns() {
        let mut turns = two_of_four();
        turns.end(0);
        turns.remove(2);
        assert_eq!(turns.admit(2, |_| true), [3]);
    }
}
