//! The header of a frame.

use super::FrameError;
use crate::batch::{BATCH_BYTES_MAX, BATCH_BYTES_MIN};
use crate::ids::{RaftIndex, RaftTerm};

/// The size of an encoded [`FrameHeader`].
pub const FRAME_HEADER_BYTES: usize = 40;

/// The frame version that this release writes and reads.
pub const FRAME_VERSION: u8 = 1;

/// The maximum size of a frame's body. A larger value in the length field is treated as corruption.
pub const MAX_FRAME_BODY_BYTES: u32 = 64 * 1024 * 1024;

const _: () = assert!(BATCH_BYTES_MAX <= MAX_FRAME_BODY_BYTES, "every batch fits into a frame");

/// A body without a batch starts with the base offset, as a little-endian u64. This is the size of that field.
pub(super) const BASE_OFFSET_BYTES: u32 = 8;

/// The payload size of a log start entry. The payload is the log start offset, as a little-endian u64.
const LOG_START_PAYLOAD_BYTES: u32 = 8;

/// The type of a frame's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FrameType {
    /// A record batch from a producer.
    Data = 1,
    /// A control batch that ends a transaction. Takes one offset.
    TransactionMarker = 2,
    /// An entry without content, such as the first entry of a new leader.
    NoOp = 3,
    /// The members of the partition's Raft group.
    Membership = 4,
    /// A new log start offset.
    LogStart = 5,
    /// A command for the state machine of a coordinator.
    CoordinatorCommand = 6,
    /// A change to the delivery state of a queue. Requires cluster version 2.
    QueueChange = 7,
    /// The begin or the end of a transaction. Takes no offset. Requires cluster version 3.
    Transaction = 8,
    /// A change to the list of objects in tiered storage. Requires cluster version 4.
    Tier = 9,
}

impl FrameType {
    /// All types, ordered by number.
    pub const ALL: [Self; 9] = [
        Self::Data,
        Self::TransactionMarker,
        Self::NoOp,
        Self::Membership,
        Self::LogStart,
        Self::CoordinatorCommand,
        Self::QueueChange,
        Self::Transaction,
        Self::Tier,
    ];

    /// Returns the type with this number, if there is one.
    #[must_use]
    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::Data),
            2 => Some(Self::TransactionMarker),
            3 => Some(Self::NoOp),
            4 => Some(Self::Membership),
            5 => Some(Self::LogStart),
            6 => Some(Self::CoordinatorCommand),
            7 => Some(Self::QueueChange),
            8 => Some(Self::Transaction),
            9 => Some(Self::Tier),
            _ => None,
        }
    }

    /// Returns the stored number.
    #[must_use]
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Checks whether the body is a record batch. Other frames occupy no offset and are never served to consumers.
    #[must_use]
    pub const fn carries_batch(self) -> bool {
        matches!(self, Self::Data | Self::TransactionMarker)
    }

    /// Returns the minimum size of a body of this type.
    const fn body_bytes_min(self) -> u32 {
        match self {
            Self::Data | Self::TransactionMarker => BATCH_BYTES_MIN,
            Self::LogStart => BASE_OFFSET_BYTES + LOG_START_PAYLOAD_BYTES,
            Self::NoOp
            | Self::Membership
            | Self::CoordinatorCommand
            | Self::QueueChange
            | Self::Transaction
            | Self::Tier => BASE_OFFSET_BYTES,
        }
    }
}

/// The Raft metadata of an entry: its term, index, commit lag and append time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameStamp {
    /// The term in which the entry was proposed.
    pub term: RaftTerm,
    /// The index of the entry in the Raft log.
    pub index: RaftIndex,
    /// How far the commit index trailed this entry when the frame was written: `index` minus the last index known to be
    /// both committed and durable on this replica. `u32::MAX` if there was no such index, or the difference does not
    /// fit.
    pub commit_lag: u32,
    /// The time at which the leader appended the entry, in milliseconds since 1970. Never decreases.
    pub append_time_ms: i64,
}

