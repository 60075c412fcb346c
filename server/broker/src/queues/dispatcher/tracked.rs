//! The dispatcher's in-memory state of a record, and the types of its uncommitted decisions.

use std::sync::Arc;

use bytes::Bytes;
use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{Ending, Failure, UnsettledRecord};
use tokio::time::Instant;

use super::holder::Lease;

/// The sequence number of a dispatcher's update. Updates commit in order: if a ticket is committed, so are all earlier
/// ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(pub(super) u64);

/// The dispatcher's in-memory entry for an unsettled record. Most delayed and blocked records have none, to save
/// memory.
#[derive(Debug)]
pub(super) struct Tracked {
    /// The record's current state. An uncommitted decision is not reflected here yet.
    pub(super) state: UnsettledRecord,
    pub(super) is_pending: bool,
    /// How many deliveries have ended without an outcome, and without counting as a failed attempt.
    pub(super) losses: u8,
    /// Whether `losses` has reached the number at which the record may be crashing its members.
    pub(super) is_isolated: bool,
    /// Whether the record only waits for its delivery time, and so counts in `Dispatcher::scheduled`.
    pub(super) is_scheduled: bool,
    /// Whether the record counts in `Dispatcher::length`.
    pub(super) is_waiting: bool,
    /// The size of the value, once this dispatcher has read the record.
    pub(super) value_bytes: Option<u32>,
    /// Whether that size counts towards `length_bytes_max`.
    pub(super) counts_bytes: bool,
    /// The order within the priority. It is not replicated, and is 0 until the record is read. So an unread record comes
    /// first, is read, and then moves to its place.
    pub(super) priority_step: u8,
    /// The sort key for delivery, lowest first. For a delayed record it is the due time. All other records have the
    /// maximum value, so a delayed record goes first once it is due.
    pub(super) rank: i64,
    /// The record was not readable before this time, if the leader knows one.
    pub(super) arrived: Option<Instant>,
    /// The record's deadline in `Dispatcher::timers`; `None` if it is not listed there.
    pub(super) timer: Option<Instant>,
    /// The member that holds the record. `None` if the record is not locked, or if an earlier leader issued the lock
    /// and no member has claimed it yet.
    pub(super) lease: Option<Lease>,
}

impl Tracked {
    pub(super) const fn new(state: UnsettledRecord) -> Self {
        Self {
            state,
            is_pending: false,
            losses: 0,
            is_isolated: false,
            is_scheduled: false,
            is_waiting: true,
            value_bytes: None,
            counts_bytes: false,
            priority_step: 0,
            rank: i64::MAX,
            arrived: None,
            timer: None,
            lease: None,
        }
    }

    /// Adds the record to `length`, or removes it.
    pub(super) fn set_waiting(&mut self, is_waiting: bool, length: &mut usize) {
        *length = *length + usize::from(is_waiting) - usize::from(std::mem::replace(&mut self.is_waiting, is_waiting));
    }

    pub(super) fn member_id(&self) -> Option<&Arc<str>> {
        self.lease.as_ref().map(|lease| &lease.holder.member_id)
    }
}

/// An update to the queue's replicated state that has not been committed yet.
#[derive(Debug)]
pub(super) enum Update {
    Record {
        offset: Offset,
        /// Whether the dispatcher had read the record from the log when it made the decision. Only then may this update
        /// advance the committed read position (the frontier) past the record.
        is_read: bool,
        /// What happens to the record. `None` means that only its current lock is committed.
        decision: Option<Decision>,
    },
    /// Advances the committed read position to `frontier`. `missed` counts the records that were lost to retention
    /// before the queue read them.
    Frontier { frontier: Offset, missed: u64 },
}

/// What happens to a record.
#[derive(Debug)]
pub(super) enum Decision {
    /// The record is settled. The bytes are the result that the member reported, if any.
    End(Ending, Option<Bytes>),
    /// The record stays unsettled and gets a new state. If a failure caused the change, it is stored too.
    Keep(UnsettledRecord, Option<Box<Failure>>),
    /// The record is delayed until this wall clock time, in milliseconds.
    Delay(i64),
    /// The record waits until the earlier records with the same key are settled.
    Block,
}
