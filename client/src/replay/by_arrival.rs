//! Returns the records of a replay batch by batch, as the brokers send them.

use std::collections::VecDeque;
use std::ops::Range;
use std::task::{Context, Poll, ready};

use tidelog_proto::ids::Offset;

use super::cursor::ReplayCursor;
use super::reads::{ReadEvent, Reads, Step, corrupt};
use crate::ConsumedRecords;

/// Reads each partition to its end, as many at a time as [`Reads`] allows.
#[derive(Debug)]
pub(super) struct ByArrival {
    reads: Reads,
    /// The offsets of each partition that no batch has brought yet.
    unread: Vec<Range<Offset>>,
    /// The partitions that wait for their read.
    queued: VecDeque<usize>,
    /// The number of partitions that have not ended.
    unfinished: usize,
    /// The rest of the last batch, with the index of its partition.
    current: Option<(usize, Box<ConsumedRecords>)>,
}

impl ByArrival {
    pub(super) fn new(reads: Reads, cursor: &ReplayCursor) -> Self {
        let unread: Vec<_> = cursor.partitions().map(|(_, offsets)| offsets).collect();
        let queued: VecDeque<_> = (0..unread.len()).filter(|index| !unread[*index].is_empty()).collect();
        Self { reads, unread, unfinished: queued.len(), queued, current: None }
    }

    /// Continues a partition at a later offset, after its read has failed.
    pub(super) fn continue_at(&mut self, index: usize, offset: Offset) {
        self.unread[index].start = offset;
        self.queued.push_front(index);
    }

    pub(super) fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<Step> {
        loop {
            if let Some((index, records)) = &mut self.current {
                match records.next() {
                    Some(Ok(record)) => return Poll::Ready(Step::Record(*index, record)),
                    Some(Err(error)) => return Poll::Ready(Step::Failed(corrupt(&records.batch, error))),
                    None => self.current = None,
                }
            }
            if self.unfinished == 0 {
                return Poll::Ready(Step::Ended);
            }
            while self.reads.has_room()
                && let Some(index) = self.queued.pop_front()
            {
                self.reads.begin(index, self.unread[index].clone());
            }
            match ready!(self.reads.poll_event(context)) {
                ReadEvent::Batch(index, batch) => {
                    self.unread[index].start = batch.next_offset();
                    match batch.records() {
                        Ok(records) => self.current = Some((index, Box::new(records))),
                        Err(error) => return Poll::Ready(Step::Failed(corrupt(&batch, error))),
                    }
                }
                ReadEvent::Complete(index) => {
                    self.unfinished -= 1;
                    return Poll::Ready(Step::PartitionEnded(index));
                }
                ReadEvent::Postponed(index) => self.queued.push_front(index),
                ReadEvent::Failed(_, error) | ReadEvent::Stopped(error) => return Poll::Ready(Step::Failed(error)),
            }
        }
    }
}
