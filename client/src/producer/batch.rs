//! An encoded batch, and the state that the producer keeps for it across retries until its outcome is known.

use std::time::Duration;

use tidelog_proto::api::TraceContext;
use tidelog_proto::batch::{ProducerStamp, RecordBatch};
use tidelog_proto::ids::Offset;

use crate::ProduceError;

/// The index of a partition in the producer's list of the partitions that it has written to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Slot(pub(super) usize);

/// Numbers the batches in the order of their creation. All partitions share one counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BatchNumber(pub(super) u64);

/// An encoded batch. `T` holds the tokens through which the outcome of each record is reported.
#[derive(Debug)]
pub(super) struct Batch<T> {
    pub(super) slot: Slot,
    pub(super) number: BatchNumber,
    pub(super) records: RecordBatch,
    /// The producer id, epoch and sequence. `None` if idempotence is off, or if the batch has no sequence in the
    /// current epoch yet.
    pub(super) stamp: Option<ProducerStamp>,
    pub(super) trace: Option<TraceContext>,
    /// The base offset that the batch must get, if it is a conditional append.
    pub(super) expected_offset: Option<Offset>,
    pub(super) tokens: T,
    /// The bytes that the batch's records occupy in the producer's buffer.
    pub(super) buffered_bytes: usize,
    pub(super) created_at: Duration,
    /// When the last try was sent.
    pub(super) sent_at: Duration,
    /// The correlation id of the last try.
    pub(super) correlation: u64,
    /// Whether the broker may have appended the batch in an earlier, unanswered try.
    pub(super) may_be_stored: bool,
    /// Whether a timeout was already reported for the batch's records. The producer then waits for the ack only to keep
    /// later batches in order.
    pub(super) is_abandoned: bool,
}

impl<T> Batch<T> {
    pub(super) fn finished(self, result: Result<Appended, ProduceError>) -> Completion<T> {
        Completion { tokens: self.tokens, buffered_bytes: self.buffered_bytes, result }
    }
}

/// The position of a batch in the log. The offset is `None` if the broker did not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Appended {
    pub(super) base_offset: Option<Offset>,
    pub(super) log_append_time_ms: Option<i64>,
}

/// The result of a finished batch, with the tokens needed to report that result for each record.
#[derive(Debug)]
pub(super) struct Completion<T> {
    pub(super) tokens: T,
    pub(super) buffered_bytes: usize,
    pub(super) result: Result<Appended, ProduceError>,
}

/// The result of encoding: the encoded batch, or a completion that reports the error.
pub(super) type Encoded<T> = Result<Batch<T>, Completion<T>>;
