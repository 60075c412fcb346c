//! A log of a given size that is written once and then read.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_benches::batches::{Frames, identity};
use tidelog_log::environment::RealEnvironment;
use tidelog_log::{Log, LogConfig};

use tidelog_benches::Outcome;

/// Number of frames that are generated and appended together.
const FRAMES_AT_ONCE: usize = 256;

/// A closed log on disk.
pub(crate) struct SampleLog {
    pub(crate) dir: PathBuf,
    pub(crate) log_bytes: u64,
}

/// Opens or creates a log.
pub(crate) fn open(dir: &Path, partition: u32) -> Outcome<Log> {
    let environment = Arc::new(RealEnvironment::new());
    Ok(Log::open(environment, dir, identity(partition), LogConfig::default())?)
}

/// Writes and closes a log of just under `log_bytes`. The last segment ends up almost full only if `log_bytes` is a
/// multiple of the segment size, or less than one segment.
pub(crate) fn write(dir: &Path, log_bytes: u64, batch_bytes: usize) -> Outcome<SampleLog> {
    let mut log = open(dir, 0)?;
    let segments = log_bytes.div_ceil(log.writer.config().segment_bytes);
    let mut frames = Frames::new(identity(0), batch_bytes);
    let frame_bytes = frames.clone().next().map_or(1, |frame| frame.frame_bytes() as u64);
    // Count the frames per segment and round down, because a frame cannot span two segments.
    let mut left = segments * ((log_bytes / segments - 64) / frame_bytes);
    while left > 0 {
        let count = usize::try_from(left).unwrap_or(usize::MAX).min(FRAMES_AT_ONCE);
        log.writer.append(&frames.by_ref().take(count).collect::<Vec<_>>())?;
        left -= count as u64;
    }
    let log_bytes = log.reader.segments().iter().map(|segment| segment.log_bytes).sum();
    log.writer.close()?;
    Ok(SampleLog { dir: dir.to_owned(), log_bytes })
}
