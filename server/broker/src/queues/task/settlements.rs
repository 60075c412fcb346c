//! Validates the items of a member's `Settlements` message.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::ProducerId;
use tidelog_proto::queue::{RESULT_BYTES_MAX, RETRY_DELAY_MAX};

use super::answers::Unanswered;
use crate::participation::{Transaction, transactional_id};
use crate::queues::dispatcher::Outcome;
use crate::queues::partition::LedPartition;

/// Maximum length, in bytes, of the reason that a member gives for a failure. Longer reasons are truncated.
pub(crate) const REASON_BYTES_MAX: usize = 256;

pub(super) fn refuse_all(unanswered: &mut Unanswered, item: &v1::Settlement, error: &v1::Error) {
    for (offset, _) in deliveries(item.offset, item.count, item.lock_id) {
        unanswered.refuse(item.partition, offset, error.clone());
    }
}

/// Returns the producer of a settlement's transaction, if it names one. Fails unless that is open in the partition.
pub(super) fn producer(item: &v1::Settlement, led: &LedPartition) -> Result<Option<ProducerId>, v1::Error> {
    let Some(field) = &item.transaction else { return Ok(None) };
    let Transaction { id, producer } =
        Transaction::of(transactional_id(&field.transactional_id)?, field.producer_id, field.producer_epoch)?;
    if !led.group.look_at_ledger(|ledger| ledger.is_open(&id, producer)) {
        return Err(v1::Error::new(ErrorCode::InvalidTxnState, "the transaction has ended"));
    }
    Ok(Some(producer.id))
}

/// Expands a run of `count` consecutive deliveries into (offset, lock ID) pairs.
pub(super) fn deliveries(offset: u64, count: u32, lock_id: u64) -> impl Iterator<Item = (u64, u64)> {
    (0..u64::from(count.max(1))).map(move |index| (offset.saturating_add(index), lock_id.saturating_add(index)))
}

/// Validates and converts the outcome of a settlement. Returns `None` if the member only renews its lock.
pub(super) fn outcome(item: &v1::Settlement) -> Result<Option<Outcome>, v1::Error> {
    use v1::settlement::Outcome::{Accept, Reject, Release, Renew, Retry};
    let invalid = |message: &str| Err(v1::Error::new(ErrorCode::InvalidRequest, message));
    let delay = |retry: &v1::Retry| retry.delay_ms.map(|delay_ms| Duration::from_millis(delay_ms.into()));
    match &item.outcome {
        None => invalid("the outcome is missing or unknown"),
        Some(outcome) if item.transaction.is_some() && *outcome != Accept(v1::Accept { result: None }) => {
            invalid("only an accept without a result can belong to a transaction")
        }
        Some(Accept(accept)) if accept.result.is_some() && item.count > 1 => invalid("a result belongs to one record"),
        Some(Accept(v1::Accept { result: Some(result) })) if result.len() > RESULT_BYTES_MAX => {
            invalid("the result is larger than 64 KiB")
        }
        Some(Retry(retry)) if delay(retry) > Some(RETRY_DELAY_MAX) => invalid("the delay is longer than 7 days"),
        // Copy the result, so that it does not keep the whole request buffer in memory.
        Some(Accept(accept)) => {
            Ok(Some(Outcome::Accept { result: accept.result.as_deref().map(Bytes::copy_from_slice) }))
        }
        Some(Retry(retry)) => Ok(Some(Outcome::Retry { delay: delay(retry), reason: reason(&retry.reason) })),
        Some(Release(v1::Release { delay_ms: 0, is_unseen: true })) => Ok(Some(Outcome::Unseen)),
        Some(Release(v1::Release { delay_ms: 0, .. })) => Ok(Some(Outcome::Release)),
        Some(Release(release)) => match Duration::from_millis(release.delay_ms.into()) {
            delay if delay > RETRY_DELAY_MAX => invalid("the delay is longer than 7 days"),
            delay => Ok(Some(Outcome::Snooze { delay })),
        },
        Some(Reject(reject)) => Ok(Some(Outcome::Reject { reason: reason(&reject.reason) })),
        Some(Renew(_)) => Ok(None),
    }
}

/// Truncates a member's failure reason to `REASON_BYTES_MAX`; returns `None` if it is empty.
fn reason(text: &str) -> Option<Arc<str>> {
    Some(&text[..text.floor_char_boundary(REASON_BYTES_MAX)]).filter(|text| !text.is_empty()).map(Arc::from)
}

pub(crate) fn not_leader() -> v1::Error {
    v1::Error::new(ErrorCode::NotLeader, "this broker is not the leader")
}
