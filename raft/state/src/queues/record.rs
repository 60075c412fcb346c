//! The delivery state of a single record.

use std::fmt;
use std::num::NonZeroU64;

use tidelog_proto::ids::{ProducerId, RaftIndex};
use tidelog_proto::queue::PRIORITY_MAX;

use super::OffsetMap;

/// A record that is not settled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnsettledRecord {
    /// The step of the delivery that the record has reached.
    pub phase: RecordPhase,
    /// The number of failed delivery attempts.
    pub attempts: u32,
    /// How many times members returned the record without processing it.
    pub releases: u32,
    /// The ID of the last known lock on the record; 0 if there was none.
    pub lock_id: u64,
    /// The key hash and the priority, which determine the order of delivery.
    pub order: RecordOrder,
    /// The index of the log entry that stores the record's latest failure. Each failure links to the one before it.
    pub last_failure: Option<RaftIndex>,
}

/// A step in the delivery of a record. Times are in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecordPhase {
    /// The record can be delivered.
    #[default]
    Available,
    /// The record was delivered to a member, which holds a lock on it while processing it.
    Locked {
        /// When the record was delivered. `lock_max_ms` counts from this time, even after a leader change.
        since_ms: i64,
        /// Whether the record was cancelled after the delivery.
        is_cancelled: bool,
        /// Whether the member keeps no connection, and so does not report the lock to a new leader.
        is_detached: bool,
    },
    /// The record is not due yet. Either it waits for a retry, or it is delayed and holds back later records with the
    /// same key.
    Waiting {
        /// When the wait ends.
        due_ms: i64,
    },
    /// The record is being copied to the dead-letter topic.
    Dead {
        /// The sequence number of this dead letter among the queue's dead letters in this partition, starting at 0.
        number: u64,
        /// Why the record is not delivered again.
        cause: FailureCause,
    },
    /// The record was copied to the dead-letter topic. It holds back later records with the same key until it is
    /// redriven (sent back to the queue) or settled.
    Blocking,
    /// A member has accepted the record in a transaction, whose outcome settles it or counts as a failed attempt.
    InTransaction {
        /// The producer of the transaction. It begins no other one until the record has left this phase.
        producer_id: ProducerId,
        /// Whether the record was cancelled during the delivery.
        is_cancelled: bool,
    },
}

/// The key hash and priority of a record, which determine the order of delivery. They are packed into 48 bits, so that
/// an [`OffsetMap`] can store them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordOrder(u64);

/// A hash of a record's key. Keys with the same hash are delivered as if they were one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHash(NonZeroU64);

impl RecordOrder {
    /// Packs a record's key hash and priority. Keeps only the upper 43 bits of the hash.
    #[must_use]
    pub fn new(key_hash: Option<u64>, priority: u8) -> Self {
        Self(key_hash.map_or(0, |hash| (hash >> 21).max(1) << 5) | u64::from(priority.min(PRIORITY_MAX)))
    }

    /// Restores a `RecordOrder` from its packed form.
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits & OffsetMap::VALUE_MAX)
    }

    /// Returns the packed form, for storing in an `OffsetMap`.
    #[must_use]
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// Returns the key hash; `None` if the record has no key, or the queue does not order by key.
    #[must_use]
    pub fn key(self) -> Option<KeyHash> {
        NonZeroU64::new(self.0 >> 5).map(KeyHash)
    }

    /// Returns the priority.
    #[must_use]
    pub fn priority(self) -> u8 {
        ((self.0 & 15) as u8).min(PRIORITY_MAX)
    }

    /// Checks whether an operator has reset the record. The record's delay and expiry time then no longer apply.
    #[must_use]
    pub const fn is_reset(self) -> bool {
        self.0 & 16 != 0
    }

    /// Marks the record as reset by an operator, so that its delay and expiry time no longer apply.
    #[must_use]
    pub const fn reset(self) -> Self {
        Self(self.0 | 16)
    }
}

/// The state of a delayed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delay {
    /// When the delay ends, in milliseconds since 1970.
    pub due_ms: i64,
    /// The priority of the record.
    pub priority: u8,
}

