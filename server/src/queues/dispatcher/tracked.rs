//! What the dispatcher knows about a record, and its decisions until they are committed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{Ending, Failure, UnsettledRecord};
use tokio::time::Instant;

/// The current time. Locks use the monotonic clock; schedules use the wall clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    pub(crate) instant: Instant,
    /// Milliseconds since 1970.
    pub(crate) ms: i64,
}

impl Now {
    /// Converts a time of the wall clock. A time in the past becomes now.
    pub(crate) fn at(self, ms: i64) -> Instant {
        self.instant + Duration::from_millis(u64::try_from(ms.saturating_sub(self.ms)).unwrap_or(0))
    }

    /// Returns the milliseconds since a time of the wall clock; 0 for a time in the future.
    pub(crate) fn ms_since(self, ms: i64) -> u64 {
        u64::try_from(self.ms.saturating_sub(ms)).unwrap_or(0)
    }
}

/// Numbers the steps of a dispatcher, which are committed in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(pub(super) u64);

/// A member, as the holder of locks.
#[derive(Debug)]
pub(crate) struct Holder {
    pub(crate) member_id: Arc<str>,
    pub(crate) client_id: String,
    /// The size of its records in all partitions. Atomic because the dispatchers of a task share it.
    bytes: AtomicUsize,
}

impl Holder {
    pub(crate) fn new(member_id: &str, client_id: &str) -> Arc<Self> {
        Arc::new(Self { member_id: member_id.into(), client_id: client_id.to_owned(), bytes: AtomicUsize::new(0) })
    }

    /// Returns the size of the records that the member holds.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// A member's hold on a locked record. Counts towards [`Holder::bytes`] until it is dropped.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) holder: Arc<Holder>,
    bytes: usize,
    /// No renewal extends the lock beyond this time.
    pub(super) renewable_until: Instant,
}

impl Lease {
    pub(super) fn new(holder: &Arc<Holder>, bytes: usize, renewable_until: Instant) -> Self {
        holder.bytes.fetch_add(bytes, Ordering::Relaxed);
        Self { holder: Arc::clone(holder), bytes, renewable_until }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.holder.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Informs a member that a lock is revoked, or that its record is cancelled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Notice {
    pub(crate) member_id: Arc<str>,
    pub(crate) offset: Offset,
    pub(crate) lock_id: u64,
    pub(crate) is_cancellation: bool,
}

/// An unsettled record that is not parked.
#[derive(Debug)]
pub(super) struct Tracked {
    /// The state before the pending decision, if there is one.
    pub(super) state: UnsettledRecord,
    pub(super) is_pending: bool,
    /// Lower ranks are delivered first. A delayed record has its due time; all others have the highest rank.
    pub(super) rank: i64,
    /// The record's entry in the dispatcher's timers.
    pub(super) timer: Option<Instant>,
    /// `None` unless the record is locked, and its member is known to this dispatcher.
    pub(super) lease: Option<Lease>,
}

impl Tracked {
    pub(super) const fn new(state: UnsettledRecord) -> Self {
        Self { state, is_pending: false, rank: i64::MAX, timer: None, lease: None }
    }

    pub(super) fn member_id(&self) -> Option<&Arc<str>> {
        self.lease.as_ref().map(|lease| &lease.holder.member_id)
    }
}

/// Something to commit.
#[derive(Debug)]
pub(super) enum Step {
    Record {
        offset: Offset,
        /// Whether the record had been read at the time of the decision. Only then may the frontier pass it.
        is_read: bool,
        /// `None` commits the record's lock.
        decision: Option<Decision>,
    },
    /// Raises the frontier, and counts records that retention deleted before they were read.
    Pass { frontier: Offset, missed: u64 },
}

/// What happens to a record.
#[derive(Debug)]
pub(super) enum Decision {
    /// It is settled, with the result of its task.
    End(Ending, Option<Bytes>),
    /// It stays tracked in a new state, with the failure that led to it.
    Keep(UnsettledRecord, Option<Box<Failure>>),
    /// It is parked until this time.
    Delay(i64),
    /// It is parked until its key is free.
    Block,
}
