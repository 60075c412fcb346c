//! The last known lag of consumer groups.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_log::LogIdentity;
use tidelog_proto::group::GroupId;
use tokio::time::Instant;

/// The lag of a group: the records that follow its committed offsets and are still in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupLag {
    /// The lag in records, summed over the group's partitions.
    pub records: u64,
    /// Age of the oldest record that the group has not committed yet.
    pub age_ms: u64,
}

/// The lag of a group, as of the last periodic measurement.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LagResult {
    /// The lag as of the last complete measurement, that is, one in which all of the group's partitions answered.
    pub(super) lag: GroupLag,
    /// Whether the latest measurement succeeded. If it did not, `lag` is stale.
    pub(super) is_known: bool,
    /// A partition, if any, where the group's committed offset is beyond the log end. The group reads nothing there.
    pub(super) beyond_end: Option<LogIdentity>,
}

/// The lag of the groups that this broker coordinates.
#[derive(Debug, Default)]
pub struct GroupLags {
    pub(super) results: BTreeMap<GroupId, LagResult>,
    /// The append times that the last measurement has used. They save the next one from reading logs.
    pub(super) appended_ms: AppendTimes,
    /// When the last complete measurement began; `None` before the first.
    pub(super) measured: Option<Instant>,
}

/// When the first record at or after an offset of a partition was appended; `None` if compaction has left no record.
pub(super) type AppendTimes = BTreeMap<(LogIdentity, u64), Option<i64>>;

/// The latest measurement, which lists, metrics and alerts read.
pub type SharedLags = Mutex<GroupLags>;

impl GroupLags {
    /// Returns how old the lags are.
    pub(crate) fn age(&self) -> Duration {
        self.measured.map_or(Duration::ZERO, |measured| measured.elapsed())
    }

    /// Returns the lag of a group as of the latest measurement; `None` if it is unknown.
    pub(crate) fn of(&self, group_id: &GroupId) -> Option<GroupLag> {
        self.results.get(group_id).filter(|result| result.is_known).map(|result| result.lag)
    }

    pub fn known(&self) -> impl Iterator<Item = (&GroupId, &GroupLag)> {
        self.results.iter().filter(|(_, result)| result.is_known).map(|(group_id, result)| (group_id, &result.lag))
    }

    /// Returns the groups whose current lag is unknown because a partition did not report its offsets. Each group comes
    /// with its last known lag.
    pub fn unknown(&self) -> impl Iterator<Item = (&GroupId, &GroupLag)> {
        self.results.iter().filter(|(_, result)| !result.is_known).map(|(group_id, result)| (group_id, &result.lag))
    }

    /// Returns the groups whose committed offset lies beyond the end of a partition.
    pub fn beyond_end(&self) -> impl Iterator<Item = (&GroupId, LogIdentity)> {
        self.results.iter().filter_map(|(group_id, result)| Some((group_id, result.beyond_end?)))
    }
}
