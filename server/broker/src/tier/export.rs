//! Cuts the entries of one view of a log into objects.

use std::collections::VecDeque;

use tidelog_log::{LogSource, ReadError};
use tidelog_proto::frame::Frame;
use tidelog_proto::ids::Offset;
use tidelog_raft::tier::{NewObject, ObjectBuilder};
use tidelog_raft::transactions::AbortedRanges;
use tidelog_raft::{Group, ReplicatedLog as _};

use super::plan::Plan;

const READ_BYTES: u64 = 1024 * 1024;

/// The entries that a plan has yet to upload. Reading verifies their checksums.
#[derive(Debug)]
pub(super) struct Export {
    source: LogSource,
    aborted: AbortedRanges,
    bytes: u64,
    /// Entries that are read, and in no object yet.
    frames: VecDeque<Frame>,
    /// Whether they are the last of their segment.
    ends_segment: bool,
    /// The end of the last object.
    offset: Offset,
}

impl Export {
    /// Takes the view. `offset` is the end of what is uploaded or deleted.
    pub(super) fn new(group: &Group, plan: &Plan, offset: Offset) -> Self {
        // The ranges are taken first: a replica drops one only after the batches that it covers.
        let aborted = group.look_at_ledger(|ledger| ledger.aborted.clone());
        let source = group.reader().source(plan.entries.clone());
        Self { source, aborted, bytes: plan.bytes, frames: VecDeque::new(), ends_segment: false, offset }
    }

    /// Builds the next object. It ends with its segment, so that retention keeps its precision. Blocks on the disk.
    pub(super) fn next_object(&mut self) -> Result<Option<NewObject>, ReadError> {
        let mut builder = ObjectBuilder::new(self.bytes);
        let mut has_records = false;
        loop {
            if let Some(frame) = self.frames.front() {
                let batch = frame.view().batch();
                if !builder.push(frame, batch.is_some_and(|batch| self.aborted.has_batch(&batch))) {
                    break;
                }
                has_records |= batch.is_some();
                self.frames.pop_front();
            } else if self.ends_segment && has_records {
                break;
            } else {
                let Some(part) = self.source.next_part(READ_BYTES)? else { break };
                self.frames = part.frames.into();
                self.ends_segment = part.ends_segment;
            }
        }
        let Some(mut object) = builder.finish() else { return Ok(None) };
        // The object also stands for any records before it that compaction has removed.
        object.span.start.offset = object.span.start.offset.min(self.offset);
        self.offset = object.span.end.offset;
        Ok(Some(object))
    }
}
