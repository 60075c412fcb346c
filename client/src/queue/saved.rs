//! The delivery state of a queue, for backups.

use serde::{Deserialize, Serialize};
use tidelog_proto::api::v1::{self, queues_client};
use tidelog_proto::queue::RECORDS_PER_CALL_MAX;

use super::definition::Queue;
use super::error::QueueError;

/// Which records of a partition a queue has not settled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeliveryState {
    /// Records below this offset are settled, and all others are new, unless `records` lists them.
    pub read_offset: u64,
    /// The exceptions, by offset.
    pub records: Vec<SavedRecord>,
}

/// The state of a record in a [`DeliveryState`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SavedRecord {
    /// The offset.
    pub offset: u64,
    /// Whether the record is settled.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_settled: bool,
    /// The number of failed attempts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub attempts: u32,
    /// When the backoff or snooze ends, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "is_default")]
    pub due_ms: Option<i64>,
    /// Whether the record was reset, so that its delay and expiry no longer apply.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_reset: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Queue {
    /// Returns the delivery state of a partition. Records that members hold count as unsettled.
    ///
    /// # Errors
    /// If the queue is deleted, or a call fails.
    pub async fn export_state(&self, partition: u32) -> Result<DeliveryState, QueueError> {
        let leader = self.leader(partition).await?;
        let mut state = DeliveryState::default();
        let mut next_offset = Some(0);
        let mut read_offset = None;
        while let Some(from_offset) = next_offset {
            let request = v1::ExportQueueRequest { queue: self.name().to_owned(), partition, from_offset, read_offset };
            let page = self.cluster.call(leader, queues_client::EXPORT_QUEUE, request).await?;
            next_offset = page.next_offset;
            read_offset = Some(page.read_offset);
            state.read_offset = page.read_offset;
            for v1::SavedRecord { offset, is_settled, attempts, due_ms, is_reset } in page.records {
                state.records.push(SavedRecord { offset, is_settled, attempts, due_ms, is_reset });
            }
        }
        Ok(state)
    }

    /// Replaces the delivery state of a partition, and revokes its locks. Set the config `paused` to `restoring`
    /// meanwhile, or new records can overtake the imported ones of their key.
    ///
    /// # Errors
    /// If an offset is beyond the end of the log, or a call fails. The state is then incomplete.
    pub async fn import_state(&self, partition: u32, state: &DeliveryState) -> Result<(), QueueError> {
        self.seek_partition(partition, state.read_offset).await?;
        let leader = self.leader(partition).await?;
        for chunk in state.records.chunks(RECORDS_PER_CALL_MAX) {
            let records = chunk.iter().map(|&SavedRecord { offset, is_settled, attempts, due_ms, is_reset }| {
                v1::SavedRecord { offset, is_settled, attempts, due_ms, is_reset }
            });
            let request =
                v1::ImportQueueRequest { queue: self.name().to_owned(), partition, records: records.collect() };
            self.cluster.call(leader, queues_client::IMPORT_QUEUE, request).await?;
        }
        Ok(())
    }
}
