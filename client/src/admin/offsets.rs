//! Compares consumer offsets with the log, to compute the lag and to check that a group can resume from those offsets.

use std::collections::BTreeMap;

use tidelog_proto::api::IsolationLevel;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{Offset, PartitionId, TopicId};

use super::lookups::{Listed, Lookup, OffsetSpec};
use super::{Admin, AdminError, Subject, topic_name};
use crate::{BrokerError, OffsetCheck, OffsetRange};

/// An offset to commit for a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct OffsetCommit {
    /// The name of the topic.
    pub topic: String,
    /// The number of the partition.
    pub partition: u32,
    /// The offset of the next record to read.
    pub offset: Offset,
    /// Any text to store with the offset, at most 4,096 bytes.
    pub metadata: String,
}

/// The lag of a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct Lag {
    /// The last stable offset: the first offset of an open transaction, or else the high watermark.
    pub end: Offset,
    /// How many offsets in the log the consumer has not read yet, up to the high watermark. In a compacted topic, the
    /// number of unread records may be lower.
    pub records: u64,
    /// The time when the first unread record was appended, in milliseconds since the Unix epoch, by the leader's clock;
    /// `None` if the consumer has read everything.
    pub since_ms: Option<i64>,
}

/// The result of comparing a consumer's offset with the partition's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReaderPlace {
    /// The readable offsets.
    pub log: OffsetRange,
    /// The position of the offset relative to `log`.
    pub check: OffsetCheck,
    /// The lag; `None` if the offset is beyond the log end.
    pub lag: Option<Lag>,
}

/// An offset at which a group can resume, see [`Admin::check_offsets`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckedOffset {
    /// The offset to commit. If the original offset was below the log start, this is the log start offset.
    pub commit: OffsetCommit,
    /// The number of deleted offsets between the original offset and the log start offset; 0 if the offset is in the
    /// log.
    pub deleted: u64,
}

impl Admin {
    /// Asks the leader of a partition for the range of readable offsets.
    ///
    /// # Errors
    /// If the partition does not exist, or its leader does not answer.
    pub async fn offset_range(&self, topic: &str, partition: u32) -> Result<OffsetRange, AdminError> {
        self.offset_ranges(&[(topic, partition)]).await.remove(0)
    }

    /// Like [`Admin::offset_range`] for many partitions, with one call for each leader. Returns the results in order.
    pub async fn offset_ranges(&self, partitions: &[(&str, u32)]) -> Vec<Result<OffsetRange, AdminError>> {
        let lookups: Vec<Lookup> =
            partitions.iter().flat_map(|(topic, partition)| range_lookups(topic, *partition, None)).collect();
        self.look_up(&lookups).await.chunks(2).map(|listed| Ok(read_range(listed)?.0)).collect()
    }

    /// Compares a consumer's offset with the log of the partition's leader. The lag includes the records that an open
    /// transaction holds back.
    ///
    /// # Errors
    /// If the partition does not exist, or its leader does not answer.
    pub async fn reader_place(&self, topic: &str, partition: u32, offset: Offset) -> Result<ReaderPlace, AdminError> {
        self.reader_places(&[(topic, partition, offset)]).await.remove(0)
    }

    /// Like [`Admin::reader_place`] for many offsets, with two calls for each leader. Returns the results in order.
    pub async fn reader_places(&self, readers: &[(&str, u32, Offset)]) -> Vec<Result<ReaderPlace, AdminError>> {
        let lookups: Vec<Lookup> = readers
            .iter()
            .flat_map(|(topic, partition, offset)| range_lookups(topic, *partition, Some(*offset)))
            .collect();
        let logs: Vec<_> = self.look_up(&lookups).await.chunks(2).map(read_range).collect();
        // In this order, only an open transaction puts the last stable offset before the end of the log.
        let stable = OffsetSpec::Latest(IsolationLevel::ReadCommitted);
        let lookups: Vec<Lookup> = readers
            .iter()
            .zip(&logs)
            .filter(|(_, log)| log.is_ok())
            .map(|((topic, partition, _), _)| Lookup::new(*topic, *partition, stable))
            .collect();
        let mut stable_ends = self.look_up(&lookups).await.into_iter();
        let places = readers.iter().zip(logs).map(|(&(_, _, offset), log)| {
            let (log, since_ms) = log?;
            let stable_end = stable_ends.next().transpose()?.and_then(|listed| listed.offset);
            let end = Offset::new(stable_end.unwrap_or_default()).min(log.high_watermark);
            let lag = log.lag(offset).map(|records| Lag { end, records, since_ms: since_ms.filter(|_| records > 0) });
            Ok(ReaderPlace { log, check: log.check(offset), lag })
        });
        places.collect()
    }

