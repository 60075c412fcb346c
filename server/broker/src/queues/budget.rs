//! Limits the size of each partition's delivery state, and the memory that all queues on a broker use. When a limit is
//! reached, queues read no new records, but keep delivering the records that they have already read.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidelog_log::LogIdentity;

/// Maximum encoded size of the delivery state of all queues in one partition. The state must fit into the partition's
/// snapshots, whose size is limited.
const PARTITION_BYTES_MAX: usize = 20 * 1024 * 1024;

/// One fifth of each limit is reserved and divided evenly among the queues, so that one large queue cannot starve the
/// others.
const RESERVED_SHARE: usize = 5;

/// The most bytes that one newly read record adds to a queue's delivery state. The memory for record contents is
/// limited separately.
const RECORD_BYTES: usize = 128;

/// Counts the bytes that queues use on this broker: memory in total, and replicated state per partition. The tasks of
/// all queues update the counters.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    memory: Arc<AtomicUsize>,
    partitions: Mutex<BTreeMap<LogIdentity, Weak<AtomicUsize>>>,
}

/// How many bytes of replicated state and of memory one queue uses in one partition. Dropping the share returns those
/// bytes to the broker's budget.
#[derive(Debug)]
pub(super) struct Share {
    state: Account,
    memory: Account,
}

#[derive(Debug)]
struct Account {
    total: Arc<AtomicUsize>,
    own: usize,
    limit: usize,
}

impl Budget {
    pub(super) fn share(&self, partition: LogIdentity, memory_bytes_max: usize) -> Share {
        let mut partitions = self.partitions.lock();
        // Ended entries are removed whenever the map has doubled.
        if partitions.len().is_power_of_two() && !partitions.contains_key(&partition) {
            partitions.retain(|_, total| total.strong_count() > 0);
        }
        let total = partitions.get(&partition).and_then(Weak::upgrade).unwrap_or_default();
        partitions.insert(partition, Arc::downgrade(&total));
        Share {
            state: Account { total, own: 0, limit: PARTITION_BYTES_MAX },
            memory: Account { total: Arc::clone(&self.memory), own: 0, limit: memory_bytes_max },
        }
    }
}

impl Share {
    /// Records how many bytes the queue now uses for its encoded state and in memory.
    pub(super) fn set(&mut self, (state, memory): (usize, usize)) {
        self.state.set(state);
        self.memory.set(memory);
    }

    /// Returns how many more records the queue may read before it reaches the limit on state size or on memory.
    pub(super) fn records_free(&self) -> usize {
        self.state.free().min(self.memory.free()) / RECORD_BYTES
    }

    /// Checks whether the queue is close to a limit: the free space is less than a quarter of the queue's own usage.
    pub(super) fn is_nearly_full(&self) -> bool {
        [&self.state, &self.memory].iter().any(|account| account.free() < account.own / 4)
    }
}

impl Account {
    fn set(&mut self, bytes: usize) {
        if bytes != self.own {
            self.total.fetch_add(bytes.wrapping_sub(self.own), Ordering::Relaxed);
            self.own = bytes;
        }
    }

    fn free(&self) -> usize {
        let reserved = self.limit / RESERVED_SHARE;
        let common = (self.limit - reserved).saturating_sub(self.total.load(Ordering::Relaxed));
        common.max((reserved / Arc::strong_count(&self.total)).saturating_sub(self.own))
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use tidelog_proto::ids::{PartitionId, TopicId};

    use super::*;

    #[test]
    fn a_full_queue_stops_itself_and_leaves_others_a_reserve() {
        let (budget, memory_max) = (Budget::default(), 10 * PARTITION_BYTES_MAX);
        let partition = LogIdentity { topic_id: TopicId::new([1; 16]), partition: PartitionId::new(0) };
        for used in [(PARTITION_BYTES_MAX, 0), (0, memory_max)] {
            let [mut full, mut other] = [(); 2].map(|()| budget.share(partition, memory_max));
            full.set(used);
            assert!(full.records_free() == 0 && full.is_nearly_full());
            assert!(other.records_free() > 0 && !other.is_nearly_full());
            other.set((used.0 / 10, used.1 / 10));
            assert_eq!(other.records_free(), 0);
            drop(full);
            assert!(other.records_free() > 100_000);
        }
    }
}
