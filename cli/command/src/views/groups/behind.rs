//! Computes a group's lag in each partition, and detects committed offsets at which the group cannot resume.

use std::fmt;

use tidelog_client::{Admin, AdminError, GroupDescription, GroupPartition, Lag, Offset, OffsetCheck, ReaderPlace};
use tidelog_records::clock::now_ms;

use crate::views::error::Resume;
use crate::views::text::Counted;

/// The lag counts as steady if it changes by at most this many milliseconds.
const STEADY_MS: u64 = 1_000;

/// A group's committed offset in a partition, compared with the log.
#[derive(Clone, Copy, Debug)]
pub struct Behind {
    /// The committed offset, and the offsets of the log.
    pub place: ReaderPlace,
    /// The age of the first unread record, in milliseconds; `None` if the committed offset is beyond the log end
    /// offset.
    pub behind_ms: Option<u64>,
    /// `behind_ms` at an earlier time, if known.
    earlier_ms: Option<u64>,
}

/// Looks up the lag for each entry of `group.partitions`, in the same order. The lag is `None` for a partition without
/// a committed offset.
pub async fn look_up_all(admin: &Admin, group: &GroupDescription) -> Vec<Result<Option<Behind>, AdminError>> {
    let readers: Vec<_> = group.partitions.iter().flat_map(readers_of).collect();
    let mut places = admin.reader_places(&readers).await.into_iter();
    let age =
        |lag: Lag, at_ms: i64| lag.since_ms.map_or(0, |since_ms| at_ms.saturating_sub(since_ms).max(0).unsigned_abs());
    let lags = group.partitions.iter().map(|partition| {
        let own: Vec<_> = places.by_ref().take(readers_of(partition).len()).collect();
        let own = own.into_iter().collect::<Result<Vec<_>, AdminError>>()?;
        let earlier = own.get(1).and_then(|place| place.lag).zip(partition.earlier);
        let earlier_ms = earlier.map(|(lag, (_, time_ms))| age(lag, time_ms));
        Ok(own.first().map(|&place| Behind { place, behind_ms: place.lag.map(|lag| age(lag, now_ms())), earlier_ms }))
    });
    lags.collect()
}

/// Returns the committed offset of a partition and then the earlier one, as far as they are known.
fn readers_of(partition: &GroupPartition) -> Vec<(&str, u32, Offset)> {
    let (Some(topic), Some(committed)) = (&partition.topic, &partition.committed) else { return Vec::new() };
    let offsets = std::iter::once(committed.offset).chain(partition.earlier.map(|(offset, _)| offset));
    offsets.map(|offset| (topic.as_str(), partition.partition.get(), offset)).collect()
}

impl Behind {
    /// Returns the number of unread offsets; `None` if the committed offset is beyond the log end offset.
    pub fn records(&self) -> Option<u64> {
        self.place.lag.map(|lag| lag.records)
    }

    /// Returns the high watermark of the partition.
    pub const fn end(&self) -> u64 {
        self.place.log.high_watermark.get()
    }

    /// Returns whether the lag is growing, shrinking or steady; `None` if that is not known yet.
    pub fn trend(&self) -> Option<Trend> {
        Some(Trend::of(self.earlier_ms?, self.behind_ms?))
    }

    /// Describes why a group cannot resume at its committed offset, and which command fixes that. Returns `None` if the
    /// group can resume.
    pub fn problem(&self, group: &str, (topic, partition): (&str, u32), committed: Offset) -> Option<String> {
        let log = self.place.log;
        match self.place.check {
            OffsetCheck::BelowLogStart { deleted } => Some(format!(
                "{topic}/{partition}: {} deleted before the group read {}; {}",
                Counted(deleted, "record was", "records were"),
                if deleted == 1 { "it" } else { "them" },
                Resume { group }
            )),
            OffsetCheck::BeyondLogEnd => Some(format!(
                "{topic}/{partition}: the committed offset {committed} is beyond the log end, which is {}, so the \
                 group cannot resume there; to set it to the log end, run: tidelog group seek {group} --to end \
                 --topics {topic}",
                log.high_watermark
            )),
            _ => None,
        }
    }
}

/// The direction in which the lag of a group changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trend {
    /// The first unread record is older than before.
    Growing,
    /// It is about as old as before.
    Steady,
    /// It is younger than before.
    Shrinking,
}

impl Trend {
    const fn of(earlier_ms: u64, now_ms: u64) -> Self {
        if now_ms > earlier_ms + STEADY_MS {
            Self::Growing
        } else if earlier_ms > now_ms + STEADY_MS {
            Self::Shrinking
        } else {
            Self::Steady
        }
    }
}

impl fmt::Display for Trend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Growing => "growing",
            Self::Steady => "steady",
            Self::Shrinking => "shrinking",
        })
    }
}
