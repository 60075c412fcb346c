//! Scans a segment from its start: verifies every checksum and the order of frames, and builds the indexes.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tidelog_proto::frame::FrameView;
use tidelog_proto::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};

use crate::continuity::{Density, FrameChain, FrameMeta};
use crate::damage::{Damage, Fault};
use crate::environment::shortage::is_transient;
use crate::environment::{OpenMode, StorageFile};
use crate::identity::{LOG_ENDING, SegmentName};
use crate::index::header::SegmentSummary;
use crate::segment::tail::SegmentTail;
use crate::segment::{Segment, SegmentContext, SegmentIndexes};

/// Bytes per read.
const READ_BYTES: usize = 256 * 1024;

/// A scan that failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScanError {
    #[error("{path}: {error}")]
    Io { path: PathBuf, error: io::Error },
    #[error("{0}")]
    Damaged(Box<Damage>),
}

impl ScanError {
    pub(crate) fn io(path: PathBuf, error: io::Error) -> Self {
        Self::Io { path, error }
    }
}

/// Where a scan stopped, and why.
#[derive(Debug)]
pub(crate) struct Scanned {
    /// The end of the last intact frame.
    pub(crate) tail: SegmentTail,
    /// The fault that stopped the scan; `None` if the scan reached the end of its input.
    pub(crate) stop: Option<Fault>,
}

/// Checks that `bytes` starts with a valid header for segment `name` of this partition.
pub(crate) fn check_header(context: &SegmentContext, name: SegmentName, bytes: &[u8]) -> Result<SegmentHeader, Fault> {
    let header = SegmentHeader::decode(bytes).map_err(Fault::SegmentHeader)?;
    if header == context.header(name) { Ok(header) } else { Err(Fault::ForeignSegment) }
}

/// Scans frames, starting at `tail`, until the input ends or a frame is invalid. `bytes` holds the segment file from
/// its beginning, not from `tail`.
///
/// # Errors
/// An index entry could not be written.
pub(crate) fn scan_frames(
    context: &SegmentContext,
    bytes: &[u8],
    mut tail: SegmentTail,
    density: Density,
    indexes: Option<&SegmentIndexes>,
) -> io::Result<Scanned> {
    loop {
        let rest = usize::try_from(tail.position_bytes).ok().and_then(|position| bytes.get(position..)).unwrap_or(&[]);
        if rest.is_empty() {
            return Ok(Scanned { tail, stop: None });
        }
        let meta = match intact_frame(context, rest, &tail.chain, density) {
            Ok(meta) => meta,
            Err(fault) => return Ok(Scanned { tail, stop: Some(fault) }),
        };
        if let Some(indexes) = indexes
            && let Some(due) = tail.due_entries(&meta, context.index_interval_bytes)
        {
            indexes.push(due)?;
            tail.entries_added();
        }
        let frame_bytes = usize::try_from(meta.frame_bytes).unwrap_or(usize::MAX);
        tail.advance(&meta, &[rest.get(..frame_bytes).unwrap_or(rest)]);
    }
}

/// Parses and verifies the frame at the start of `bytes`.
pub(crate) fn intact_frame(
    context: &SegmentContext,
    bytes: &[u8],
    chain: &FrameChain,
    density: Density,
) -> Result<FrameMeta, Fault> {
    let view = FrameView::parse(context.seed, bytes).map_err(Fault::Frame)?;
    view.verify_body().map_err(Fault::Frame)?;
    let meta = FrameMeta::of_view(&view);
    chain.check(&meta, density).map_err(Fault::Chain)?;
    Ok(meta)
}

/// Returns whether the frames of a segment may have gaps: only compaction leaves them.
pub(crate) fn density_of(summary: Option<&SegmentSummary>) -> Density {
    if summary.is_some_and(|summary| summary.is_compacted) { Density::Rising } else { Density::Dense }
}

/// Checks that a file is readable. A bad sector fails these `read` calls with an error, whereas reading it through a
/// memory mapping would raise a signal.
pub(crate) fn read_through(file: &dyn StorageFile, len_bytes: u64) -> io::Result<()> {
    let mut buffer = vec![0; READ_BYTES.min(usize::try_from(len_bytes).unwrap_or(READ_BYTES))];
    let mut at = 0;
    while at < len_bytes {
        let part = buffer.len().min(usize::try_from(len_bytes - at).unwrap_or(usize::MAX));
        file.read_exact_at(&mut buffer[..part], at)?;
        at += part as u64;
    }
    Ok(())
}

