//! Tracks the progress of a replay in its target topic, so that a resumed replay writes no duplicates.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_client::{
    Admin, AdminError, Client, ConsumedRecord, Consumer, IsolationLevel, Offset, OffsetSpec, OutOfRange, Position,
    TimestampType,
};

use super::state::ReplayState;
use crate::error::{CommandError, ReplayError};

/// Tracks which records the target topic already has, so that a resumed replay does not write them twice.
///
/// An interrupted replay may have written records after it last saved its progress. The resumed replay reads those
/// records back from the target, and skips the matching source records. This requires equal partition counts, so that
/// each target partition has its records in the same order as the source partition.
#[derive(Debug)]
pub(super) struct Copied {
    admin: Admin,
    topic: String,
    /// For each target partition, the offset that follows the records replayed so far.
    ends: BTreeMap<u32, Offset>,
    /// One consumer per target partition. It reads back what the earlier run wrote after last saving its progress.
    unnoted: BTreeMap<u32, Consumer>,
    /// Partitions that were written to since the state was last stored.
    written: BTreeSet<u32>,
}

impl Copied {
    /// Looks up the end offsets of the target topic, and prepares to read back any records beyond the saved progress.
    pub(super) async fn start(client: &Client, topic: &str, state: &ReplayState) -> Result<Self, CommandError> {
        let (admin, mut unnoted) = (client.admin(), BTreeMap::new());
        for noted in state.partitions.iter().filter(|noted| noted.copied.is_some()) {
            // Deleting before offset 0 removes nothing. The call is a barrier: it returns only after the killed
            // replay's in-flight records are written.
            admin.delete_records(topic, noted.partition, Offset::ZERO).await?;
        }
        let mut ends = list_ends(&admin, topic, state.partitions.iter().map(|state| state.partition)).await?;
        for noted in &state.partitions {
            let Some(from) = noted.copied else { continue };
            let end = ends.insert(noted.partition, from).unwrap_or(Offset::ZERO);
            if end < from {
                return Err(ReplayError::TopicCut { topic: topic.to_owned() }.into());
            }
            if from < end {
                let builder = client.consumer().assign_until(topic, noted.partition, Position::Offset(from), end);
                // Retention may delete old records meanwhile.
                let builder = builder.out_of_range(OutOfRange::Earliest);
                unnoted.insert(noted.partition, builder.build().await?);
            }
        }
        Ok(Self { admin, topic: topic.to_owned(), ends, unnoted, written: BTreeSet::new() })
    }

    /// Checks whether an earlier run has already written `record` to the target topic. If not, the caller must write
    /// it. Records that other producers wrote to the target are ignored.
    pub(super) async fn has(&mut self, record: &ConsumedRecord) -> Result<bool, CommandError> {
        let partition = record.partition.get();
        if let Some(unnoted) = self.unnoted.get_mut(&partition) {
            while let Some(copy) = unnoted.next().await.transpose()? {
                if is_copy(&copy, record) {
                    self.ends.insert(partition, copy.offset.next());
                    return Ok(true);
                }
            }
            self.unnoted.remove(&partition);
        }
        self.written.insert(partition);
        Ok(false)
    }

    /// Stores the target topic's end offsets in `state`. Call this only when all records are acknowledged. Returns
    /// `false` if the lookup fails, for example because a partition has no leader.
    pub(super) async fn note(&mut self, state: &mut ReplayState) -> bool {
        let Ok(ends) = list_ends(&self.admin, &self.topic, self.written.iter().copied()).await else {
            return false;
        };
        self.ends.extend(ends);
        self.written.clear();
        for partition in &mut state.partitions {
            partition.copied = self.ends.get(&partition.partition).copied();
        }
        true
    }
}

/// Returns the log end offsets of partitions.
async fn list_ends(
    admin: &Admin,
    topic: &str,
    partitions: impl IntoIterator<Item = u32>,
) -> Result<BTreeMap<u32, Offset>, AdminError> {
    let partitions: Vec<u32> = partitions.into_iter().collect();
    let latest = OffsetSpec::Latest(IsolationLevel::ReadUncommitted);
    let listed = admin.list_offsets(partitions.iter().map(|partition| (topic, *partition, latest))).await;
    partitions
        .into_iter()
        .zip(listed)
        .map(|(partition, listed)| Ok((partition, listed?.offset.unwrap_or(Offset::ZERO))))
        .collect()
}

fn is_copy(copy: &ConsumedRecord, record: &ConsumedRecord) -> bool {
    let is_of_time = copy.timestamp_type == TimestampType::LogAppendTime || copy.timestamp_ms == record.timestamp_ms;
    is_of_time && copy.key == record.key && copy.value == record.value && copy.headers == record.headers
}
