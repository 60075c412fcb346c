//! The futures that report the result of each sent record. All futures of a batch are resolved together.

use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker, ready};

use parking_lot::Mutex;
use tidelog_proto::ids::{Offset, PartitionId, TopicName};

use super::batch::Appended;
#[cfg(feature = "opentelemetry")]
use super::send_span::SendSpan;
use super::unreported::Unreported;
use crate::ProduceError;

/// The position of an acknowledged record in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct RecordMetadata {
    /// The topic of the record.
    pub topic: TopicName,
    /// The partition of the record.
    pub partition: PartitionId,
    /// The offset of the record. `None` with `Acks::None`. Also `None` if an earlier try had already stored the record
    /// and the broker no longer knows the offset.
    pub offset: Option<Offset>,
    /// The timestamp in milliseconds since the Unix epoch. It is the record's own timestamp, unless the topic is
    /// configured to use the log append time.
    pub timestamp_ms: i64,
}

/// Resolves when the record is acknowledged or has failed for good.
///
/// Dropping it does not affect the record. If the record then fails, [`flush`](crate::Producer::flush) or
/// [`close`](crate::Producer::close) returns the error.
#[derive(Debug)]
#[must_use = "await the delivery, or drop it and check the result of `flush` or `close`"]
pub struct Delivery {
    batch: Arc<BatchOutcome>,
    /// The index of the record in its batch.
    place: u32,
    timestamp_ms: i64,
    /// The index of this delivery's waker in `BatchOutcome::wakers`; `None` until the delivery first has to wait.
    waker_place: Option<usize>,
    /// The number of records whose result this delivery still has to return. It is above 1 only inside `Deliveries`,
    /// which hands records on to other deliveries through a shared reference.
    unreported: AtomicU32,
    /// The tracing span of the record, which ends when the delivery resolves; `None` if the record is not traced.
    #[cfg(feature = "opentelemetry")]
    span: Option<SendSpan>,
}

#[cfg(feature = "opentelemetry")]
impl Delivery {
    /// Attaches a tracing span, which ends when the delivery resolves.
    pub(super) fn within(self, span: Option<SendSpan>) -> Self {
        let mut delivery = self;
        delivery.span = span;
        delivery
    }
}

impl Delivery {
    /// Returns the delivery for a later record of the same batch, `distance` records after this one. Both records must
    /// have the same timestamp. This delivery stands for `records` records, and hands each of them on once, in order.
    pub(super) fn later(&self, distance: u32, records: u32) -> Self {
        let left = records - distance;
        let is_handed_on =
            self.unreported.compare_exchange(left, left - 1, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        Self::new(Arc::clone(&self.batch), self.place + distance, self.timestamp_ms, is_handed_on.into())
    }

    /// Waits for the result of the batch. Unlike `poll`, it does not count the result as reported.
    #[inline]
    pub(super) fn poll_batch(&mut self, context: &Context<'_>) -> Poll<Result<Appended, ProduceError>> {
        self.batch.poll(&mut self.waker_place, context.waker()).cloned().map_or(Poll::Pending, Poll::Ready)
    }

    /// Notes that the application has received the result.
    pub(super) fn mark_reported(&mut self) {
        *self.unreported.get_mut() = 0;
    }

    const fn new(batch: Arc<BatchOutcome>, place: u32, timestamp_ms: i64, unreported: u32) -> Self {
        Self {
            batch,
            place,
            timestamp_ms,
            waker_place: None,
            unreported: AtomicU32::new(unreported),
            #[cfg(feature = "opentelemetry")]
            span: None,
        }
    }
}

impl Future for Delivery {
    type Output = Result<RecordMetadata, ProduceError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let delivery = &mut *self;
        let outcome = ready!(delivery.poll_batch(context)).map(|appended| RecordMetadata {
            topic: delivery.batch.topic.clone(),
            partition: delivery.batch.partition,
            offset: appended.base_offset.and_then(|base| base.checked_add(delivery.place.into())),
            timestamp_ms: appended.log_append_time_ms.unwrap_or(delivery.timestamp_ms),
        });
        delivery.mark_reported();
        #[cfg(feature = "opentelemetry")]
        if let Some(span) = delivery.span.take() {
            span.end(&outcome);
        }
        Poll::Ready(outcome)
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if let Some(place) = self.waker_place {
            self.batch.remove_waker(place);
        }
        let records = *self.unreported.get_mut();
        if records > 0 {
            self.batch.note_dropped(records);
        }
    }
}