/// Scans a whole segment file that should be intact to its end.
///
/// # Errors
/// An I/O error, or damage.
pub(crate) fn scan_sealed(
    context: &SegmentContext,
    name: SegmentName,
    file: &dyn StorageFile,
    density: Density,
    indexes: Option<&SegmentIndexes>,
) -> Result<SegmentTail, ScanError> {
    let path = context.path(name, LOG_ENDING);
    let io_error = |error| ScanError::io(path.clone(), error);
    let len_bytes = file.len_bytes().map_err(io_error)?;
    read_through(file, len_bytes).map_err(io_error)?;
    let bytes = file.map(len_bytes).and_then(|mapping| mapping.bytes(0..len_bytes)).map_err(io_error)?;
    let start = FrameChain::starting_at(name.base_offset, name.base_index);
    let damage = |position_bytes, chain: &FrameChain, fault| {
        ScanError::Damaged(Damage::at(path.clone(), position_bytes, chain, fault))
    };
    let header = check_header(context, name, &bytes).map_err(|fault| damage(0, &start, fault))?;
    let scanned = scan_frames(context, &bytes, SegmentTail::new(header, start), density, indexes).map_err(io_error)?;
    let tail = scanned.tail;
    match scanned.stop {
        None => Ok(tail),
        Some(fault) if !rest_is_unwritten(&bytes, tail.position_bytes) => {
            Err(damage(tail.position_bytes, &tail.chain, fault))
        }
        Some(_) => Ok(tail),
    }
}

/// Rebuilds the indexes of a sealed segment from its frames, and writes them to disk if there is room.
///
/// # Errors
/// An I/O error, damage, or a file that does not match `summary`.
pub(crate) fn rebuild_indexes(segment: &Segment, summary: &SegmentSummary) -> Result<SegmentIndexes, ScanError> {
    let context = &segment.context;
    let io_error = |error| ScanError::io(segment.log_path(), error);
    let indexes = SegmentIndexes::in_memory();
    let file = segment.open_file().map_err(io_error)?;
    let tail = scan_sealed(context, segment.name, file.as_ref(), density_of(Some(summary)), Some(&indexes))?;
    let found = tail.summary();
    if found.log_crc != summary.log_crc {
        let fault = Fault::SealedChecksum { stored: summary.log_crc, computed: found.log_crc };
        return Err(ScanError::Damaged(Damage::at(segment.log_path(), 0, &found.end(), fault)));
    }
    keep_indexes(context, segment.name, &indexes, *summary).map_err(io_error)?;
    Ok(indexes)
}

/// Writes indexes from memory to disk. If the disk is full or descriptors are short, they stay in memory only, and have
/// to be rebuilt when they are next loaded.
pub(crate) fn keep_indexes(
    context: &SegmentContext,
    name: SegmentName,
    indexes: &SegmentIndexes,
    summary: SegmentSummary,
) -> io::Result<()> {
    let outcome = indexes.create_files(context, name).and_then(|()| indexes.close(context.identity, name, summary));
    match outcome {
        Err(error) if is_transient(&error) => Ok(()),
        outcome => outcome,
    }
}

/// Returns whether everything from `position_bytes` on is zero: allocated but never written.
pub(crate) fn rest_is_unwritten(bytes: &[u8], position_bytes: u64) -> bool {
    let rest = usize::try_from(position_bytes).ok().and_then(|position| bytes.get(position..)).unwrap_or(&[]);
    let (words, remainder) = rest.as_chunks::<32>();
    words.iter().all(|word| *word == [0; 32]) && remainder.iter().all(|byte| *byte == 0)
}

/// Creates a segment file with its header. The header is written to a temporary file and synced before the rename, so
/// that a `.log` file always has a complete header.
pub(crate) fn create_file(context: &SegmentContext, name: SegmentName) -> io::Result<Arc<dyn StorageFile>> {
    let environment = context.environment.as_ref();
    let path = context.path(name, LOG_ENDING);
    let temporary = context.path(name, crate::identity::TEMPORARY_ENDING);
    let dir = environment.open_dir(&context.dir)?;
    let file = environment.open_file(&temporary, OpenMode::CreateEmpty)?;
    file.allocate(0..SEGMENT_HEADER_BYTES as u64)?;
    file.write_all_at(&context.header(name).encode(), 0)?;
    file.sync_data()?;
    environment.rename(&temporary, &path)?;
    dir.sync()?;
    Ok(file)
}
