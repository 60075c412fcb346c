//! Selects partitions, and looks up their offsets.

use std::iter::zip;

use tidelog_client::{Admin, AdminError, IsolationLevel, Offset, OffsetSpec, TopicDescription, TopicListing};

use super::error::RequestError;
use super::offsets::Place;

/// Returns the selected partitions, sorted and without duplicates; all partitions if `asked` is empty.
///
/// # Errors
/// The topic lacks one of the partitions.
pub fn chosen(topic: &TopicDescription, asked: &[u32]) -> Result<Vec<u32>, RequestError> {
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

/// Describes listed topics, in their order.
pub async fn describe_listed(admin: &Admin, topics: &[TopicListing]) -> Vec<Result<TopicDescription, AdminError>> {
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    admin.describe_topics(&names).await
}

/// Resolves a place to its current offset.
///
/// # Errors
/// The partition is unknown or has no leader.
pub async fn offset_at(
    admin: &Admin,
    (topic, partition): (&str, u32),
    place: Place,
    isolation: IsolationLevel,
) -> Result<Offset, RequestError> {
    Ok(offsets_at(admin, topic, &[partition], place, isolation).await?[0])
}

/// Resolves a place to its current offset in each of the partitions, in their order.
///
/// # Errors
/// A partition is unknown or has no leader.
pub async fn offsets_at(
    admin: &Admin,
    topic: &str,
    partitions: &[u32],
    place: Place,
    isolation: IsolationLevel,
) -> Result<Vec<Offset>, RequestError> {
    const HIGH_WATERMARK: OffsetSpec = OffsetSpec::Latest(IsolationLevel::ReadUncommitted);
    let look_up = LookUp { admin, topic, partitions };
    Ok(match place {
        Place::Offset(offset) => vec![Offset::new(offset); partitions.len()],
        Place::Start => look_up.offsets(OffsetSpec::Earliest).await?,
        Place::End => look_up.offsets(OffsetSpec::Latest(isolation)).await?,
        Place::AfterStart(count) => {
            let starts = look_up.offsets(OffsetSpec::Earliest).await?;
            let ends = look_up.offsets(HIGH_WATERMARK).await?;
            zip(starts, ends).map(|(start, end)| Offset::new(start.get().saturating_add(count)).min(end)).collect()
        }
        Place::BeforeEnd(count) => {
            let ends = look_up.offsets(OffsetSpec::Latest(isolation)).await?;
            let starts = look_up.offsets(OffsetSpec::Earliest).await?;
            zip(starts, ends).map(|(start, end)| Offset::new(end.get().saturating_sub(count)).max(start)).collect()
        }
        Place::Time(time) => {
            // In this order, a record that arrives between the lookups is not skipped.
            let ends = look_up.offsets(HIGH_WATERMARK).await?;
            let found = look_up.listed(OffsetSpec::Timestamp(time.ms)).await?;
            zip(found, ends).map(|(found, end)| found.unwrap_or(end)).collect()
        }
    })
}

/// Looks up the same offset in several partitions of a topic.
struct LookUp<'a> {
    admin: &'a Admin,
    topic: &'a str,
    partitions: &'a [u32],
}

impl LookUp<'_> {
    async fn offsets(&self, spec: OffsetSpec) -> Result<Vec<Offset>, RequestError> {
        Ok(self.listed(spec).await?.into_iter().map(|offset| offset.unwrap_or(Offset::ZERO)).collect())
    }

    async fn listed(&self, spec: OffsetSpec) -> Result<Vec<Option<Offset>>, RequestError> {
        let queries: Vec<_> = self.partitions.iter().map(|number| (self.topic.to_owned(), *number, spec)).collect();
        self.admin.list_offsets(queries).await.into_iter().map(|listed| Ok(listed?.offset)).collect()
    }
}
