//! The start or the end of a replay.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tidelog_proto::ids::{Offset, PartitionId};

use crate::Position;

/// Where a replay starts (inclusive) or ends (exclusive).
///
/// [`ReplayBuilder::from`](crate::ReplayBuilder::from) and [`to`](crate::ReplayBuilder::to) also take a [`Position`],
/// an [`Offset`], a [`SystemTime`], or a map from partitions to offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplayBound {
    /// The log start offset of each partition.
    Start,
    /// The end that each partition has when the replay is built.
    End,
    /// The same offset in each partition.
    Offset(Offset),
    /// A time in milliseconds since the Unix epoch. The replay compares it with the timestamp of each record, so the
    /// range is exact even if timestamps are out of order.
    Timestamp(i64),
    /// The offsets that a consumer group has committed when the replay is built. In a partition without a committed
    /// offset, the group has processed nothing, so the bound is the log start offset.
    Group(String),
    /// One offset for each replayed partition.
    Offsets(BTreeMap<u32, Offset>),
}

impl ReplayBound {
    /// Returns the bound at a group's committed offsets.
    pub fn group(group_id: impl Into<String>) -> Self {
        Self::Group(group_id.into())
    }

    /// Returns a bound with one offset for each partition, as in `ReplayBound::offsets([(0, 120), (1, 97)])`.
    pub fn offsets(offsets: impl IntoIterator<Item = (u32, u64)>) -> Self {
        Self::Offsets(offsets.into_iter().map(|(partition, offset)| (partition, Offset::new(offset))).collect())
    }

    /// Returns the time of a bound that is a time.
    pub(super) const fn timestamp_ms(&self) -> Option<i64> {
        if let Self::Timestamp(timestamp_ms) = self { Some(*timestamp_ms) } else { None }
    }

    /// Checks whether this bound is after `other`, if that is known without the log.
    pub(super) fn is_after(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Offset(this), Self::Offset(other)) => this > other,
            (Self::Timestamp(this), Self::Timestamp(other)) => this > other,
            _ => false,
        }
    }
}

impl From<Position> for ReplayBound {
    fn from(position: Position) -> Self {
        match position {
            Position::Start => Self::Start,
            Position::End => Self::End,
            Position::Offset(offset) => Self::Offset(offset),
            Position::Timestamp(timestamp_ms) => Self::Timestamp(timestamp_ms),
        }
    }
}

impl From<Offset> for ReplayBound {
    fn from(offset: Offset) -> Self {
        Self::Offset(offset)
    }
}

impl From<SystemTime> for ReplayBound {
    fn from(time: SystemTime) -> Self {
        let ms = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        Self::Timestamp(time.duration_since(UNIX_EPOCH).map_or_else(|before| -ms(before.duration()), ms))
    }
}

impl From<BTreeMap<u32, Offset>> for ReplayBound {
    fn from(offsets: BTreeMap<u32, Offset>) -> Self {
        Self::Offsets(offsets)
    }
}

impl From<HashMap<PartitionId, Offset>> for ReplayBound {
    fn from(offsets: HashMap<PartitionId, Offset>) -> Self {
        Self::Offsets(offsets.into_iter().map(|(partition, offset)| (partition.get(), offset)).collect())
    }
}
