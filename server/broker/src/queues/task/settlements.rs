//! Settles records for members, and answers once the outcomes are committed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{Offset, PartitionId, ProducerId};
use tidelog_proto::queue::{RESULT_BYTES_MAX, RETRY_DELAY_MAX};

use super::QueueTask;
use super::answers::Unanswered;
use crate::participation::{Transaction, transactional_id};
use crate::queues::dispatcher::{Now, Outcome, Settled};
use crate::queues::members::{Answers, StreamId};
use crate::queues::partition::{LedPartition, MessageNumber, Waiter, now};
use crate::reply_error::overloaded;

/// Maximum length, in bytes, of the reason that a member gives for a failure. Longer reasons are truncated.
pub(crate) const REASON_BYTES_MAX: usize = 256;

/// Once this many requests are waiting for commits in a partition, a settlement that would have to be deferred is
/// rejected instead.
const WAITERS_MAX: usize = 4096;

/// How long a detached member is listed after it has opened a stream, at least.
const DETACHED_LISTED_MIN: Duration = Duration::from_secs(60);

impl QueueTask {
    /// Adds or reconnects a member. The member keeps the records listed in `open`; its other records are released.
    pub(super) fn join(&mut self, stream: StreamId, open: &v1::ConsumeOpen, answers: Answers) {
        let is_back = !open.detached && self.members.stream_of(&open.member_id).is_some();
        let Some(holder) = self.members.join(stream, open, answers) else { return };
        let now = now(self.node.clock());
        let mut kept = BTreeMap::<u32, BTreeSet<Offset>>::new();
        if open.detached {
            self.members.list_detached(&holder, now.instant + self.policy.lock.max(DETACHED_LISTED_MIN));
        }
        for &v1::AcquiredRecords { partition, offset: first, count, lock_id } in &open.acquired {
            let led = self.led.get_mut(&PartitionId::new(partition));
            let Some(led) = led.filter(|led| !led.is_of_later_leader(lock_id)) else { continue };
            for (offset, lock_id) in deliveries(first, count, lock_id) {
                if led.dispatcher.renew(Offset::new(offset), lock_id, &holder, now) {
                    kept.entry(partition).or_default().insert(Offset::new(offset));
                } else {
                    self.members.tell(stream, |outgoing| {
                        outgoing.revoked.push(v1::RevokedRecord { partition, offset, lock_id });
                    });
                }
            }
        }
        for (number, led) in self.led.iter_mut().filter(|_| is_back) {
            led.dispatcher.release_all(&holder, &kept.remove(&number.get()).unwrap_or_default());
        }
    }

    pub(super) fn settle(
        &mut self,
        stream: StreamId,
        settlements: &v1::Settlements,
        mut unjoined: BTreeMap<usize, v1::Error>,
    ) {
        let Some(holder) = self.members.holder(stream).filter(|_| self.members.is_connected(stream)) else { return };
        let now = now(self.node.clock());
        let message = self.answers.begin(stream, holder, settlements.sequence, now.instant);

        for (place, item) in settlements.items.iter().enumerate() {
            match (unjoined.remove(&place), self.answers.get_mut(message)) {
                (Some(error), Some(unanswered)) => refuse_all(unanswered, item, &error),
                _ => self.settle_item(message, item, now),
            }
        }

        self.answer(message);
        if let Some(unanswered) = self.answers.get_mut(message) {
            unanswered.reserve_refusals(|count| self.members.reserve_refusals(stream, count));
        }
    }

    /// Resumes the waiting requests whose decisions are now committed.
    pub(super) fn resume_waiters(&mut self, number: PartitionId, now: Now) {
        while let Some(led) = self.led.get_mut(&number)
            && let Some((_, waiter)) =
                led.waiters.by_ticket.pop_front_if(|(ticket, _)| led.dispatcher.is_committed(*ticket))
        {
            match waiter {
                Waiter::Settled(message, _) => {
                    let took = self.answer(message).map(|received| now.instant.saturating_duration_since(received));
                    took.into_iter()
                        .for_each(|took| self.node.plane.metrics.queue_ack_seconds.observe(took.as_secs_f64()));
                }
                Waiter::Deferred(message, item) => {
                    self.settle_item(message, &item, now);
                    self.answer(message);
                }
                Waiter::Call(caller) => drop(caller.send(())),
                Waiter::Transfer(delay) => drop(delay),
            }
        }
    }

    /// Fails a waiting settlement with `NotLeader`, because the partition's dispatcher was discarded. The member sends
    /// the settlement again to the current leader.
    pub(super) fn abandon(&mut self, number: PartitionId, waiter: Waiter) {
        let (message, offsets): (_, Range<u64>) = match waiter {
            Waiter::Settled(message, offsets) => (message, offsets),
            Waiter::Deferred(message, item) => (message, item.offset..item.offset + 1),
            Waiter::Call(_) | Waiter::Transfer(_) => return,
        };
        if let Some(unanswered) = self.answers.get_mut(message) {
            offsets.for_each(|offset| unanswered.refuse(number.get(), offset, not_leader()));
        }
        self.answer(message);
    }

