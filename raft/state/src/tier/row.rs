//! What the replicated state knows of an object, and the keys of objects.

use std::fmt;
use std::ops::Range;

use tidelog_proto::frame::Frame;
use tidelog_proto::ids::{LeaderEpoch, Offset, PartitionId, RaftIndex};

use crate::metadata::Home;

/// An object with frames, or a list of the rows of such objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row {
    /// The entries of the object, or of all objects of the list.
    pub span: Span,
    /// The cluster and the topic that have uploaded it. After a restore, they are not those that read it.
    pub home: Home,
    /// Its name in the folder of its partition.
    pub name: ObjectName,
    /// Whether it is a list.
    pub is_list: bool,
    /// The size of its footer.
    pub footer_bytes: u32,
    /// The checksum of its footer, which has those of the frames.
    pub footer_crc: u32,
}

/// The place between two entries of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Point {
    /// The offset of the next record.
    pub offset: Offset,
    /// The index of the next entry.
    pub index: RaftIndex,
}

/// Consecutive entries of a log, at least one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The place before the first entry.
    pub start: Point,
    /// The place after the last entry.
    pub end: Point,
    /// The append time of the first record, or of the first entry if there is no record.
    pub first_append_ms: i64,
    /// The append time of the last entry.
    pub last_append_ms: i64,
    /// The largest timestamp of the records; `None` without records.
    pub max_timestamp: Option<i64>,
    /// The size of the frames.
    pub bytes: u64,
}

/// The name of an object. It is never used again, and has all that a sweep must know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectName {
    /// The offset after its records.
    pub end_offset: Offset,
    /// The partition's count of recoveries at the upload. A recovery can repeat leader epochs.
    pub recovery: u32,
    /// The only leader epoch in which the state can take the object.
    pub epoch: LeaderEpoch,
    /// Tells the attempts of one leader apart.
    pub random: u64,
}

impl Row {
    /// Returns the key of the object in the store.
    #[must_use]
    pub fn key(&self, partition: PartitionId) -> String {
        format!("{}/{}", self.home.objects(partition), self.name)
    }

    /// Returns the positions of the footer in the object.
    #[must_use]
    pub fn footer_range(&self) -> Range<u64> {
        let start = if self.is_list { 0 } else { self.span.bytes };
        start..start.saturating_add(self.footer_bytes.into())
    }
}

impl Span {
    pub(super) fn of(frame: &Frame) -> Self {
        let stamp = frame.stamp();
        let records = frame.view().batch().filter(|batch| batch.record_count() > 0 && !batch.is_control());
        Self {
            start: Point { offset: frame.base_offset(), index: stamp.index },
            end: Point { offset: frame.next_offset(), index: stamp.index.next() },
            first_append_ms: stamp.append_time_ms,
            last_append_ms: stamp.append_time_ms,
            max_timestamp: records.map(|batch| batch.max_timestamp()),
            bytes: frame.frame_bytes() as u64,
        }
    }

    /// Returns the span of these entries and the `next` ones.
    pub(super) fn join(self, next: Self) -> Self {
        let first = if self.max_timestamp.is_none() && next.max_timestamp.is_some() { next } else { self };
        Self {
            start: self.start,
            end: next.end,
            first_append_ms: first.first_append_ms,
            last_append_ms: self.last_append_ms.max(next.last_append_ms),
            max_timestamp: self.max_timestamp.max(next.max_timestamp),
            bytes: self.bytes.saturating_add(next.bytes),
        }
    }
}

impl ObjectName {
    /// Parses a name; `None` if no broker has written it.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let name = Self {
            end_offset: Offset::new(parts.next()?.parse().ok()?),
            recovery: parts.next()?.parse().ok()?,
            epoch: LeaderEpoch::new(parts.next()?.parse().ok()?),
            random: u64::from_str_radix(parts.next()?, 16).ok()?,
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:010}-{:010}-{:016x}", self.end_offset.get(), self.recovery, self.epoch.get(), self.random)
    }
}
