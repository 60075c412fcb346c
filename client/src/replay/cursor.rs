//! What is left of a replay, in a form that applications store.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use tidelog_proto::ids::{Offset, PartitionId, TopicId, TopicName};

/// The version of the stored form. A client refuses versions that it does not know.
const VERSION: u32 = 1;

/// The position of a [`Replay`](crate::Replay), from which [`ReplayBuilder::resume`](crate::ReplayBuilder::resume)
/// continues.
///
/// A cursor holds the topic's id, and the next offset and the end of each partition. A resumed replay therefore ends
/// where the first one would have ended, even if the topic has grown.
///
/// Store it with serde, or as a string: `to_string` returns one line of JSON, and `parse` reads it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Stored", try_from = "Stored")]
pub struct ReplayCursor {
    pub(super) topic: TopicName,
    pub(super) topic_id: TopicId,
    /// If the range starts at a time, records with earlier timestamps are left out.
    pub(super) from_ms: Option<i64>,
    /// If the range ends at a time, records with this or a later timestamp are left out.
    pub(super) to_ms: Option<i64>,
    /// The size of the whole range, at least the sum of what is left in `partitions`.
    pub(super) offsets_total: u64,
    /// Ordered by partition.
    pub(super) partitions: Vec<OffsetsLeft>,
}

/// The offsets that are left in one partition. Invariant: `next <= end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OffsetsLeft {
    pub(super) partition: PartitionId,
    pub(super) next: Offset,
    /// Exclusive.
    pub(super) end: Offset,
}

/// A string or a serialized value is not a [`ReplayCursor`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a replay cursor: {reason}")]
pub struct ReplayCursorError {
    reason: String,
}

/// The stored form. Applications keep it across upgrades, so its fields never change within a version.
#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    topic: String,
    topic_id: String,
    from_ms: Option<i64>,
    to_ms: Option<i64>,
    offsets_total: u64,
    partitions: Vec<StoredPartition>,
}

#[derive(Serialize, Deserialize)]
struct StoredPartition {
    partition: u32,
    next: u64,
    end: u64,
}

impl ReplayCursor {
    /// Returns the replayed topic.
    #[must_use]
    pub const fn topic(&self) -> &TopicName {
        &self.topic
    }

    /// Returns each replayed partition with the offsets that are left in it, ordered by partition.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, Range<Offset>)> {
        self.partitions.iter().map(|left| (left.partition, left.next..left.end))
    }

    /// Checks whether the replay has reached the end of its range.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.offsets_left() == 0
    }

    pub(super) fn offsets_left(&self) -> u64 {
        self.partitions.iter().map(|left| left.end.get() - left.next.get()).fold(0, u64::saturating_add)
    }

    pub(super) fn index_of(&self, partition: PartitionId) -> Option<usize> {
        self.partitions.binary_search_by_key(&partition, |left| left.partition).ok()
    }
}

impl fmt::Display for ReplayCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

impl FromStr for ReplayCursor {
    type Err = ReplayCursorError;

    fn from_str(text: &str) -> Result<Self, ReplayCursorError> {
        // Editors put a byte order mark before the text.
        serde_json::from_str::<Stored>(text.trim_start_matches('\u{feff}')).map_err(invalid)?.try_into()
    }
}

impl From<ReplayCursor> for Stored {
    fn from(cursor: ReplayCursor) -> Self {
        let stored = |left: &OffsetsLeft| StoredPartition {
            partition: left.partition.get(),
            next: left.next.get(),
            end: left.end.get(),
        };
        Self {
            version: VERSION,
            topic: cursor.topic.to_string(),
            topic_id: cursor.topic_id.to_string(),
            from_ms: cursor.from_ms,
            to_ms: cursor.to_ms,
            offsets_total: cursor.offsets_total,
            partitions: cursor.partitions.iter().map(stored).collect(),
        }
    }
}

impl TryFrom<Stored> for ReplayCursor {
    type Error = ReplayCursorError;

    fn try_from(stored: Stored) -> Result<Self, ReplayCursorError> {
        if stored.version != VERSION {
            return Err(invalid(format!("it has version {}, but this client reads version {VERSION}", stored.version)));
        }
        let mut partitions: Vec<OffsetsLeft> = Vec::new();
        for StoredPartition { partition, next, end } in stored.partitions {
            if next > end || end > Offset::MAX.get() {
                return Err(invalid(format!("partition {partition} has the invalid range {next} to {end}")));
            }
            if partitions.last().is_some_and(|last| last.partition.get() >= partition) {
                return Err(invalid(format!("partition {partition} is repeated or out of order")));
            }
            let partition = PartitionId::new(partition);
            partitions.push(OffsetsLeft { partition, next: Offset::new(next), end: Offset::new(end) });
        }
        let mut cursor = Self {
            topic: TopicName::new(stored.topic).map_err(invalid)?,
            topic_id: stored.topic_id.parse().map_err(invalid)?,
            from_ms: stored.from_ms,
            to_ms: stored.to_ms,
            offsets_total: stored.offsets_total,
            partitions,
        };
        // An operator may have moved a partition back by hand.
        cursor.offsets_total = cursor.offsets_total.max(cursor.offsets_left());
        Ok(cursor)
    }
}

fn invalid(reason: impl fmt::Display) -> ReplayCursorError {
    ReplayCursorError { reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = concat!(
        r#"{"version":1,"topic":"orders","topic_id":"01234567-89ab-cdef-0123-456789abcdef","from_ms":5,"to_ms":null,"#,
        r#""offsets_total":20,"partitions":[{"partition":0,"next":5,"end":9},{"partition":3,"next":7,"end":7}]}"#
    );

    #[test]
    fn the_stored_form_of_version_1_is_read_and_written() {
        let cursor: ReplayCursor = STORED.parse().unwrap();
        assert_eq!((cursor.offsets_left(), cursor.from_ms, cursor.is_finished()), (4, Some(5), false));
        assert_eq!(cursor.to_string(), STORED);
        assert_eq!(serde_json::from_str::<ReplayCursor>(STORED).unwrap(), cursor);
        assert_eq!(format!("\u{feff}{STORED}\r\n").parse(), Ok(cursor));
    }

    #[test]
    fn a_cut_or_inconsistent_cursor_is_refused() {
        for length in 0..STORED.len() {
            assert!(STORED[..length].parse::<ReplayCursor>().is_err(), "{length}");
        }
        for (valid, invalid, expected) in [
            (r#""version":1"#, r#""version":2"#, "it has version 2"),
            (r#""next":5"#, r#""next":10"#, "partition 0 has the invalid range 10 to 9"),
            (r#""end":9"#, r#""end":9223372036854775808"#, "invalid range"),
            (r#""partition":3"#, r#""partition":0"#, "partition 0 is repeated"),
            ("01234567-", "", "topic id"),
        ] {
            let error = STORED.replace(valid, invalid).parse::<ReplayCursor>().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