/// The outcome of a batch, shared by the batch and the deliveries of its records.
#[derive(Debug)]
struct BatchOutcome {
    topic: TopicName,
    partition: PartitionId,
    /// The result of the batch. It is set once, before `wakers` is drained. No wake-up is lost: a delivery that sees no
    /// result while it holds the `wakers` lock registers its waker before the drain.
    result: OnceLock<Result<Appended, ProduceError>>,
    /// The wakers of the deliveries that are being awaited. An entry is `None` if its delivery was dropped. The lock is
    /// never held while a waker is woken or dropped.
    wakers: Mutex<Vec<Option<Waker>>>,
    /// Locked while `result` is set, so that each dropped delivery is counted exactly once.
    dropped: Mutex<Dropped>,
}

/// What becomes of the records of a batch whose deliveries are dropped before they return the result.
#[derive(Debug)]
enum Dropped {
    /// The batch has no result yet. Holds the number of such records so far.
    Counted(u32),
    /// The batch has failed, and the producer reports such records.
    Reported(Arc<Unreported>),
    /// The batch is stored, or the producer has stopped.
    Ignored,
}

impl BatchOutcome {
    /// Returns the result of the batch, or registers `waker` if there is no result yet.
    fn poll(&self, waker_place: &mut Option<usize>, waker: &Waker) -> Option<&Result<Appended, ProduceError>> {
        if let Some(result) = self.result.get() {
            return Some(result);
        }
        let waker = waker.clone();
        let mut wakers = self.wakers.lock();
        if let Some(result) = self.result.get() {
            return Some(result);
        }
        let replaced = match waker_place.and_then(|place| wakers.get_mut(place)) {
            Some(known) => known.replace(waker),
            None => {
                *waker_place = Some(wakers.len());
                wakers.push(Some(waker));
                None
            }
        };
        drop(wakers);
        // Drop the old waker only after unlocking, to avoid a deadlock. The waker may own a task that holds another
        // delivery of this batch, and dropping that delivery takes the same lock.
        drop(replaced);
        None
    }

    /// Removes the waker of a dropped delivery.
    fn remove_waker(&self, place: usize) {
        let waker = self.wakers.lock().get_mut(place).and_then(Option::take);
        drop(waker);
    }

    /// Notes that the application will not receive the result of `records` records.
    fn note_dropped(&self, records: u32) {
        match (&mut *self.dropped.lock(), self.result.get()) {
            (Dropped::Counted(counted), _) => *counted += records,
            (Dropped::Reported(unreported), Some(Err(error))) => unreported.add(&self.topic, records, error),
            _ => {}
        }
    }

    /// Sets the result, and wakes the deliveries. `unreported` is `None` if the producer has stopped.
    fn resolve(&self, result: Result<Appended, ProduceError>, unreported: Option<&Arc<Unreported>>) {
        let mut dropped = self.dropped.lock();
        *dropped = match (&*dropped, self.result.get_or_init(|| result), unreported) {
            (Dropped::Counted(records), Err(error), Some(unreported)) => {
                unreported.add(&self.topic, *records, error);
                Dropped::Reported(Arc::clone(unreported))
            }
            _ => Dropped::Ignored,
        };
        drop(dropped);
        let wakers = std::mem::take(&mut *self.wakers.lock());
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}

/// The deliveries of one batch. If dropped unresolved, all of them fail with [`ProduceError::Abandoned`].
#[derive(Debug, Default)]
pub(super) struct BatchDeliveries {
    /// The outcome that all deliveries of the batch share; `None` until the first record is added.
    outcome: Option<Arc<BatchOutcome>>,
    records: u32,
}

impl BatchDeliveries {
    /// Returns the number of records that have no result yet.
    pub(super) fn unresolved(&self) -> u32 {
        if self.outcome.is_some() { self.records } else { 0 }
    }

    /// Adds a delivery for the next record. All records of a batch have the same partition.
    pub(super) fn join(&mut self, topic: &TopicName, partition: PartitionId, timestamp_ms: i64) -> Delivery {
        let outcome = self.outcome.get_or_insert_with(|| {
            let result = OnceLock::new();
            let wakers = Mutex::default();
            let dropped = Mutex::new(Dropped::Counted(0));
            Arc::new(BatchOutcome { topic: topic.clone(), partition, result, wakers, dropped })
        });
        let place = self.records;
        self.records += 1;
        Delivery::new(Arc::clone(outcome), place, timestamp_ms, 1)
    }

