//! Selects partitions, and looks up their offsets.

use tidelog_client::{Admin, IsolationLevel, Offset, OffsetSpec, TopicDescription};

use super::error::RequestError;
use super::offsets::Place;

/// Returns the selected partitions, sorted and without duplicates; all partitions if `asked` is empty.
///
/// # Errors
/// The topic lacks one of the partitions.
pub(crate) fn chosen(topic: &TopicDescription, asked: &[u32]) -> Result<Vec<u32>, RequestError> {
    let partition_count = topic.partitions.len();
    if let Some(&partition) = asked.iter().find(|partition| **partition as usize >= partition_count) {
        return Err(RequestError::UnknownPartition { topic: topic.name.to_string(), partition, partition_count });
    }
    let mut numbers: Vec<u32> = match asked {
        [] => topic.partitions.iter().map(|partition| partition.partition.get()).collect(),
        asked => asked.to_vec(),
    };
    numbers.sort_unstable();
    numbers.dedup();
    Ok(numbers)
}

/// Resolves a place to its current offset.
///
/// # Errors
/// The partition is unknown or has no leader.
pub(crate) async fn offset_at(
    admin: &Admin,
    (topic, partition): (&str, u32),
    place: Place,
    isolation: IsolationLevel,
) -> Result<Offset, RequestError> {
    LookUp { admin, topic, partition, isolation }.offset(place).await
}

/// Looks up offsets of one partition.
struct LookUp<'a> {
    admin: &'a Admin,
    topic: &'a str,
    partition: u32,
    isolation: IsolationLevel,
}

impl LookUp<'_> {
    async fn offset(&self, place: Place) -> Result<Offset, RequestError> {
        Ok(match place {
            Place::Offset(offset) => Offset::new(offset),
            Place::Start => self.earliest().await?,
            Place::End => self.latest().await?,
            Place::AfterStart(count) => {
                let offset = self.earliest().await?.get().saturating_add(count);
                Offset::new(offset).min(self.high_watermark().await?)
            }
            Place::BeforeEnd(count) => {
                let offset = self.latest().await?.get().saturating_sub(count);
                Offset::new(offset).max(self.earliest().await?)
            }
            Place::Time(time) => {
                // In this order, a record that arrives between the lookups is not skipped.
                let end = self.high_watermark().await?;
                self.look_up(OffsetSpec::Timestamp(time.ms)).await?.unwrap_or(end)
            }
        })
    }

    async fn earliest(&self) -> Result<Offset, RequestError> {
        Ok(self.look_up(OffsetSpec::Earliest).await?.unwrap_or(Offset::ZERO))
    }

    async fn latest(&self) -> Result<Offset, RequestError> {
        Ok(self.look_up(OffsetSpec::Latest(self.isolation)).await?.unwrap_or(Offset::ZERO))
    }

    async fn high_watermark(&self) -> Result<Offset, RequestError> {
        Ok(self.look_up(OffsetSpec::Latest(IsolationLevel::ReadUncommitted)).await?.unwrap_or(Offset::ZERO))
    }

    async fn look_up(&self, spec: OffsetSpec) -> Result<Option<Offset>, RequestError> {
        Ok(self.admin.list_offset(self.topic, self.partition, spec).await?.offset)
    }
}
