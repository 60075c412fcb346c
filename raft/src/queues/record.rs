//! The delivery state of a single record.

use std::fmt;
use std::num::NonZeroU64;

use tidelog_proto::ids::RaftIndex;
use tidelog_proto::queue::PRIORITY_MAX;

use super::OffsetMap;

/// A record that is not settled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnsettledRecord {
    /// The step of the delivery that the record has reached.
    pub phase: RecordPhase,
    /// The number of failures.
    pub attempts: u32,
    /// How often members returned the record without processing it.
    pub releases: u32,
    /// The last known lock; 0 if there was none.
    pub lock_id: u64,
    /// The key and the priority.
    pub order: RecordOrder,
    /// The log entry with the last failure, which names the entry with the failure before it.
    pub last_failure: Option<RaftIndex>,
}

/// A step in the delivery of a record. Times are in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecordPhase {
    /// The record can be delivered.
    #[default]
    Available,
    /// A member processes the record.
    Locked {
        /// The time of the delivery, from which `lock_max_ms` counts on every leader.
        since_ms: i64,
        /// Whether the record was cancelled after the delivery.
        is_cancelled: bool,
    },
    /// The record waits for its next attempt, or is delayed and blocks its key.
    Waiting {
        /// The end of the wait.
        due_ms: i64,
    },
    /// The record is being copied to the dead-letter topic.
    Dead {
        /// Counts the dead letters of the queue in this partition, from 0.
        number: u64,
        /// Why the record is not delivered again.
        cause: FailureCause,
    },
    /// The record is in the dead-letter topic, and blocks its key until it is redriven or settled.
    Blocking,
}

/// What decides when a record is delivered, packed into a value of an [`OffsetMap`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordOrder(u64);

/// A hash of a record's key. Keys with the same hash are delivered as if they were one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHash(NonZeroU64);

impl RecordOrder {
    /// Creates the order of a record. Keeps the upper 43 bits of the hash.
    #[must_use]
    pub fn new(key_hash: Option<u64>, priority: u8) -> Self {
        Self(key_hash.map_or(0, |hash| (hash >> 21).max(1) << 5) | u64::from(priority.min(PRIORITY_MAX)))
    }

    /// Unpacks the order.
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits & OffsetMap::VALUE_MAX)
    }

    /// Packs the order.
    #[must_use]
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// Returns the key; `None` if the record has none, or the queue does not order by key.
    #[must_use]
    pub fn key(self) -> Option<KeyHash> {
        NonZeroU64::new(self.0 >> 5).map(KeyHash)
    }

    /// Returns the priority.
    #[must_use]
    pub fn priority(self) -> u8 {
        ((self.0 & 15) as u8).min(PRIORITY_MAX)
    }

    /// Checks whether the record was reset, which lifts its delay and its expiry.
    #[must_use]
    pub const fn is_reset(self) -> bool {
        self.0 & 16 != 0
    }

    /// Marks the record as reset.
    #[must_use]
    pub const fn reset(self) -> Self {
        Self(self.0 | 16)
    }
}

/// The state of a delayed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delay {
    /// The end of the delay, in milliseconds since 1970.
    pub due_ms: i64,
    /// The priority of the record.
    pub priority: u8,
}

impl Delay {
    /// Unpacks a value of an [`OffsetMap`].
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self { due_ms: (bits >> 4).cast_signed(), priority: (bits & 15) as u8 }
    }

    /// Packs the delay. Earlier times have smaller values.
    #[must_use]
    pub fn bits(self) -> u64 {
        u64::try_from(self.due_ms).unwrap_or(0).min(OffsetMap::VALUE_MAX >> 4) << 4 | u64::from(self.priority & 15)
    }
}

/// How a record was settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// It was accepted. Only stored for records above the frontier.
    Accepted,
    /// It became a dead letter.
    Dead {
        /// The log entry with its last failure.
        last_failure: RaftIndex,
    },
    /// It was cancelled.
    Cancelled,
    /// It expired, and was dropped.
    Expired,
    /// An earlier record has the same message ID.
    Duplicate {
        /// The number of offsets back to that record.
        distance: u64,
    },
    /// Retention deleted it.
    Missed,
    /// Compaction removed it.
    Compacted,
}

impl Ending {
    /// Unpacks a value of an [`OffsetMap`]; `None` if it is unknown.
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

    /// Packs the ending.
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
    /// Retention deletes the record before it can be delivered.
    Retention = 8,
}

impl FailureCause {
    /// All causes, ordered by number.
    pub const ALL: [Self; 8] = [
        Self::Retry,
        Self::Rejected,
        Self::Timeout,
        Self::MemberLost,
        Self::Undecodable,
        Self::InvalidHeader,
        Self::Expired,
        Self::Retention,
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
        }
    }
}

impl fmt::Display for FailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