impl FrameStamp {
    /// Returns the last index that was known to be committed and durable when the frame was written, if any.
    #[must_use]
    pub fn committed_index(&self) -> Option<RaftIndex> {
        if self.commit_lag == u32::MAX {
            return None;
        }
        self.index.get().checked_sub(self.commit_lag.into()).map(RaftIndex::new)
    }
}

/// The header of a frame.
///
/// Little-endian, 40 bytes:
/// ```text
///  0  header crc u32     8  body length u32    24  raft index u64
///  4  type u8           12  commit lag u32     32  append time i64, ms
///  5  version u8        16  raft term u64      40  body
///  6  flags u16 = 0
/// ```
/// The header crc is crc32fast, seeded with the topic id and the partition. It covers bytes 4..40 and the body.
/// If the body is a batch, only its first 21 bytes are covered. The CRC of the batch covers the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    /// The type of the body.
    pub frame_type: FrameType,
    /// The size of the body.
    pub body_bytes: u32,
    /// The entry's term, index, commit lag and append time.
    pub stamp: FrameStamp,
    /// The stored checksum.
    pub header_crc: u32,
}

impl FrameHeader {
    /// Encodes the header.
    #[must_use]
    pub fn encode(&self) -> [u8; FRAME_HEADER_BYTES] {
        let mut bytes = [0; FRAME_HEADER_BYTES];
        bytes[0..4].copy_from_slice(&self.header_crc.to_le_bytes());
        bytes[4] = self.frame_type.number();
        bytes[5] = FRAME_VERSION;
        bytes[8..12].copy_from_slice(&self.body_bytes.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.stamp.commit_lag.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.stamp.term.get().to_le_bytes());
        bytes[24..32].copy_from_slice(&self.stamp.index.get().to_le_bytes());
        bytes[32..40].copy_from_slice(&self.stamp.append_time_ms.to_le_bytes());
        bytes
    }

    /// Decodes the header at the start of `bytes`. Ignores the bytes after it.
    ///
    /// Validates the type, version, flags and size of the body, but not the checksum, which also covers the body.
    ///
    /// # Errors
    /// If there are too few bytes, all are zero, or a field is out of range.
    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        let Some(header) = bytes.first_chunk::<FRAME_HEADER_BYTES>() else {
            return Err(FrameError::Truncated { needed: FRAME_HEADER_BYTES as u64, available: bytes.len() as u64 });
        };
        if *header == [0; FRAME_HEADER_BYTES] {
            return Err(FrameError::Empty);
        }
        let Some(frame_type) = FrameType::from_number(header[4]) else {
            return Err(FrameError::UnknownType(header[4]));
        };
        if header[5] != FRAME_VERSION {
            return Err(FrameError::UnknownVersion(header[5]));
        }
        let flags = u16::from_le_bytes(array_at(header, 6));
        if flags != 0 {
            return Err(FrameError::UnknownFlags(flags));
        }
        let body_bytes = u32::from_le_bytes(array_at(header, 8));
        if body_bytes > MAX_FRAME_BODY_BYTES {
            return Err(FrameError::BodyTooLarge { body_bytes: body_bytes.into(), limit: MAX_FRAME_BODY_BYTES });
        }
        let needed = frame_type.body_bytes_min();
        if body_bytes < needed {
            return Err(FrameError::BodyTooShort { body_bytes, needed });
        }
        let index = RaftIndex::new(u64::from_le_bytes(array_at(header, 24)));
        if index > RaftIndex::MAX {
            return Err(FrameError::Index(index));
        }
        Ok(Self {
            frame_type,
            body_bytes,
            stamp: FrameStamp {
                term: RaftTerm::new(u64::from_le_bytes(array_at(header, 16))),
                index,
                commit_lag: u32::from_le_bytes(array_at(header, 12)),
                append_time_ms: i64::from_le_bytes(array_at(header, 32)),
            },
            header_crc: u32::from_le_bytes(array_at(header, 0)),
        })
    }
}

/// Copies `N` bytes of a header. `at` is a position in the layout above.
fn array_at<const N: usize>(header: &[u8; FRAME_HEADER_BYTES], at: usize) -> [u8; N] {
    let mut array = [0; N];
    array.copy_from_slice(&header[at..at + N]);
    array
}
