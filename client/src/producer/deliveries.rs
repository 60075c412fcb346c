//! The outcome of [`Producer::send_all`](super::Producer::send_all): one future for many records.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tidelog_proto::ids::{PartitionId, TopicName};

use super::delivery::{BatchDeliveries, Delivery};
#[cfg(feature = "opentelemetry")]
use super::send_span::SendSpan;
use crate::{ProduceError, SendError};

/// A future that resolves once every record is acknowledged or has failed for good. If any records fail, it returns the
/// first one's error. Dropping the future does not affect the records. If they then fail,
/// [`flush`](crate::Producer::flush) or [`close`](crate::Producer::close) returns the error.
///
/// To learn the offset or the error of each record, use [`Deliveries::each`].
#[derive(Debug, Default)]
#[must_use = "await the deliveries, or drop them and check the result of `flush` or `close`"]
pub struct Deliveries {
    /// The records, in the order in which they were accepted.
    runs: Vec<Run>,
    /// How many entries at the front of `runs` have a known result.
    resolved: usize,
    first_error: Option<ProduceError>,
    /// The tracing span of the call, which ends when this future resolves; `None` if the call is not traced.
    #[cfg(feature = "opentelemetry")]
    span: Option<SendSpan>,
}

/// Consecutive records of one batch that have the same timestamp.
#[derive(Debug)]
struct Run {
    first: Delivery,
    records: u32,
}

/// [`Producer::send_all`](super::Producer::send_all) has rejected a record, and sends only the records before it.
#[derive(Debug, thiserror::Error)]
#[error("record {} was not accepted: {error}", .accepted.len())]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct SendAllError {
    /// Why the record was rejected.
    pub error: SendError,
    /// The deliveries of the records before the rejected one. Their count is also the index of the rejected record.
    pub accepted: Box<Deliveries>,
}

impl Deliveries {
    /// Returns the number of records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.runs.iter().map(|run| run.records as usize).sum()
    }

    /// Checks whether there are no records.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Returns a delivery for each record, in the order of the records.
    pub fn each(&self) -> impl Iterator<Item = Delivery> {
        self.runs.iter().flat_map(|run| (0..run.records).map(|distance| run.first.later(distance, run.records)))
    }

    /// Adds the record that was just appended to `batch`.
    pub(super) fn join(
        &mut self,
        batch: &mut BatchDeliveries,
        topic: &TopicName,
        partition: PartitionId,
        timestamp_ms: i64,
    ) {
        if let Some(run) = self.runs.last_mut()
            && batch.extend(&mut run.first, run.records, timestamp_ms)
        {
            run.records += 1;
        } else {
            self.runs.push(Run { first: batch.join(topic, partition, timestamp_ms), records: 1 });
        }
    }

    /// Attaches a tracing span, which ends when this future resolves.
    #[cfg(feature = "opentelemetry")]
    pub(super) fn within(self, span: Option<SendSpan>) -> Self {
        Self { span, ..self }
    }
}

impl Future for Deliveries {
    type Output = Result<(), ProduceError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        while let Some(run) = this.runs.get_mut(this.resolved) {
            if let Err(error) = ready!(run.first.poll_batch(context)) {
                this.first_error.get_or_insert(error);
            }
            this.resolved += 1;
        }
        this.runs.iter_mut().for_each(|run| run.first.mark_reported());
        #[cfg(feature = "opentelemetry")]
        if let (Some(span), Some(error)) = (this.span.take(), &this.first_error) {
            span.fail(error);
        }
        Poll::Ready(this.first_error.clone().map_or(Ok(()), Err))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt;
    use tidelog_proto::ids::Offset;

    use super::super::batch::Appended;
    use super::super::unreported::Unreported;
    use super::*;

    fn join(deliveries: &mut Deliveries, batch: &mut BatchDeliveries, timestamp_ms: i64) {
        deliveries.join(batch, &TopicName::new("t").unwrap(), PartitionId::new(0), timestamp_ms);
    }

