//! Decides whether a message fits into a stored queue: by its size, and with `x-overflow=reject-publish` by the queue's
//! length. The native `on_overflow=refuse` would make the publisher wait instead.

use std::time::Duration;

use tidelog_proto::api::v1;
use tidelog_raft::metadata::{Queue, TOPIC_BATCH_BYTES_MAX};
use tokio::time::{Instant, sleep};

use super::Hub;
use crate::message::{Message, ORDINARY_BODY_BYTES_MAX};
use crate::topology::entry::{Declared, Length};
use crate::wire::fault::{Code, Result, ensure};

/// How long a broker counts its own publishes only. Other brokers can overfill the queue meanwhile.
const COUNT_AGE_MAX: Duration = Duration::from_millis(100);

/// How long a count waits for the leader to read the sizes of stored messages.
const MEASURING_MAX: Duration = Duration::from_secs(5);

/// The room in a batch for the properties of a message, and for the headers of its dead letter.
const AROUND_A_BODY_BYTES: usize = 320_000;

impl Hub {
    /// Refuses a large message that the topic of a queue, or that of its dead letters, would not take.
    pub(crate) fn check_size(&self, queue: &Declared, message: &Message) -> Result<()> {
        let bytes = message.body.len();
        if bytes <= ORDINARY_BODY_BYTES_MAX {
            return Ok(());
        }
        self.check_upgraded(&format!("a message above {ORDINARY_BODY_BYTES_MAX} bytes"))?;
        let Some(native) = self.native_of(queue) else { return Ok(()) };
        let metadata = self.metadata();
        for topic_id in [native.topic_id].into_iter().chain(native.dead_letter_topic) {
            let Some(topic) = metadata.topic(topic_id) else { continue };
            ensure!(
                bytes + AROUND_A_BODY_BYTES <= self.node().defaults().settings(&topic.configs).batch_bytes_max as usize,
                PreconditionFailed,
                "message size {bytes} is too large; run: tidelog topic alter {} -c batch_bytes_max={}",
                topic.name,
                TOPIC_BATCH_BYTES_MAX
            );
        }
        Ok(())
    }

    /// Takes the room for a message, which the caller sends next.
    pub(crate) async fn has_room(&self, queue: &Declared, message: &Message) -> Result<bool> {
        let rejects = queue.options().overflow.rejects() && queue.options().limits_length();
        let Some(storage) = queue.storage.get().filter(|_| rejects) else { return Ok(true) };
        let with_message = |length: Length| {
            let messages = length.messages + 1;
            let bytes = length.bytes + message.body.len() as u64;
            (!queue.options().is_exceeded_by(messages, bytes)).then_some(Length { messages, bytes, ..length })
        };
        let mut length = storage.length.lock().await;
        *length = length.filter(|known| known.counted.elapsed() < COUNT_AGE_MAX).and_then(with_message);
        if length.is_none() {
            // Read first, because these messages may be stored during the call.
            let unconfirmed = storage.unconfirmed.get().unsigned_abs();
            let unconfirmed_bytes = storage.unconfirmed_bytes.get().unsigned_abs();
            let counts = match self.all_counts(queue).await {
                Err(fault) if fault.code == Code::NotFound => return Ok(true),
                counts => counts?,
            };
            let messages = counts.ready + unconfirmed;
            let bytes = counts.ready_bytes + unconfirmed_bytes;
            *length = with_message(Length { messages, bytes, counted: Instant::now() });
        }
        Ok(length.is_some())
    }

    /// Describes a queue. If it limits its bytes, first lets it read the sizes of the messages that are stored now.
    pub(super) async fn describe_measured(&self, native: &Queue) -> Result<v1::DescribeQueueResponse> {
        let began = Instant::now();
        let mut described = self.describe(native).await?;
        let ends: Vec<u64> = described.partitions.iter().map(|partition| partition.end_offset).collect();
        while began.elapsed() < MEASURING_MAX
            && !described.partitions.iter().zip(&ends).all(|(partition, end)| is_measured(partition, *end))
        {
            sleep(began.elapsed() / 4).await;
            described = self.describe(native).await?;
        }
        Ok(described)
    }
}

/// Checks whether the leader knows all sizes below `end` that it needs.
pub(super) fn is_measured(partition: &v1::QueuePartition, end: u64) -> bool {
    partition.length.is_none_or(|length| length.end_offset >= end)
}