    /// Asks the partition's leader for the lag of a consumer at `offset`.
    ///
    /// # Errors
    /// If the partition does not exist, the offset is beyond the log end, or the leader does not answer.
    pub async fn lag(&self, topic: &str, partition: u32, offset: Offset) -> Result<Lag, AdminError> {
        let place = self.reader_place(topic, partition, offset).await?;
        match place.lag {
            Some(lag) => Ok(lag),
            None => Err(beyond_end(topic, partition, offset, place.log)?),
        }
    }

    /// Checks that a group can resume at these offsets, and returns them in the same order. An offset below the log
    /// start is replaced by the log start offset.
    ///
    /// `topic_ids` is used to detect topics that were deleted and created again. It holds the id that each topic had
    /// when the offsets were saved, where known.
    ///
    /// # Errors
    /// If a topic's id has changed, a partition does not exist, an offset is beyond the log end, or a leader does not
    /// answer.
    pub async fn check_offsets(
        &self,
        offsets: &[OffsetCommit],
        topic_ids: &BTreeMap<String, TopicId>,
    ) -> Result<Vec<CheckedOffset>, AdminError> {
        for (topic, saved) in topic_ids {
            let id = self.describe_topic(topic).await?.id;
            if id != *saved {
                let message = format!(
                    "the offsets belong to the topic with id {saved}; it was deleted, and {topic} was created again \
                     with id {id}"
                );
                let error = BrokerError::of_code(ErrorCode::UnknownTopicId, message);
                return Err(AdminError::Refused { subject: Subject::Topic(topic_name(topic)?), error });
            }
        }
        let partitions: Vec<_> = offsets.iter().map(|commit| (commit.topic.as_str(), commit.partition)).collect();
        let logs = self.offset_ranges(&partitions).await;
        let checked = offsets.iter().zip(logs).map(|(commit, log)| {
            let log = log?;
            let (offset, deleted) = match log.check(commit.offset) {
                OffsetCheck::InLog => (commit.offset, 0),
                OffsetCheck::BelowLogStart { deleted } => (log.log_start_offset, deleted),
                OffsetCheck::BeyondLogEnd => {
                    return Err(beyond_end(&commit.topic, commit.partition, commit.offset, log)?);
                }
            };
            Ok(CheckedOffset { commit: OffsetCommit { offset, ..commit.clone() }, deleted })
        });
        checked.collect()
    }
}

/// Returns the lookups of a partition's log start offset and high watermark.
fn range_lookups(topic: &str, partition: u32, reader: Option<Offset>) -> [Lookup; 2] {
    let mut end = Lookup::new(topic, partition, OffsetSpec::Latest(IsolationLevel::ReadUncommitted));
    end.reader = reader;
    [Lookup::new(topic, partition, OffsetSpec::Earliest), end]
}

/// Reads the two answers to [`range_lookups`]: the range, and the append time of the reader's next record.
fn read_range(listed: &[Listed]) -> Result<(OffsetRange, Option<i64>), AdminError> {
    let start = listed[0].clone()?;
    let end = listed[1].clone()?;
    let offset = |offset: Option<u64>| Offset::new(offset.unwrap_or_default());
    let log = OffsetRange { log_start_offset: offset(start.offset), high_watermark: offset(end.offset) };
    Ok((log, end.waiting_since_ms))
}

/// Returns the error for an offset beyond the log end.
fn beyond_end(topic: &str, partition: u32, offset: Offset, log: OffsetRange) -> Result<AdminError, AdminError> {
    let topic = topic_name(topic)?;
    let partition = PartitionId::new(partition);
    let error = BrokerError::out_of_range(offset, log);
    Ok(AdminError::Refused { subject: Subject::Partition(topic, partition), error })
}