    fn stored_at(base_offset: u64) -> Result<Appended, ProduceError> {
        Ok(Appended { base_offset: Some(Offset::new(base_offset)), log_append_time_ms: None })
    }

    #[test]
    fn each_record_keeps_its_offset_and_time_when_calls_and_batches_interleave() {
        let (mut own, mut other) = (Deliveries::default(), Deliveries::default());
        let (mut first, mut second) = (BatchDeliveries::default(), BatchDeliveries::default());
        join(&mut own, &mut first, 1);
        join(&mut own, &mut first, 1);
        join(&mut other, &mut first, 1);
        join(&mut own, &mut first, 1);
        join(&mut own, &mut first, 2);
        join(&mut own, &mut second, 2);
        first.resolve(stored_at(10), &Arc::default());
        second.resolve(stored_at(50), &Arc::default());
        let stored = own.each().map(|delivery| delivery.now_or_never().unwrap().unwrap());
        let stored: Vec<_> = stored.map(|stored| (stored.offset.unwrap().get(), stored.timestamp_ms)).collect();
        assert_eq!(stored, [(10, 1), (11, 1), (13, 1), (14, 2), (50, 2)]);
        assert_eq!((own.len(), own.runs.len()), (5, 4));
    }

    #[test]
    fn a_failure_is_reported_only_after_all_records_are_resolved() {
        let mut deliveries = Deliveries::default();
        let (mut failing, mut slow) = (BatchDeliveries::default(), BatchDeliveries::default());
        join(&mut deliveries, &mut failing, 0);
        join(&mut deliveries, &mut slow, 0);
        drop(failing);
        assert!((&mut deliveries).now_or_never().is_none());
        slow.resolve(stored_at(0), &Arc::default());
        assert!(matches!((&mut deliveries).now_or_never(), Some(Err(ProduceError::Abandoned))));
        let are_stored: Vec<bool> = deliveries.each().map(|it| it.now_or_never().unwrap().is_ok()).collect();
        assert_eq!(are_stored, [false, true]);
    }

    #[test]
    fn a_failed_record_is_reported_by_its_delivery_or_else_by_the_producer() {
        // Three records have failed, and a fourth is in flight. Returns how many the producer reports after `read`.
        let reported_after = |read: fn(&mut Deliveries, BatchDeliveries)| {
            let (unreported, mut deliveries) = (Arc::new(Unreported::default()), Deliveries::default());
            let (mut failing, mut slow) = (BatchDeliveries::default(), BatchDeliveries::default());
            (0..3).for_each(|_| join(&mut deliveries, &mut failing, 0));
            join(&mut deliveries, &mut slow, 0);
            failing.resolve(Err(ProduceError::Abandoned), &unreported);
            assert_eq!(unreported.report(), Ok(()), "the application still holds the deliveries");
            read(&mut deliveries, slow);
            drop(deliveries);
            unreported.report().map_or_else(|error| error.failed_records().unwrap().count, |()| 0)
        };
        assert_eq!(reported_after(|_, _| {}), 3);
        assert_eq!(reported_after(|deliveries, _slow| assert!(deliveries.now_or_never().is_none())), 3);
        assert_eq!(reported_after(|deliveries, _| drop(deliveries.each().next().unwrap().now_or_never())), 2);
        assert_eq!(reported_after(|deliveries, _| deliveries.each().chain(deliveries.each()).for_each(drop)), 3);
        assert_eq!(reported_after(|deliveries, _| deliveries.each().for_each(|it| drop(it.now_or_never()))), 0);
        let awaited = |deliveries: &mut Deliveries, slow: BatchDeliveries| {
            slow.resolve(stored_at(0), &Arc::default());
            assert!(deliveries.now_or_never().unwrap().is_err());
        };
        assert_eq!(reported_after(awaited), 0);
    }
}
