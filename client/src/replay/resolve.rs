//! Turns the bounds of a replay into offsets, and checks a stored cursor against the log.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::zip;

use tidelog_proto::api::IsolationLevel;
use tidelog_proto::ids::{Offset, PartitionId};

use super::bound::ReplayBound;
use super::cursor::{OffsetsLeft, ReplayCursor};
use super::error::ReplayError;
use crate::{Admin, ConsumerConfigError, OffsetRange, OffsetSpec, TopicDescription};

/// The logs of the partitions to replay.
pub(super) struct Logs<'a> {
    admin: &'a Admin,
    topic: &'a TopicDescription,
    /// In ascending order.
    partitions: Vec<u32>,
    /// The readable offsets of each of `partitions`.
    ranges: Vec<OffsetRange>,
}

impl<'a> Logs<'a> {
    /// Looks up the selected partitions, or all if `selected` is `None`.
    pub(super) async fn look_up(
        admin: &'a Admin,
        topic: &'a TopicDescription,
        selected: Option<&BTreeSet<u32>>,
    ) -> Result<Self, ReplayError> {
        let partitions: Vec<u32> = match selected {
            Some(selected) => selected.iter().copied().collect(),
            None => topic.partitions.iter().map(|partition| partition.partition.get()).collect(),
        };
        check_exists(topic, partitions.last())?;
        let named: Vec<_> = partitions.iter().map(|partition| (topic.name.as_str(), *partition)).collect();
        let ranges = admin.offset_ranges(&named).await.into_iter().collect::<Result<_, _>>()?;
        Ok(Self { admin, topic, partitions, ranges })
    }

    /// Returns the cursor at the start of a range. The range is cut at the current ends, so that the replay finishes.
    pub(super) async fn cursor(
        &self,
        from: &ReplayBound,
        to: &ReplayBound,
        isolation: IsolationLevel,
    ) -> Result<ReplayCursor, ReplayError> {
        let latest = self.listed(OffsetSpec::Latest(isolation)).await?;
        let starts = self.offsets(from, &latest).await?;
        self.check_starts(from, &starts)?;
        // Timestamps may be out of order, so any offset up to the log end can have a record before a time.
        let ends = if to.timestamp_ms().is_some() { latest.clone() } else { self.offsets(to, &latest).await? };

        let mut partitions = Vec::new();
        for (index, partition) in self.partitions.iter().enumerate() {
            let end = ends[index].min(latest[index]);
            partitions.push(OffsetsLeft { partition: PartitionId::new(*partition), next: starts[index].min(end), end });
        }
        let mut cursor = ReplayCursor {
            topic: self.topic.name.clone(),
            topic_id: self.topic.id,
            from_ms: from.timestamp_ms(),
            to_ms: to.timestamp_ms(),
            offsets_total: 0,
            partitions,
        };
        cursor.offsets_total = cursor.offsets_left();
        Ok(cursor)
    }

    /// Resolves a bound in each partition. `latest` are the ends for the replay's isolation level.
    async fn offsets(&self, bound: &ReplayBound, latest: &[Offset]) -> Result<Vec<Offset>, ReplayError> {
        let log_starts = self.ranges.iter().map(|range| range.log_start_offset);
        match bound {
            ReplayBound::Start => Ok(log_starts.collect()),
            ReplayBound::End => Ok(latest.to_vec()),
            ReplayBound::Offset(offset) => Ok(vec![*offset; self.partitions.len()]),
            ReplayBound::Timestamp(timestamp_ms) => self.listed(OffsetSpec::Timestamp(*timestamp_ms)).await,
            ReplayBound::Group(group_id) => {
                let committed = self.committed(group_id).await?;
                let or_start = |(partition, start)| committed.get(partition).copied().unwrap_or(start);
                Ok(zip(&self.partitions, log_starts).map(or_start).collect())
            }
            ReplayBound::Offsets(offsets) => {
                check_exists(self.topic, offsets.keys().next_back())?;
                let missing = |partition| ReplayError::OffsetMissing {
                    topic: self.topic.name.clone(),
                    partition: PartitionId::new(partition),
                };
                self.partitions.iter().map(|it| offsets.get(it).copied().ok_or_else(|| missing(*it))).collect()
            }
        }
    }

