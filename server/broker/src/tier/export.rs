//! Cuts the entries of a log into objects. It reads from a snapshot of the segments, which a compaction cannot change.

use std::collections::VecDeque;
use std::ops::Range;

use tidelog_log::{LogReader, LogSource, ReadError};
use tidelog_proto::frame::Frame;
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_raft::tier::{NewObject, ObjectBuilder, Point, Span};
use tidelog_raft::transactions::AbortedRanges;
use tidelog_raft::{Group, ReplicatedLog as _};

use super::plan::Plan;

const READ_BYTES: u64 = 1024 * 1024;

/// The entries that a plan has yet to upload. Reading verifies their checksums.
#[derive(Debug)]
pub(super) struct Export {
    reader: LogReader,
    source: LogSource,
    /// The entries that are not read yet.
    unread: Range<RaftIndex>,
    aborted: AbortedRanges,
    /// The records that are damaged on every replica.
    lost: Vec<Range<Offset>>,
    log_start: Offset,
    bytes: u64,
    /// Entries that are read, and in no object yet.
    frames: VecDeque<Frame>,
    /// Whether the last of `frames` is the last entry of its segment.
    ends_segment: bool,
    /// The end of the last object.
    offset: Offset,
}

impl Export {
    /// Takes the snapshot of the planned entries. `offset` is the end of the records that are uploaded or deleted
    /// already.
    pub(super) fn new(group: &Group, plan: &Plan, offset: Offset) -> Self {
        // Take the aborted ranges before the segments. A replica drops a range only after the batches that it covers,
        // so the snapshot then has no aborted batch without its range.
        let aborted = group.look_at_ledger(|ledger| ledger.aborted.clone());
        let lost = group.damaged_records().into_iter().filter(|it| it.is_final).map(|it| it.offsets);
        Self {
            reader: group.reader().clone(),
            source: group.reader().source(plan.entries.clone()),
            unread: plan.entries.clone(),
            aborted,
            lost: lost.collect(),
            log_start: group.log_start_offset(),
            bytes: plan.bytes,
            frames: VecDeque::new(),
            ends_segment: false,
            offset,
        }
    }

    /// Builds the next object. Blocks on the disk.
    pub(super) fn next_object(&mut self) -> Result<Option<NewObject>, ReadError> {
        let mut builder = ObjectBuilder::new(self.bytes);
        let object = match self.fill(&mut builder) {
            Err(ReadError::Damaged(damage)) if builder.bytes() == 0 => {
                Some(self.pass_damage(damage.offset).ok_or(ReadError::Damaged(damage))?)
            }
            Ok(()) | Err(ReadError::Damaged(_)) => builder.finish(),
            Err(error) => return Err(error),
        };

        let Some(mut object) = object else { return Ok(None) };
        // The object also stands for any records before it that compaction has removed.
        object.span.start.offset = object.span.start.offset.min(self.offset);
        self.offset = object.span.end.offset;
        Ok(Some(object))
    }

    /// Adds entries until the object is full or its segment ends. Retention deletes whole objects, so one that spanned
    /// segments would keep records for longer.
    fn fill(&mut self, builder: &mut ObjectBuilder) -> Result<(), ReadError> {
        let mut has_records = false;
        loop {
            while let Some(frame) = self.frames.front() {
                let batch = frame.view().batch();
                if !builder.push(frame, batch.is_some_and(|batch| self.aborted.has_batch(&batch))) {
                    return Ok(());
                }
                has_records |= batch.is_some();
                self.frames.pop_front();
            }
            if self.ends_segment && has_records || !self.read()? {
                return Ok(());
            }
        }
    }

    /// Reads the next entries. Returns `false` at the end.
    fn read(&mut self) -> Result<bool, ReadError> {
        let part = self.source.next_part(READ_BYTES);
        let is_damaged = part.is_err();
        self.ends_segment = matches!(&part, Ok(Some(part)) if part.ends_segment);
        self.frames = match part {
            // Unlike the source, this read returns the entries before the damage.
            Err(ReadError::Damaged(_)) if self.unread.start >= self.reader.raft_start() => {
                self.reader.read_entries(self.unread.start, self.unread.end, READ_BYTES)?.into()
            }
            part => part?.map_or_default(|part| part.frames.into()),
        };

        let Some(last) = self.frames.back() else { return Ok(false) };
        self.unread.start = last.stamp().index.next();
        if is_damaged {
            self.source = self.reader.source(self.unread.clone());
        }
        Ok(true)
    }

    /// Returns an object in place of damaged entries that no repair can bring back, so that they do not stop all later
    /// uploads. Readers get an error there.
    fn pass_damage(&mut self, damaged: Offset) -> Option<NewObject> {
        let is_lost = self.lost.iter().any(|lost| lost.start <= damaged.min(self.offset) && damaged <= lost.end);
        let is_deleted = |end: Offset| self.log_start > Offset::ZERO && end <= self.log_start;
        if !is_lost && !is_deleted(damaged) {
            return None;
        }

        // Find the next intact entry, because one bad sector can damage several in a row. Give up at any other error:
        // that may pass, and must not cost records.
        let later = (self.unread.start.get() + 1..=self.unread.end.get()).map(RaftIndex::new);
        let mut reads = later.map(|index| self.reader.read_entries(index, index.next(), 1));
        let mut intact = reads.find(|read| !matches!(read, Err(ReadError::Damaged(_))))?.ok()?;
        let next = intact.pop().filter(|next| is_lost || is_deleted(next.base_offset()))?;

        let start = Point { offset: self.offset.min(next.base_offset()), index: self.unread.start };
        let end = Point { offset: next.base_offset(), index: next.stamp().index };
        self.unread.start = end.index;
        self.source = self.reader.source(self.unread.clone());
        let time_ms = next.stamp().append_time_ms;
        NewObject::lost(Span {
            start,
            end,
            first_append_ms: time_ms,
            last_append_ms: time_ms,
            max_timestamp: None,
            bytes: 0,
        })
    }
}