    /// Adds the next record without creating a `Delivery` for it. This works only if the delivery can be derived
    /// afterwards with `first.later`. Returns whether the record was added.
    pub(super) fn extend(&mut self, first: &mut Delivery, distance: u32, timestamp_ms: i64) -> bool {
        let is_next = self.outcome.as_ref().is_some_and(|outcome| Arc::ptr_eq(outcome, &first.batch))
            && first.place + distance == self.records
            && first.timestamp_ms == timestamp_ms;
        self.records += u32::from(is_next);
        *first.unreported.get_mut() += u32::from(is_next);
        is_next
    }

    /// Resolves all deliveries of the batch. If it has failed, dropped deliveries add their records to `unreported`.
    pub(super) fn resolve(mut self, result: Result<Appended, ProduceError>, unreported: &Arc<Unreported>) {
        if let Some(outcome) = self.outcome.take() {
            outcome.resolve(result, Some(unreported));
        }
    }
}

impl Drop for BatchDeliveries {
    fn drop(&mut self) {
        if let Some(outcome) = self.outcome.take() {
            outcome.resolve(Err(ProduceError::Abandoned), None);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::task::Wake;

    use super::*;

    /// A waker that counts how often it is woken.
    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    impl Wakes {
        fn poll(self: &Arc<Self>, delivery: &mut Delivery) -> Poll<Result<RecordMetadata, ProduceError>> {
            Pin::new(delivery).poll(&mut Context::from_waker(&Waker::from(Arc::clone(self))))
        }

        fn count(&self) -> usize {
            self.0.load(Ordering::Relaxed)
        }
    }

    fn join(waiting: &mut BatchDeliveries, timestamp_ms: i64) -> Delivery {
        waiting.join(&TopicName::new("t").unwrap(), PartitionId::new(3), timestamp_ms)
    }

    fn appended_at(base_offset: u64) -> Result<Appended, ProduceError> {
        Ok(Appended { base_offset: Some(Offset::new(base_offset)), log_append_time_ms: None })
    }

    #[test]
    fn each_record_of_a_batch_resolves_with_its_own_offset_and_time() {
        let mut waiting = BatchDeliveries::default();
        let mut deliveries = [join(&mut waiting, 5), join(&mut waiting, 6)];
        waiting.resolve(appended_at(40), &Arc::default());
        let stored = deliveries.each_mut().map(|delivery| match Arc::new(Wakes::default()).poll(delivery) {
            Poll::Ready(Ok(stored)) => (stored.offset.map(Offset::get), stored.timestamp_ms, stored.partition.get()),
            other => panic!("{other:?}"),
        });
        assert_eq!(stored, [(Some(40), 5, 3), (Some(41), 6, 3)]);
    }

    #[test]
    fn a_pending_delivery_is_woken_once_by_its_last_waker_and_a_dropped_one_is_not() {
        let mut waiting = BatchDeliveries::default();
        let (mut pending, mut dropped) = (join(&mut waiting, 0), join(&mut waiting, 0));
        let [old, new, unused] = std::array::from_fn(|_| Arc::new(Wakes::default()));
        assert!(old.poll(&mut pending).is_pending() && unused.poll(&mut dropped).is_pending());
        assert!(new.poll(&mut pending).is_pending());
        drop(dropped);
        assert_eq!((Arc::strong_count(&old), Arc::strong_count(&unused)), (1, 1), "unused wakers are dropped");
        waiting.resolve(appended_at(0), &Arc::default());
        assert_eq!([&old, &new, &unused].map(|wakes| wakes.count()), [0, 1, 0]);
        assert!(new.poll(&mut pending).is_ready());
    }

    #[test]
    fn deliveries_of_a_batch_that_is_dropped_unresolved_are_abandoned() {
        let mut waiting = BatchDeliveries::default();
        let mut delivery = join(&mut waiting, 0);
        let wakes = Arc::new(Wakes::default());
        assert!(wakes.poll(&mut delivery).is_pending());
        drop(waiting);
        assert_eq!(wakes.count(), 1);
        assert!(matches!(wakes.poll(&mut delivery), Poll::Ready(Err(ProduceError::Abandoned))));
    }
}