    /// Looks up an offset in each partition. A time after the last record resolves to the largest offset.
    async fn listed(&self, spec: OffsetSpec) -> Result<Vec<Offset>, ReplayError> {
        let queries: Vec<_> = self.partitions.iter().map(|it| (self.topic.name.to_string(), *it, spec)).collect();
        let listed = self.admin.list_offsets(queries).await;
        listed.into_iter().map(|listed| Ok(listed?.offset.unwrap_or(Offset::MAX))).collect()
    }

    async fn committed(&self, group_id: &str) -> Result<BTreeMap<u32, Offset>, ReplayError> {
        let group = self.admin.describe_group(group_id).await?;
        let of_topic = group.partitions.into_iter().filter(|it| it.topic_id == self.topic.id);
        let offsets: BTreeMap<_, _> =
            of_topic.filter_map(|it| Some((it.partition.get(), it.committed?.offset))).collect();
        if offsets.is_empty() {
            let topic = self.topic.name.clone();
            return Err(ReplayError::GroupWithoutOffsets { topic, group_id: group_id.to_owned() });
        }
        Ok(offsets)
    }

    /// Refuses a start that the application has given as a number, if no log has reached it. It is then a time, or an
    /// offset of another topic, and an empty replay would hide the mistake.
    fn check_starts(&self, from: &ReplayBound, starts: &[Offset]) -> Result<(), ReplayError> {
        match from {
            ReplayBound::Offset(offset) => {
                let longest = (0..self.ranges.len()).max_by_key(|index| self.ranges[*index].high_watermark);
                longest.map_or(Ok(()), |index| self.check_in_log(index, *offset))
            }
            ReplayBound::Offsets(_) => {
                starts.iter().enumerate().try_for_each(|(index, start)| self.check_in_log(index, *start))
            }
            ReplayBound::Start | ReplayBound::End | ReplayBound::Timestamp(_) | ReplayBound::Group(_) => Ok(()),
        }
    }

    fn check_in_log(&self, index: usize, offset: Offset) -> Result<(), ReplayError> {
        let log_end = self.ranges[index].high_watermark;
        if offset <= log_end {
            return Ok(());
        }
        let partition = PartitionId::new(self.partitions[index]);
        Err(ReplayError::BeyondLogEnd { topic: self.topic.name.clone(), partition, offset, log_end })
    }
}

/// Checks that a replay can continue from a stored cursor.
pub(super) async fn check_cursor(
    admin: &Admin,
    topic: &TopicDescription,
    cursor: &ReplayCursor,
) -> Result<(), ReplayError> {
    if cursor.topic != topic.name {
        return Err(ReplayError::OtherTopic { topic: topic.name.clone(), of_cursor: cursor.topic.clone() });
    }
    if cursor.topic_id != topic.id {
        return Err(ReplayError::TopicRecreated { topic: topic.name.clone() });
    }
    // A log that was restored from an older copy may never reach the end, and the replay would wait forever.
    let unfinished: Vec<&OffsetsLeft> = cursor.partitions.iter().filter(|left| left.next < left.end).collect();
    let selected = unfinished.iter().map(|left| left.partition.get()).collect();
    let logs = Logs::look_up(admin, topic, Some(&selected)).await?;
    unfinished.iter().enumerate().try_for_each(|(index, left)| logs.check_in_log(index, left.end))
}

fn check_exists(topic: &TopicDescription, partition: Option<&u32>) -> Result<(), ConsumerConfigError> {
    let partition_count = topic.partitions.len();
    match partition {
        Some(partition) if *partition as usize >= partition_count => Err(ConsumerConfigError::Partition {
            topic: topic.name.clone(),
            partition: PartitionId::new(*partition),
            partition_count,
        }),
        _ => Ok(()),
    }
}
