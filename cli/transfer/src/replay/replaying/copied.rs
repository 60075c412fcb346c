//! Tracks the progress of a replay in its target topic, so that a resumed replay writes no duplicates.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tidelog_client::{
    Admin, AdminError, Client, ConsumedRecord, IsolationLevel, Offset, OffsetSpec, OutOfRange, Position, TimestampType,
};
use tidelog_records::RunError;

use super::state::ReplayState;

/// How many records that were read back are remembered, in all partitions together. Each takes 32 bytes.
const FINGERPRINTS_MAX: usize = 1 << 20;

/// How many partitions wait for the records of a killed replay at a time.
const BARRIERS_MAX: usize = 32;

/// Tracks which records the target topic already has, so that a resumed replay does not write them twice.
///
/// An interrupted replay may have written records after it last saved its progress. The resumed replay reads those
/// records back from the target, and skips the matching source records. This requires equal partition counts, so that
/// each target partition has its records in the same order as the source partition.
#[derive(Debug)]
pub(crate) struct Copied {
    client: Client,
    topic: String,
    /// The replayed partitions, in the order of [`ReplayState::partitions`].
    partitions: Vec<CopiedPartition>,
}

#[derive(Debug)]
struct CopiedPartition {
    number: u32,
    /// The offset in the target that follows the records replayed so far.
    end: Offset,
    /// The offsets that the earlier run may have written after it last saved its progress, as far as they are unread.
    unread: Range<Offset>,
    /// The records that were read back, but not compared yet.
    read_back: VecDeque<Fingerprint>,
    /// Whether the partition was written to since the state was last stored.
    is_written: bool,
}

/// What is compared of a record in the target. Unlike the record, it does not keep a batch in memory.
#[derive(Debug)]
struct Fingerprint {
    offset: Offset,
    /// `None` if the target topic has replaced the timestamp.
    timestamp_ms: Option<i64>,
    content_hash: u64,
}

impl Copied {
    /// Looks up the end offsets of the target topic, and prepares to read back any records beyond the saved progress.
    ///
    /// # Errors
    /// The topic cannot be read, or has lost records.
    pub(crate) async fn start(client: &Client, topic: &str, state: &ReplayState) -> Result<Self, RunError> {
        let admin = client.admin();
        // Deleting before offset 0 removes nothing. The call is a barrier: it returns only after the killed replay's
        // in-flight records are written.
        let written = state.partitions.iter().filter(|noted| noted.copied.is_some());
        let barriers = written.map(|noted| admin.delete_records(topic, noted.partition, Offset::ZERO));
        stream::iter(barriers).buffer_unordered(BARRIERS_MAX).try_collect::<Vec<_>>().await?;

        let mut partitions = Vec::new();
        let numbers: Vec<u32> = state.partitions.iter().map(|state| state.partition).collect();
        for (noted, log_end) in state.partitions.iter().zip(list_ends(&admin, topic, &numbers).await?) {
            let end = noted.copied.unwrap_or(log_end);
            if log_end < end {
                return Err(RunError::TopicCut(topic.to_owned()));
            }
            partitions.push(CopiedPartition {
                number: noted.partition,
                end,
                unread: end..log_end,
                read_back: VecDeque::new(),
                is_written: false,
            });
        }
        Ok(Self { client: client.clone(), topic: topic.to_owned(), partitions })
    }

    /// Checks whether an earlier run has already written `record` to the target topic. If not, the caller must write
    /// it. Records that other producers wrote to the target are ignored.
    pub(super) async fn has(&mut self, record: &ConsumedRecord) -> Result<bool, RunError> {
        let count_max = (FINGERPRINTS_MAX / self.partitions.len().max(1)).max(1);
        let place = self.partitions.binary_search_by_key(&record.partition.get(), |partition| partition.number);
        let Ok(partition) = place.map(|place| &mut self.partitions[place]) else { return Ok(false) };
        let mut hash = None;
        while let Some(copy) = partition.next_copy(&self.client, &self.topic, count_max).await? {
            let is_of_time = copy.timestamp_ms.is_none_or(|timestamp_ms| timestamp_ms == record.timestamp_ms);
            if is_of_time && copy.content_hash == *hash.get_or_insert_with(|| content_hash(record)) {
                partition.end = copy.offset.next();
                return Ok(true);
            }
        }
        partition.is_written = true;
        Ok(false)
    }

    /// Stores the target topic's end offsets in `state`. Call this only when all records are acknowledged. Returns
    /// `false` if the lookup fails, for example because a partition has no leader.
    pub(super) async fn note(&mut self, state: &mut ReplayState) -> bool {
        let written: Vec<u32> = self.partitions.iter().filter(|it| it.is_written).map(|it| it.number).collect();
        let Ok(ends) = list_ends(&self.client.admin(), &self.topic, &written).await else { return false };
        for (partition, end) in self.partitions.iter_mut().filter(|it| it.is_written).zip(ends) {
            (partition.end, partition.is_written) = (end, false);
        }
        for (noted, partition) in state.partitions.iter_mut().zip(&self.partitions) {
            noted.copied = Some(partition.end);
        }
        true
    }
}

impl CopiedPartition {
    /// Returns the next record that the earlier run may have written. Reads back up to `count_max` records at a time,
    /// so that only one consumer is open, however many partitions the topic has.
    async fn next_copy(
        &mut self,
        client: &Client,
        topic: &str,
        count_max: usize,
    ) -> Result<Option<Fingerprint>, RunError> {
        if self.read_back.is_empty() && !self.unread.is_empty() {
            let mut consumer = client
                .consumer()
                // The copies may lie behind an open transaction of another producer.
                .isolation_level(IsolationLevel::ReadUncommitted)
                // Retention may delete old records meanwhile.
                .out_of_range(OutOfRange::Earliest)
                .buffer_bytes(1024 * 1024)
                .assign_until(topic, self.number, Position::Offset(self.unread.start), self.unread.end)
                .build()
                .await?;
            while self.read_back.len() < count_max {
                let Some(copy) = consumer.next().await.transpose()? else {
                    self.unread.start = self.unread.end;
                    break;
                };
                self.unread.start = copy.offset.next();
                self.read_back.push_back(Fingerprint {
                    offset: copy.offset,
                    timestamp_ms: (copy.timestamp_type == TimestampType::CreateTime).then_some(copy.timestamp_ms),
                    content_hash: content_hash(&copy),
                });
            }
        }
        Ok(self.read_back.pop_front())
    }
}

/// Returns the log end offsets of partitions.
async fn list_ends(admin: &Admin, topic: &str, partitions: &[u32]) -> Result<Vec<Offset>, AdminError> {
    let latest = OffsetSpec::Latest(IsolationLevel::ReadUncommitted);
    let listed = admin.list_offsets(partitions.iter().map(|partition| (topic, *partition, latest))).await;
    listed.into_iter().map(|listed| Ok(listed?.offset.unwrap_or(Offset::ZERO))).collect()
}

/// Hashes the key, the value and the headers of a record to 64 bits.
fn content_hash(record: &ConsumedRecord) -> u64 {
    let mut hasher = DefaultHasher::new();
    record.key.hash(&mut hasher);
    record.value.hash(&mut hasher);
    for header in &record.headers {
        header.key.hash(&mut hasher);
        header.value.hash(&mut hasher);
    }
    hasher.finish()
}
