//! Takes batches from a reader of the log, and measures their records.

use tidelog_client::{ConsumeError, ConsumedBatch, Consumer, RecordView};
use tokio::time::{Instant, timeout_at};

use crate::failure::{Failure, Result, failure, unavailable};

/// The size that each record counts for beside its bytes, so that empty records count too.
const RECORD_BYTES: usize = 16;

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
