//! Returns the records of a replay merged by timestamp: does the reads that the [`Merge`] asks for.

use std::task::{Context, Poll};

use tidelog_proto::ids::Offset;

use super::cursor::ReplayCursor;
use super::merge::{Merge, Popped};
use super::reads::{ReadEvent, Reads, Step, corrupt};
use crate::ConsumeError;

/// How many bytes of records are returned before the reads are attended to again.
const ATTEND_AFTER_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct ByTime {
    reads: Reads,
    merge: Merge,
    /// What the merge held when the reads were last attended to.
    held_bytes_then: usize,
}

impl ByTime {
    pub(super) fn new(reads: Reads, cursor: &ReplayCursor, buffer_bytes: usize) -> Self {
        Self { reads, merge: Merge::new(cursor, buffer_bytes), held_bytes_then: 0 }
    }

    /// Continues a partition at a later offset, after its read has failed.
    pub(super) fn continue_at(&mut self, index: usize, offset: Offset) {
        self.merge.continue_at(index, offset);
    }

    pub(super) fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<Step> {
        if self.merge.held_bytes() + ATTEND_AFTER_BYTES <= self.held_bytes_then {
            while let Poll::Ready(attended) = self.attend(context) {
                if let Err(error) = attended {
                    return Poll::Ready(Step::Failed(error));
                }
            }
        }
        loop {
            match self.merge.pop() {
                Popped::Record(index, record) => return Poll::Ready(Step::Record(index, record)),
                Popped::PartitionEnded(index) => return Poll::Ready(Step::PartitionEnded(index)),
                Popped::Ended => return Poll::Ready(Step::Ended),
                Popped::Blocked => match self.attend(context) {
                    Poll::Ready(Ok(())) => {}
                    Poll::Ready(Err(error)) => return Poll::Ready(Step::Failed(error)),
                    Poll::Pending => return Poll::Pending,
                },
            }
        }
    }

    /// Begins the reads that are due, and passes one event to the merge.
    fn attend(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ConsumeError>> {
        while self.reads.has_room()
            && let Some((index, offsets)) = self.merge.begin_read()
        {
            self.reads.begin(index, offsets);
        }
        let handled = self.reads.poll_event(context).map(|event| self.handle(event));
        self.held_bytes_then = self.merge.held_bytes();
        handled
    }

    fn handle(&mut self, event: ReadEvent) -> Result<(), ConsumeError> {
        match event {
            ReadEvent::Batch(index, batch) => {
                let added = self.merge.add(index, &batch);
                for cancelled in self.merge.take_cancelled() {
                    self.reads.cancel(cancelled);
                }
                if let Err(error) = added {
                    self.reads.cancel(index);
                    return self.handle(ReadEvent::Failed(index, corrupt(&batch, error)));
                }
            }
            ReadEvent::Complete(index) => self.merge.complete_read(index),
            ReadEvent::Postponed(index) => self.merge.postpone_read(index),
            ReadEvent::Failed(index, error) => {
                // The partition's buffered records come first. After them, the read is repeated and fails again.
                let has_records = self.merge.fail_read(index);
                if !has_records {
                    return Err(error);
                }
            }
            ReadEvent::Stopped(error) => return Err(error),
        }
        Ok(())
    }
}
