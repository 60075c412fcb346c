//! The idempotent writes that the leader of a partition remembers. Does no I/O.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::Shared;
use tidelog_proto::batch::{Compression, DecodeLimits, RecordBatch};
use tidelog_proto::ids::{LeaderEpoch, Offset};
use tidelog_raft::Pending;
use tokio::time::Instant;

/// The last header of the first record in the batch of an idempotent write. Its value is the text of a [`WriteId`].
pub const HEADER: &str = "tidelog-write-id";

/// How long a write is remembered.
pub(crate) const WINDOW: Duration = Duration::from_secs(3600);

/// The most writes that a partition remembers. Each takes about 100 bytes.
const PER_PARTITION_MAX: usize = 100_000;

/// While a broker remembers more writes than this, a new one replaces older ones of its partition.
const PER_BROKER_MAX: usize = 1_000_000;

/// The writes that a partition remembers whatever the others take.
const PER_PARTITION_MIN: usize = 1000;

/// Identifies one batch of an idempotent write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteId {
    /// A hash of the caller and its idempotency key.
    pub name: u128,
    /// A hash of the records, which tells a retry from another use of the same key.
    pub content: u64,
}

/// The number of writes that all partitions of a broker remember.
#[derive(Clone, Debug, Default)]
pub(crate) struct Total(Arc<AtomicUsize>);

/// What a leader knows in one epoch.
#[derive(Debug)]
pub(crate) struct WriteIds {
    pub(crate) epoch: LeaderEpoch,
    /// The offsets whose writes the leader has yet to load from the log; `None` before it has looked for them.
    pub(crate) unloaded: Option<Range<Offset>>,
    /// The writes whose outcome is unknown, by name.
    pub(crate) in_flight: BTreeMap<u128, InFlight>,
    stored: BTreeMap<u128, Stored>,
    /// The names in `stored`, oldest first.
    order: VecDeque<Remembered>,
    total: Total,
}

#[derive(Debug)]
pub(crate) struct InFlight {
    pub(crate) content: u64,
    pub(crate) outcome: Shared<Pending>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Stored {
    pub(crate) content: u64,
    pub(crate) base_offset: Offset,
}

#[derive(Debug)]
struct Remembered {
    name: u128,
    since: Instant,
}

impl WriteId {
    /// Returns the ID of a batch, if it has the form of an idempotent write.
    pub(crate) fn of(batch: &RecordBatch) -> Option<Self> {
        if batch.header().producer().is_some() || batch.header().compression() != Compression::None {
            return None;
        }
        let first = batch.records(DecodeLimits::DEFAULT).ok()?.next()?.ok()?;
        // After compaction, another record may be the first, and its headers are those of the caller.
        if first.offset != batch.header().base_offset() {
            return None;
        }
        let header = first.headers.iter().last().filter(|header| header.key == HEADER)?;
        let (name, content) = str::from_utf8(header.value?).ok()?.split_once('-')?;
        Some(Self { name: u128::from_str_radix(name, 16).ok()?, content: u64::from_str_radix(content, 16).ok()? })
    }
}

impl fmt::Display for WriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}-{:016x}", self.name, self.content)
    }
}

impl WriteIds {
    pub(crate) const fn new(epoch: LeaderEpoch, total: Total) -> Self {
        Self {
            epoch,
            unloaded: None,
            in_flight: BTreeMap::new(),
            stored: BTreeMap::new(),
            order: VecDeque::new(),
            total,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.stored.is_empty() && self.in_flight.is_empty()
    }

    pub(crate) fn find(&self, name: u128) -> Option<Stored> {
        self.stored.get(&name).copied()
    }

    /// Remembers a committed write. Forgets the oldest ones beyond the limits.
    pub(crate) fn remember(&mut self, id: WriteId, base_offset: Offset) {
        if self.stored.insert(id.name, Stored { content: id.content, base_offset }).is_some() {
            return;
        }
        self.order.push_back(Remembered { name: id.name, since: Instant::now() });
        let is_broker_full = self.total.0.fetch_add(1, Ordering::Relaxed) >= PER_BROKER_MAX;
        if self.order.len() > if is_broker_full { PER_PARTITION_MIN } else { PER_PARTITION_MAX } {
            self.forget_oldest();
        }
    }

    /// Forgets the writes that are older than [`WINDOW`].
    pub(crate) fn expire(&mut self) {
        while self.order.front().is_some_and(|oldest| oldest.since.elapsed() > WINDOW) {
            self.forget_oldest();
        }
        self.order.shrink_to(2 * self.order.len());
    }

    fn forget_oldest(&mut self) {
        if let Some(oldest) = self.order.pop_front() {
            self.stored.remove(&oldest.name);
            self.total.0.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for WriteIds {
    fn drop(&mut self) {
        self.total.0.fetch_sub(self.order.len(), Ordering::Relaxed);
    }
}
