//! The state that a partition's handles share with its state machine: its ends, producers, queues and transactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidelog_proto::ids::Offset;
use tidelog_state::queues::PartitionQueues;
use tidelog_state::tier::TierState;
use tidelog_state::transactions::{AbortedRanges, Ledger};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::consensus::replica_log::Readers;
use crate::snapshot::format::DataContent;
use crate::state_machine::sequencer::Sequencer;

/// How long a partition counts as being read after a consumer last waited for its records.
const READER_COUNTS_FOR: Duration = Duration::from_secs(10);

/// The state that the state machine and the handles of a partition share.
#[derive(Debug)]
pub(crate) struct Partition {
    /// The first uncommitted offset. The state machine raises it, and it never decreases.
    pub(crate) high_watermark: watch::Sender<Offset>,
    /// The first offset of an open transaction, or else the high watermark. It is raised after the high watermark, so
    /// it never exceeds it. It never decreases.
    pub(crate) last_stable_offset: watch::Sender<Offset>,
    /// The open and aborted transactions. They are updated before the high watermark or the last stable offset rises.
    /// Take this lock before the lock of the sequencer.
    ledger: Mutex<Ledger>,
    /// Counts how often aborted ranges were dropped, under the lock of the ledger. A read that overlaps a drop may hold
    /// batches that no range covers any more.
    pub(crate) range_drops: AtomicU64,
    /// Checks the sequence numbers of idempotent producers. The lock is held to check or apply one batch at a time.
    sequencer: Mutex<Sequencer>,
    /// The delivery state of the partition's queues. The lock is held for one read or one change at a time.
    queues: Mutex<PartitionQueues>,
    /// The partition's objects in tiered storage, and the log start offset. This state changes before the local log
    /// does.
    tier: Mutex<Arc<TierState>>,
    /// Whether the partition may have objects. If it cannot, reads skip the lock of `tier`.
    expects_objects: AtomicBool,
    /// When the high watermark or the last stable offset was last seen to have a subscriber.
    watched_at: Mutex<Option<Instant>>,
}

impl Partition {
    pub(crate) fn new(content: &DataContent) -> Self {
        Self {
            high_watermark: watch::Sender::new(content.high_watermark),
            last_stable_offset: watch::Sender::new(content.last_stable_offset()),
            ledger: Mutex::new(content.ledger.clone()),
            range_drops: AtomicU64::new(0),
            sequencer: Mutex::new(Sequencer::new(content.producers.clone())),
            queues: Mutex::new(content.queues.clone()),
            tier: Mutex::new(Arc::clone(&content.tier)),
            expects_objects: AtomicBool::new(content.tier.is_used()),
            watched_at: Mutex::default(),
        }
    }

    /// Returns the objects; `None` if the partition cannot have any.
    pub(crate) fn tier(&self) -> Option<Arc<TierState>> {
        self.expects_objects.load(Ordering::Acquire).then(|| self.tier_state())
    }

    pub(crate) fn tier_state(&self) -> Arc<TierState> {
        Arc::clone(&self.tier.lock())
    }

    pub(crate) fn expect_objects(&self) {
        self.expects_objects.store(true, Ordering::Release);
    }

    pub(crate) fn change_tier<T>(&self, change: impl FnOnce(&mut TierState) -> T) -> T {
        let mut tier = self.tier.lock();
        let outcome = change(Arc::make_mut(&mut tier));
        if tier.is_used() {
            self.expect_objects();
        }
        outcome
    }

    pub(crate) fn sequencer(&self) -> MutexGuard<'_, Sequencer> {
        self.sequencer.lock()
    }

    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    /// Drops aborted ranges whose batches are gone from the log. `drop` returns whether there were any.
    pub(crate) fn drop_ranges(&self, drop: impl FnOnce(&mut AbortedRanges) -> bool) {
        let mut ledger = self.ledger();
        if drop(&mut ledger.aborted) {
            self.range_drops.fetch_add(1, Ordering::AcqRel);
        }
    }

    pub(crate) fn queues(&self) -> MutexGuard<'_, PartitionQueues> {
        self.queues.lock()
    }
}

impl Readers for Partition {
    /// A consumer subscribes only while it waits for records, so it counts as a reader for some time afterwards.
    fn exist(&self) -> bool {
        let mut watched_at = self.watched_at.lock();
        if self.high_watermark.receiver_count() + self.last_stable_offset.receiver_count() > 0 {
            *watched_at = Some(Instant::now());
        }
        watched_at.is_some_and(|at| at.elapsed() < READER_COUNTS_FOR)
    }
}