impl Delay {
    /// Unpacks a delay that was stored in an [`OffsetMap`].
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self { due_ms: (bits >> 4).cast_signed(), priority: (bits & 15) as u8 }
    }

    /// Packs the delay for storing in an `OffsetMap`. The packed values sort by due time.
    #[must_use]
    pub fn bits(self) -> u64 {
        u64::try_from(self.due_ms).unwrap_or(0).min(OffsetMap::VALUE_MAX >> 4) << 4 | u64::from(self.priority & 15)
    }
}

/// How a record was settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// A member accepted the record. This ending is stored only for records at or above the queue's frontier, which
    /// would count as new without it.
    Accepted,
    /// The queue gave up on the record, which became a dead letter.
    Dead {
        /// The index of the log entry that stores the record's last failure.
        last_failure: RaftIndex,
    },
    /// The record was cancelled.
    Cancelled,
    /// The record expired and was dropped.
    Expired,
    /// The record was skipped, because an earlier record has the same message ID.
    Duplicate {
        /// The offset of the duplicate minus the offset of the original record.
        distance: u64,
    },
    /// Retention deleted the record before it was settled.
    Missed,
    /// Compaction removed the record before it was settled.
    Compacted,
}

impl Ending {
    /// Unpacks an ending that was stored in an [`OffsetMap`]; `None` if the bits encode no known variant.
    #[must_use]
    pub const fn from_bits(bits: u64) -> Option<Self> {
        Some(match (bits & 15, bits >> 4) {
            (0, 0) => Self::Accepted,
            (1, index) => Self::Dead { last_failure: RaftIndex::new(index) },
            (2, 0) => Self::Cancelled,
            (3, 0) => Self::Expired,
            (4, distance) => Self::Duplicate { distance },
            (5, 0) => Self::Missed,
            (6, 0) => Self::Compacted,
            _ => return None,
        })
    }

    /// Packs the ending for storing in an `OffsetMap`.
    #[must_use]
    pub const fn bits(self) -> u64 {
        let (kind, detail) = match self {
            Self::Accepted => (0, 0),
            Self::Dead { last_failure } => (1, last_failure.get()),
            Self::Cancelled => (2, 0),
            Self::Expired => (3, 0),
            Self::Duplicate { distance } => (4, distance),
            Self::Missed => (5, 0),
            Self::Compacted => (6, 0),
        };
        (detail << 4 | kind) & OffsetMap::VALUE_MAX
    }

    /// Returns the name used in the API and in metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Accepted => "accepted",
            Self::Dead { .. } => "dead",
            Self::Cancelled => "cancelled",
            Self::Expired => "expired",
            Self::Duplicate { .. } => "duplicate",
            Self::Missed => "missed",
            Self::Compacted => "compacted",
        }
    }
}

/// Why a record failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureCause {
    /// A member reported a failure.
    Retry = 1,
    /// A member rejected the record.
    Rejected = 2,
    /// The lock expired before the record was settled.
    Timeout = 3,
    /// The member lost its connection and did not reconnect in time.
    MemberLost = 4,
    /// The record cannot be decoded.
    Undecodable = 5,
    /// A header that controls the delivery has an invalid value.
    InvalidHeader = 6,
    /// The record has expired.
    Expired = 7,
    /// Retention is about to delete the unsettled record, or would delete it before its delay ends.
    Retention = 8,
    /// The queue is longer than its `length_max`.
    Overflow = 9,
    /// The transaction in which a member accepted the record was aborted.
    Aborted = 10,
}

impl FailureCause {
    /// All causes, ordered by number.
    pub const ALL: [Self; 10] = [
        Self::Retry,
        Self::Rejected,
        Self::Timeout,
        Self::MemberLost,
        Self::Undecodable,
        Self::InvalidHeader,
        Self::Expired,
        Self::Retention,
        Self::Overflow,
        Self::Aborted,
    ];

    /// Returns the name used in headers of dead letters and in metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::Rejected => "rejected",
            Self::Timeout => "timeout",
            Self::MemberLost => "member_lost",
            Self::Undecodable => "undecodable",
            Self::InvalidHeader => "invalid_header",
            Self::Expired => "expired",
            Self::Retention => "retention",
            Self::Overflow => "overflow",
            Self::Aborted => "aborted",
        }
    }
}

impl fmt::Display for FailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
