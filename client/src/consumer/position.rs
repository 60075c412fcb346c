//! Where a consumer starts reading, and what it does if that position is outside the log.

use tidelog_proto::ids::Offset;

/// The position at which a consumer starts to read a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum Position {
    /// The first record in the log.
    Start,
    /// The end of the log when the consumer is built. After a seek, or if the leader did not answer then, it is the
    /// end when the partition is opened.
    End,
    /// The record at this offset. If compaction has removed that record, reading starts at the next existing record.
    Offset(Offset),
    /// The first record with this or a later timestamp, in milliseconds since the Unix epoch. If there is no such
    /// record, reading starts at the end of the log.
    Timestamp(i64),
}

impl From<Position> for tidelog_proto::api::Position {
    fn from(position: Position) -> Self {
        match position {
            Position::Start => Self::Earliest,
            Position::End => Self::Latest,
            Position::Offset(offset) => Self::Offset(offset),
            Position::Timestamp(timestamp_ms) => Self::Timestamp(timestamp_ms),
        }
    }
}

/// What happens if a position is not in the log: retention has deleted its record, or it is beyond the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum OutOfRange {
    /// Continue at the first record in the log. The deleted records are skipped.
    Earliest,
    /// Continue at the end of the log. All existing records are skipped.
    Latest,
    /// Stop the partition with [`ConsumeError::OffsetOutOfRange`](crate::ConsumeError::OffsetOutOfRange).
    #[default]
    Error,
}
