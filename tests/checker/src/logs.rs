//! Collects what all operations reveal about each partition.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::history::{Action, History, Outcome, Value};

/// All partitions by name.
pub(crate) type Logs<'a> = BTreeMap<&'a str, Log>;

/// A partition as all clients observed it.
#[derive(Debug, Default)]
pub(crate) struct Log {
    /// Maps each value to the index of the operation that tried to write it.
    pub(crate) sent: HashMap<Value, usize>,
    /// Acknowledged values with their offsets; `None` if the acknowledgement had no offset.
    pub(crate) acked: BTreeMap<Value, Option<u64>>,
    /// Values that a successful poll returned.
    pub(crate) read: BTreeSet<Value>,
    /// Each observed pair of offset and value, ordered by offset.
    pub(crate) places: Vec<(u64, Value)>,
    /// The latest log start offset that a client fetched. All earlier records were deleted.
    pub(crate) start: u64,
    /// The offset at which the partition's final read ended, and the history line of that read; `None` without a final
    /// read.
    pub(crate) drained: Option<(u64, usize)>,
    /// All offsets at which a record was observed, in ascending order. The index of an offset in this list is called
    /// its rank. Unlike offsets, ranks have no gaps.
    offsets: Vec<u64>,
    /// The lowest and highest rank (index in `offsets`) at which each value was observed.
    ranks: HashMap<Value, (usize, usize)>,
}

impl Log {
    /// Returns the lowest rank (index in `offsets`) at which a value was observed.
    pub(crate) fn first_rank(&self, value: Value) -> Option<usize> {
        Some(self.ranks.get(&value)?.0)
    }

    /// Returns the highest rank (index in `offsets`) at which a value was observed.
    pub(crate) fn last_rank(&self, value: Value) -> Option<usize> {
        Some(self.ranks.get(&value)?.1)
    }

    /// Returns the observed offset with this rank (index in `offsets`); `None` past the last one.
    pub(crate) fn offset_at(&self, rank: usize) -> Option<u64> {
        self.offsets.get(rank).copied()
    }

    /// Returns whether the record that was acknowledged at `offset` may have been deleted.
    pub(crate) fn may_be_deleted(&self, offset: Option<u64>) -> bool {
        offset.unwrap_or(0) < self.start
    }

    /// Sorts the observed pairs of offset and value, and numbers the offsets consecutively. These numbers are the
    /// ranks.
    fn finish(&mut self) {
        self.places.sort_unstable();
        self.places.dedup();
        for (offset, value) in &self.places {
            if self.offsets.last() != Some(offset) {
                self.offsets.push(*offset);
            }
            let rank = self.offsets.len() - 1;
            self.ranks.entry(*value).and_modify(|ranks| ranks.1 = rank).or_insert((rank, rank));
        }
    }
}

/// Collects the state of each partition from a history.
pub(crate) fn gather(history: &History) -> Logs<'_> {
    let mut logs = Logs::new();
    for (place, operation) in history.operations.iter().enumerate() {
        match &operation.action {
            Action::Send { partition, records } => {
                let log: &mut Log = logs.entry(partition).or_default();
                for (value, offset) in records {
                    log.sent.insert(*value, place);
                    if operation.outcome == Outcome::Ok {
                        log.acked.insert(*value, *offset);
                        log.places.extend(offset.map(|offset| (offset, *value)));
                    }
                }
            }
            // Check the records that a poll received even if the poll later failed.
            Action::Poll { records } => {
                for (partition, records) in records {
                    let log = logs.entry(partition).or_default();
                    log.places.extend(records.iter().map(|(value, offset)| (*offset, *value)));
                    if operation.outcome == Outcome::Ok {
                        log.read.extend(records.iter().map(|(value, _)| *value));
                    }
                }
            }
            Action::ListOffsets { partition, start, .. } if operation.outcome == Outcome::Ok => {
                let log = logs.entry(partition).or_default();
                log.start = log.start.max(*start);
            }
            Action::Drained { partitions } => {
                for (partition, until) in partitions {
                    let log = logs.entry(partition).or_default();
                    log.drained = log.drained.max(Some((*until, operation.ended)));
                }
            }
            _ => {}
        }
    }
    logs.values_mut().for_each(Log::finish);
    logs
}
