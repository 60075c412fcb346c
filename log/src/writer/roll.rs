//! Rolling: sealing the active segment and starting the next.

use std::io;

use super::{ActiveSegment, LogWriter, WriteError};
use crate::identity::SegmentName;
use crate::index::header::SegmentSummary;
use crate::segment::Segment;

impl LogWriter {
    /// Seals the active segment and starts a new one, unless the active segment is empty. All appended entries are then
    /// durable.
    ///
    /// The old segment and its indexes are made durable before the new segment file is renamed into place. So only the
    /// last segment of a log can be torn.
    ///
    /// # Errors
    /// If the disk is full, or descriptors or memory are short, the old segment stays active. Any other failed write or
    /// sync poisons the log.
    pub fn roll(&mut self) -> Result<(), WriteError> {
        self.usable()?;
        if self.active.tail.is_empty() {
            return Ok(());
        }
        self.claim()?;
        let outcome = self.start_next();
        self.poison_unless_passing(outcome)?;
        self.publish();
        Ok(())
    }

    fn start_next(&mut self) -> io::Result<()> {
        let summary = self.active.tail.summary();
        self.finish_active(summary)?;
        self.durable_end = summary.end_index;
        let name = SegmentName { base_offset: summary.end_offset, base_index: summary.end_index };
        let next = ActiveSegment::create(&self.context, name, self.active.tail.chain)?;
        if let Some(last) = self.segments.last_mut() {
            // Readers open a sealed segment on demand, so that a log with many segments holds few descriptors.
            *last = Segment::sealed(&self.context, last.name, summary);
        }
        self.segments.push(next.for_readers(&self.context, name, &self.config));
        self.active = next;
        Ok(())
    }

    /// Trims the preallocated space off the active segment's file, then syncs the file and its indexes.
    pub(super) fn finish_active(&mut self, summary: SegmentSummary) -> io::Result<()> {
        let name = self.active_name();
        self.active.file.set_len(summary.log_bytes)?;
        self.active.allocated_bytes = summary.log_bytes;
        self.active.file.sync_data()?;
        self.active.indexes.close(self.context.identity, name, summary)
    }
}
