//! Tracks the progress of a replay in its target topic, so that a resumed replay writes no duplicates.

use tidelog_client::{
    Admin, AdminError, Client, ConsumedRecord, Consumer, IsolationLevel, Offset, OffsetSpec, OutOfRange, Position,
    TimestampType,
};

use super::state::ReplayState;
use crate::records::RunError;

/// Tracks which records the target topic already has, so that a resumed replay does not write them twice.
///
/// An interrupted replay may have written records after it last saved its progress. The resumed replay reads those
/// records back from the target, and skips the matching source records. This requires equal partition counts, so that
/// each target partition has its records in the same order as the source partition.
#[derive(Debug)]
pub(crate) struct Copied {
    admin: Admin,
    topic: String,
    /// The replayed partitions, in the order of [`ReplayState::partitions`].
    partitions: Vec<CopiedPartition>,
}

#[derive(Debug)]
struct CopiedPartition {
    number: u32,
    /// The offset in the target that follows the records replayed so far.
    end: Offset,
    /// Reads back what the earlier run wrote after last saving its progress.
    unnoted: Option<Consumer>,
    /// Whether the partition was written to since the state was last stored.
    is_written: bool,
}

impl Copied {
    /// Looks up the end offsets of the target topic, and prepares to read back any records beyond the saved progress.
    ///
    /// # Errors
    /// The topic cannot be read, or has lost records.
    pub(crate) async fn start(client: &Client, topic: &str, state: &ReplayState) -> Result<Self, RunError> {
        let (admin, mut partitions) = (client.admin(), Vec::new());
        for noted in state.partitions.iter().filter(|noted| noted.copied.is_some()) {
            // Deleting before offset 0 removes nothing. The call is a barrier: it returns only after the killed
            // replay's in-flight records are written.
            admin.delete_records(topic, noted.partition, Offset::ZERO).await?;
        }
        let numbers: Vec<u32> = state.partitions.iter().map(|state| state.partition).collect();
        for (noted, end) in state.partitions.iter().zip(list_ends(&admin, topic, &numbers).await?) {
            let (number, from, mut unnoted) = (noted.partition, noted.copied.unwrap_or(end), None);
            if end < from {
                return Err(RunError::TopicCut(topic.to_owned()));
            }
            if from < end {
                // The copies may lie behind an open transaction of another producer.
                let builder = client.consumer().isolation_level(IsolationLevel::ReadUncommitted);
                let builder = builder.assign_until(topic, number, Position::Offset(from), end);
                // Retention may delete old records meanwhile.
                unnoted = Some(builder.out_of_range(OutOfRange::Earliest).build().await?);
            }
            partitions.push(CopiedPartition { number, end: from, unnoted, is_written: false });
        }
        Ok(Self { admin, topic: topic.to_owned(), partitions })
    }

    /// Checks whether an earlier run has already written `record` to the target topic. If not, the caller must write
    /// it. Records that other producers wrote to the target are ignored.
    pub(super) async fn has(&mut self, record: &ConsumedRecord) -> Result<bool, RunError> {
        let place = self.partitions.binary_search_by_key(&record.partition.get(), |partition| partition.number);
        let Ok(partition) = place.map(|place| &mut self.partitions[place]) else { return Ok(false) };
        if let Some(unnoted) = &mut partition.unnoted {
            while let Some(copy) = unnoted.next().await.transpose()? {
                if is_copy(&copy, record) {
                    partition.end = copy.offset.next();
                    return Ok(true);
                }
            }
            partition.unnoted = None;
        }
        partition.is_written = true;
        Ok(false)
    }

    /// Stores the target topic's end offsets in `state`. Call this only when all records are acknowledged. Returns
    /// `false` if the lookup fails, for example because a partition has no leader.
    pub(super) async fn note(&mut self, state: &mut ReplayState) -> bool {
        let written: Vec<u32> = self.partitions.iter().filter(|it| it.is_written).map(|it| it.number).collect();
        let Ok(ends) = list_ends(&self.admin, &self.topic, &written).await else { return false };
        for (partition, end) in self.partitions.iter_mut().filter(|it| it.is_written).zip(ends) {
            (partition.end, partition.is_written) = (end, false);
        }
        for (noted, partition) in state.partitions.iter_mut().zip(&self.partitions) {
            noted.copied = Some(partition.end);
        }
        true
    }
}

/// Returns the log end offsets of partitions.
async fn list_ends(admin: &Admin, topic: &str, partitions: &[u32]) -> Result<Vec<Offset>, AdminError> {
    let latest = OffsetSpec::Latest(IsolationLevel::ReadUncommitted);
    let listed = admin.list_offsets(partitions.iter().map(|partition| (topic, *partition, latest))).await;
    listed.into_iter().map(|listed| Ok(listed?.offset.unwrap_or(Offset::ZERO))).collect()
}

fn is_copy(copy: &ConsumedRecord, record: &ConsumedRecord) -> bool {
    let is_of_time = copy.timestamp_type == TimestampType::LogAppendTime || copy.timestamp_ms == record.timestamp_ms;
    is_of_time && copy.key == record.key && copy.value == record.value && copy.headers == record.headers
}
