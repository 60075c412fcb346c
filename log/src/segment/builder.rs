//! A sealed segment that is written under temporary names and installed later.

use std::io;
use std::sync::Arc;

use tidelog_proto::frame::Frame;

use crate::continuity::{Density, FrameChain, FrameMeta};
use crate::environment::{OpenMode, StorageFile, remove_if_there};
use crate::identity::{COMPACTED_ENDING, LOG_ENDING, OFFSET_INDEX_ENDING, SegmentName, TIME_INDEX_ENDING};
use crate::index::header::SegmentSummary;
use crate::index::sparse::SparseIndex;
use crate::segment::scan::ScanError;
use crate::segment::tail::SegmentTail;
use crate::segment::write_buffer::WriteBuffer;
use crate::segment::{SegmentContext, SegmentIndexes};

/// The extension that a segment's offset index has until the segment is installed.
const WAITING_OFFSET_INDEX_ENDING: &str = "compacted-index";
/// The extension that a segment's time index has until the segment is installed.
const WAITING_TIME_INDEX_ENDING: &str = "compacted-timeindex";

/// The (temporary, final) extension of each file, in the order in which the files are renamed. The `.log` file can be
/// renamed before its indexes, because an old index is ignored if it does not match the new file.
const RENAMES: [(&str, &str); 3] = [
    (COMPACTED_ENDING, LOG_ENDING),
    (WAITING_OFFSET_INDEX_ENDING, OFFSET_INDEX_ENDING),
    (WAITING_TIME_INDEX_ENDING, TIME_INDEX_ENDING),
];

/// A segment that is written under temporary names. If it is dropped, its files stay until the log is opened again.
#[derive(Debug)]
pub(crate) struct NewSegment {
    pub(crate) context: Arc<SegmentContext>,
    pub(crate) name: SegmentName,
    file: Arc<dyn StorageFile>,
    indexes: SegmentIndexes,
    tail: SegmentTail,
    density: Density,
}

impl NewSegment {
    /// Creates an empty segment. `density` says whether entries may be missing.
    pub(crate) fn create(
        context: &Arc<SegmentContext>,
        name: SegmentName,
        density: Density,
    ) -> Result<Self, ScanError> {
        let environment = &context.environment;
        let io_error = |error| ScanError::io(context.path(name, COMPACTED_ENDING), error);
        let header = context.header(name);
        let file =
            environment.open_file(&context.path(name, COMPACTED_ENDING), OpenMode::CreateEmpty).map_err(io_error)?;
        file.write_all_at(&header.encode(), 0).map_err(io_error)?;
        let offsets = context.path(name, WAITING_OFFSET_INDEX_ENDING);
        let times = context.path(name, WAITING_TIME_INDEX_ENDING);
        let indexes = SegmentIndexes {
            offsets: SparseIndex::create(environment, &offsets).map_err(io_error)?,
            times: SparseIndex::create(environment, &times).map_err(io_error)?,
        };
        let mut tail = SegmentTail::new(header, FrameChain::starting_at(name.base_offset, name.base_index));
        tail.is_compacted = density == Density::Rising;
        Ok(Self { context: Arc::clone(context), name, file, indexes, tail, density })
    }

    pub(crate) fn end_bytes(&self) -> u64 {
        self.tail.position_bytes
    }

    /// Returns the offset, index, term and append time from which the next frame must continue.
    pub(crate) fn chain(&self) -> &FrameChain {
        &self.tail.chain
    }

    pub(crate) fn density(&self) -> Density {
        self.density
    }

    pub(crate) fn write(&mut self, write_buffer: &mut WriteBuffer, frame: &Frame) -> Result<(), ScanError> {
        let meta = FrameMeta::of_frame(frame);
        let header = frame.header().encode();
        let pieces = [header.as_slice(), frame.body().as_ref()];
        let written = write_buffer.write(self.file.as_ref(), self.tail.position_bytes, pieces.into_iter());
        written.map_err(|error| self.io_error(error))?;
        if let Some(due) = self.tail.due_entries(&meta, self.context.index_interval_bytes) {
            self.indexes.push(due).map_err(|error| self.io_error(error))?;
            self.tail.entries_added();
        }
        self.tail.advance(&meta, &pieces);
        Ok(())
    }

    /// Seals the segment. Durable when it returns.
    pub(crate) fn finish(mut self, tombstones_since_ms: Option<i64>) -> Result<SegmentSummary, ScanError> {
        self.tail.tombstones_since_ms = tombstones_since_ms;
        let summary = self.tail.summary();
        let outcome =
            self.file.sync_data().and_then(|()| self.indexes.close(self.context.identity, self.name, summary));
        outcome.map_err(|error| self.io_error(error))?;
        Ok(summary)
    }

    /// Removes the files.
    pub(crate) fn discard(self) -> Result<(), ScanError> {
        remove_waiting(&self.context, self.name).map_err(|error| self.io_error(error))
    }

    fn io_error(&self, error: io::Error) -> ScanError {
        ScanError::io(self.context.path(self.name, COMPACTED_ENDING), error)
    }
}

/// Renames the files of a complete segment to their final names. Idempotent.
pub(crate) fn install_waiting(context: &SegmentContext, name: SegmentName) -> io::Result<()> {
    for (from, to) in RENAMES {
        match context.environment.rename(&context.path(name, from), &context.path(name, to)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Removes the temporary files of a segment that will not be installed.
pub(crate) fn remove_waiting(context: &SegmentContext, name: SegmentName) -> io::Result<()> {
    let environment = context.environment.as_ref();
    RENAMES.iter().try_for_each(|(ending, _)| remove_if_there(environment, &context.path(name, ending)))
}

/// Removes the temporary files of these segments. If that fails, they are removed when the log is next opened.
pub(crate) fn remove_all_waiting(context: &SegmentContext, names: impl Iterator<Item = SegmentName>) {
    for name in names {
        let _ = remove_waiting(context, name);
    }
}

/// Returns the segment that a temporary file belongs to. Returns `None` for any other kind of file.
pub(crate) fn waiting_segment(file_name: &str) -> Option<SegmentName> {
    let (name, ending) = SegmentName::parse_file(file_name)?;
    RENAMES.iter().any(|(waiting, _)| *waiting == ending).then_some(name)
}

/// Returns the temporary extension of a file whose final extension is `ending`.
pub(crate) fn waiting_ending(ending: &str) -> Option<&'static str> {
    RENAMES.iter().find(|(_, to)| *to == ending).map(|(from, _)| *from)
}
