//! Detects offsets that would skip the input of an aborted transaction. Does no I/O.
//!
//! After an abort, an application may rewind, or repeat the transaction with the records that it holds. If it reads on
//! instead, its next offsets cover records that have no result.

use std::collections::BTreeSet;

use super::fetch::partition::Slot;
use crate::aborts::{AbortTime, Aborts};

/// Counts the records and batches that a consumer has returned. They are pending until a commit or a rewind.
#[derive(Debug, Default)]
pub(crate) struct PendingInput {
    returned: u64,
    /// How many of them are no longer pending.
    settled: u64,
    /// The partitions that the pending ones came from.
    slots: BTreeSet<Slot>,
    /// When the first pending one was returned.
    first: AbortTime,
    /// When the last one was returned.
    last: AbortTime,
    /// The highest count that an aborted transaction covered.
    aborted: u64,
    /// The highest such count after which the consumer has returned more.
    passed: u64,
    /// Whether offsets were refused. They stay refused until the input is settled.
    is_skipping: bool,
}

impl PendingInput {
    pub(crate) const fn returned(&self) -> u64 {
        self.returned
    }

    /// Counts a record or batch that is returned now.
    pub(crate) fn count(&mut self, slot: Slot) {
        self.slots.insert(slot);
        self.last = AbortTime::now();
        if self.returned == self.settled {
            self.first = self.last;
        }
        self.passed = self.aborted;
        self.returned += 1;
    }

    /// Notes that the first `count` are committed, or will be read again.
    pub(crate) fn settle(&mut self, count: u64) {
        if count > self.settled {
            self.settled = count;
            self.first = self.last;
            self.is_skipping = false;
            if count == self.returned {
                self.slots.clear();
            }
        }
    }

    /// Notes that the application has set the position or the offset of one partition.
    pub(crate) fn settle_partition(&mut self, slot: Slot) {
        self.slots.remove(&slot);
        if self.slots.is_empty() {
            self.settle_all();
        }
    }

    pub(crate) fn settle_all(&mut self) {
        self.settle(self.returned);
    }

    /// Notes the end of a transaction whose offsets covered the first `count`.
    pub(crate) fn abort_unless_settled(&mut self, count: u64) {
        self.aborted = self.aborted.max(count);
    }

    /// Checks whether the consumer has returned more since an abort during which it had pending input.
    pub(crate) fn skips_aborted(&mut self, aborts: &Aborts) -> bool {
        let passed = if self.aborted < self.returned { self.aborted } else { self.passed };
        self.is_skipping |= passed > self.settled || aborts.any_between(self.first, self.last);
        self.is_skipping
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: the late commit of one record hid the aborts of the next ones.
    #[test]
    fn a_late_commit_settles_only_its_own_input() {
        for (aborts, reads_on, skips) in [(0, true, false), (1, false, false), (1, true, true), (2, false, true)] {
            let mut input = PendingInput::default();
            input.count(Slot(0));
            for _ in 0..aborts {
                input.count(Slot(0));
                input.abort_unless_settled(input.returned());
            }
            if reads_on {
                input.count(Slot(0));
            }
            input.settle(1);
            assert_eq!(input.skips_aborted(&Aborts::default()), skips, "{aborts} {reads_on}");
            input.settle_all();
            assert!(!input.skips_aborted(&Aborts::default()));
        }
    }
}