    fn settle_item(&mut self, message: MessageNumber, item: &v1::Settlement, now: Now) {
        let Some(unanswered) = self.answers.get_mut(message) else { return };
        let (partition, records) = (item.partition, deliveries(item.offset, item.count, item.lock_id));
        let led = self
            .led
            .get_mut(&PartitionId::new(partition))
            .filter(|led| !led.is_of_later_leader(item.lock_id))
            .ok_or_else(not_leader);
        let checked = outcome(item).and_then(|outcome| led.and_then(|led| Ok((outcome, producer(item, led)?, led))));
        let (outcome, producer_id, led) = match checked {
            Ok(all) => all,
            Err(error) => return refuse_all(unanswered, item, &error),
        };
        let mut pending: Option<Range<u64>> = None;
        for (offset, lock_id) in records {
            let settled = match outcome.clone() {
                Some(outcome) => match producer_id {
                    Some(id) => led.dispatcher.accept_in(id, Offset::new(offset), lock_id, unanswered.holder(), now),
                    None => led.dispatcher.settle(Offset::new(offset), lock_id, unanswered.holder(), outcome, now),
                },
                None if led.dispatcher.renew(Offset::new(offset), lock_id, unanswered.holder(), now) => {
                    if let Some(v1::settlement::Outcome::Renew(renew)) = &item.outcome {
                        led.dispatcher.note_progress(Offset::new(offset), renew);
                    }
                    Settled::Already
                }
                None => {
                    let record = v1::RevokedRecord { partition, offset, lock_id };
                    self.members.tell(unanswered.stream(), |outgoing| outgoing.revoked.push(record));
                    Settled::Refused
                }
            };
            match settled {
                Settled::Pending { held_ms } => {
                    pending.get_or_insert(offset..offset).end = offset + 1;
                    if let Some(held_ms) = held_ms {
                        self.node
                            .plane
                            .metrics
                            .queue_processing_seconds
                            .observe(Duration::from_millis(held_ms).as_secs_f64());
                    }
                }
                Settled::Later if led.waiters.by_ticket.len() >= WAITERS_MAX => {
                    unanswered.refuse(partition, offset, overloaded("too many settlements wait"));
                }
                Settled::Later => {
                    led.wait(Waiter::Deferred(message, v1::Settlement { offset, lock_id, count: 1, ..item.clone() }));
                    unanswered.add_part();
                }
                Settled::Already => {}
                Settled::Refused => {
                    unanswered.refuse(
                        partition,
                        offset,
                        v1::Error::new(ErrorCode::InvalidRecordState, "the lock is not valid"),
                    );
                }
            }
        }
        if let Some(offsets) = pending {
            led.wait(Waiter::Settled(message, offsets));
            unanswered.add_part();
        }
    }

    /// Notes that one part of a `Settlements` message is done. After the last part, answers the member and returns the
    /// message's arrival time.
    fn answer(&mut self, message: MessageNumber) -> Option<tokio::time::Instant> {
        let answer = self.answers.finish_part(message)?;

        let has_refusals = !answer.result.refused.is_empty();
        self.members.tell(answer.stream, |outgoing| outgoing.settled.push(answer.result));
        if has_refusals {
            // Send now: if the refusals of several answers were combined, the response could exceed the maximum message
            // size.
            self.members.flush();
        }
        Some(answer.received)
    }
}

fn refuse_all(unanswered: &mut Unanswered, item: &v1::Settlement, error: &v1::Error) {
    for (offset, _) in deliveries(item.offset, item.count, item.lock_id) {
        unanswered.refuse(item.partition, offset, error.clone());
    }
}

/// Returns the producer of a settlement's transaction, if it names one. Fails unless that is open in the partition.
fn producer(item: &v1::Settlement, led: &LedPartition) -> Result<Option<ProducerId>, v1::Error> {
    let Some(field) = &item.transaction else { return Ok(None) };
    let Transaction { id, producer } =
        Transaction::of(transactional_id(&field.transactional_id)?, field.producer_id, field.producer_epoch)?;
    if !led.group.look_at_ledger(|ledger| ledger.is_open(&id, producer)) {
        return Err(v1::Error::new(ErrorCode::InvalidTxnState, "the transaction has ended"));
    }
    Ok(Some(producer.id))
}

/// Expands a run of `count` consecutive deliveries into (offset, lock ID) pairs.
fn deliveries(offset: u64, count: u32, lock_id: u64) -> impl Iterator<Item = (u64, u64)> {
    (0..u64::from(count.max(1))).map(move |place| (offset.saturating_add(place), lock_id.saturating_add(place)))
}

/// Validates and converts the outcome of a settlement. Returns `None` if the member only renews its lock.
fn outcome(item: &v1::Settlement) -> Result<Option<Outcome>, v1::Error> {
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
