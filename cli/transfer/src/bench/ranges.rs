//! The offsets that the consumers of a benchmark read.

use tidelog_client::{Client, Consumer, IsolationLevel, Position};
use tidelog_command::error::CommandError;
use tidelog_command::views::offsets::Place;
use tidelog_command::views::partitions::offsets_at;

use super::clients::{Range, shares};
use super::load::BenchTopic;

/// Lists the partitions that have records.
pub(super) async fn filled(topic: &BenchTopic) -> Result<Vec<Range>, CommandError> {
    let mut ranges = ranges(topic).await?;
    ranges.retain(|(_, start, end)| start < end);
    if ranges.is_empty() {
        return Err(CommandError::NothingToRead { topic: topic.name().to_owned() });
    }
    Ok(ranges)
}

/// Creates consumers that start at the current log end offsets.
pub(super) async fn consumers(readers: &[Client], topic: &BenchTopic) -> Result<Vec<Consumer>, CommandError> {
    let ranges = ranges(topic).await?;
    let mut consumers = Vec::new();
    for (reader, ranges) in readers.iter().zip(shares(&ranges, readers.len())).filter(|(_, ranges)| !ranges.is_empty())
    {
        let assigned = ranges.into_iter().map(|(partition, _, end)| (topic.name(), partition, Position::Offset(end)));
        consumers.push(reader.consumer().assign(assigned).build().await?);
    }
    Ok(consumers)
}

/// Returns the current range of each partition.
async fn ranges(topic: &BenchTopic) -> Result<Vec<Range>, CommandError> {
    let partitions: Vec<_> = (0..topic.partition_count()).collect();
    let admin = topic.client.admin();
    let at = |place| offsets_at(&admin, topic.name(), &partitions, place, IsolationLevel::ReadCommitted);
    let starts = at(Place::Start).await?;
    let ends = at(Place::End).await?;
    Ok((0..).zip(starts).zip(ends).map(|((partition, start), end)| (partition, start, end)).collect())
}
