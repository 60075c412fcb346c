//! Takes the records of a worker from several partitions in turn, so that one large batch cannot leave handlers idle.

use std::collections::BTreeMap;
use std::task::{Context, Poll, ready};

use tidelog_proto::ids::Offset;

use super::schedule::Schedule;
use crate::consumer::commit_position::PartitionLease;
use crate::consumer::fetch::partition::Slot;
use crate::{ConsumeError, ConsumedRecords, Consumer};

/// The batches that a worker has begun, at most one for each partition.
pub(super) struct Intake {
    open: BTreeMap<Slot, OpenBatch>,
    /// The number of handlers. A partition has no room in the schedule only while one of its handlers runs, so more
    /// open batches would keep no more handlers busy.
    open_max: usize,
    /// The first partition that may give the next record.
    turn: Slot,
}

struct OpenBatch {
    records: ConsumedRecords,
    /// The offset after the last taken record.
    next: Offset,
    /// `None` without a group.
    lease: Option<PartitionLease>,
}

impl Intake {
    pub(super) const fn new(concurrency: usize) -> Self {
        Self { open: BTreeMap::new(), open_max: concurrency, turn: Slot(0) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Adds one record to the schedule. Returns `None` at the end of the consumer's stream. The caller must poll again
    /// when the schedule has more room.
    pub(super) fn poll_record(
        &mut self,
        consumer: &mut Consumer,
        schedule: &mut Schedule,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<(), ConsumeError>>> {
        ready!(consumer.poll_turn(context));
        loop {
            let mut in_turn = self.open.range(self.turn..).chain(self.open.range(..self.turn));
            if let Some((&slot, _)) = in_turn.find(|(slot, batch)| schedule.has_room(**slot, batch.lease.as_ref())) {
                match self.take_record(slot, consumer, schedule) {
                    Some(taken) => return Poll::Ready(Some(taken)),
                    None => continue,
                }
            }
            if self.open.len() >= self.open_max || schedule.is_full() {
                return Poll::Pending;
            }
            let (slot, batch, lease) = match ready!(consumer.poll_batch(context, |slot| self.open.contains_key(&slot)))
            {
                Some(found) => found?,
                None if self.open.is_empty() => return Poll::Ready(None),
                None => return Poll::Pending,
            };
            let records = batch.records().map_err(|error| consumer.undecodable(slot, batch.from, error))?;
            schedule.set_partition_count(consumer.shared.state.lock().fetcher.assignments().len());
            self.open.insert(slot, OpenBatch { records, next: batch.from, lease });
        }
    }

    /// Moves the next record of an open batch to the schedule. Returns `None`, and closes the batch, if it has no more.
    fn take_record(
        &mut self,
        slot: Slot,
        consumer: &mut Consumer,
        schedule: &mut Schedule,
    ) -> Option<Result<(), ConsumeError>> {
        let batch = self.open.get_mut(&slot)?;
        let record = if batch.is_revoked() { None } else { batch.records.next() };
        match record {
            Some(Ok(record)) => {
                batch.next = record.offset.next();
                if let Some(lease) = &batch.lease {
                    lease.progress.take(batch.next);
                }
                schedule.push(slot, record, batch.lease.clone());
                self.turn = Slot(slot.0 + 1);
                Some(Ok(()))
            }
            Some(Err(error)) => Some(Err(consumer.undecodable(slot, batch.next, error))),
            None => {
                if let Some(lease) = batch.lease.as_ref().filter(|_| !batch.is_revoked()) {
                    lease.progress.pass_tail(batch.records.batch.next_offset());
                }
                self.open.remove(&slot);
                None
            }
        }
    }

    pub(super) fn drop_revoked(&mut self) {
        self.open.retain(|_, batch| !batch.is_revoked());
    }

    /// Keeps the partitions whose batches wait here from filling the consumer's buffer. Call it while handlers are idle.
    pub(super) fn make_room_for_others(&self, consumer: &Consumer) {
        if consumer.shared.state.lock().fetcher.make_room(|slot| self.open.contains_key(&slot)) {
            consumer.shared.wake.notify_one();
        }
    }
}

impl OpenBatch {
    fn is_revoked(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.progress.is_revoked())
    }
}
