//! Starts readers of the log.

use tidelog_broker::access::permission::ReadTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_client::{ConsumeError, ConsumedBatch, Consumer, RecordView};
use tokio::time::{Instant, timeout_at};

use super::Cluster;
use crate::failure::{Failure, Result, failure, unavailable};

/// What a reader requests ahead. The rest of it is wasted when a page is full.
const BUFFER_BYTES: u32 = 512 * 1024;

/// What a record costs to look at, beside its bytes.
const RECORD_BYTES: usize = 16;

/// What a turn is used for.
#[derive(Clone, Copy)]
pub(super) enum ReadKind {
    Local,
    /// A read below the local start of a partition.
    Cold,
    Backward,
}

impl Cluster {
    /// Starts a reader of the partitions that have records before `ends`, or of all.
    pub(crate) async fn reader(
        &self,
        permit: &Permit<ReadTopic>,
        from: &[u64],
        ends: Option<&[u64]>,
    ) -> Result<Consumer> {
        self.client.read(permit, from, ends, BUFFER_BYTES).await.map_err(unavailable)
    }
}

impl From<ConsumeError> for Failure {
    fn from(error: ConsumeError) -> Self {
        if let ConsumeError::Corrupt { .. } = error { unreadable(error) } else { unavailable(error) }
    }
}

/// Returns the next batch. At the deadline, fails with the error that the reader keeps retrying, if it has one.
pub(super) async fn batch_before(deadline: Instant, reader: &mut Consumer) -> Result<Option<ConsumedBatch>> {
    let next = timeout_at(deadline, reader.next_batch()).await;
    match next {
        Ok(batch) => Ok(batch.transpose()?),
        Err(late) => Err(reader.read_fault().map_or_else(|| Failure::from(late), Failure::from)),
    }
}

pub(crate) fn unreadable(error: impl std::fmt::Display) -> Failure {
    failure!(500, CorruptLog, "the next batch cannot be read: {error}")
}

pub(crate) fn bytes_of(record: &RecordView<'_>) -> usize {
    let bytes = |field: Option<&[u8]>| field.map_or(0, <[u8]>::len);
    let headers = record.headers.clone().map(|header| header.key.len() + bytes(header.value));
    RECORD_BYTES + bytes(record.key) + bytes(record.value) + headers.sum::<usize>()
}
