//! Verifies a log before its replica becomes the only one. Until then, the others can repair it.

use std::time::Duration;

use tidelog_log::{LogReader, ReadError};
use tidelog_proto::ids::RaftIndex;
use tokio::time::Instant;

use crate::replica::Replica;
use crate::tasks::blocking;

/// How much one call reads, so that other moves go on.
const VERIFY_STEP_BYTES: u64 = 256 * 1024 * 1024;

const VERIFY_PART_BYTES: u64 = 1024 * 1024;

/// After a longer pause, the verification was that of an earlier move, and starts again.
const VERIFY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// How far a verification has come.
pub(super) struct Verified {
    end: RaftIndex,
    at: Instant,
}

impl Replica {
    /// Continues the verification. Returns whether it is complete: each entry is intact, or damaged on every replica.
    pub(super) async fn is_fit_to_be_alone(&self) -> bool {
        let resumed = self.verified.lock().take().filter(|verified| verified.at.elapsed() < VERIFY_PAUSE_MAX);
        let from = resumed.map_or(RaftIndex::ZERO, |verified| verified.end);
        let reader = self.log.reader.clone();
        let Ok((mut end, outcome)) = blocking(move || verify(&reader, from)).await else { return false };
        // The read has started a repair. A later call passes the place, or learns that no replica has a copy.
        if let Err(ReadError::Damaged(damage)) = &outcome {
            let log_start_offset = self.log.reader.log_start_offset();
            let unrepaired = self.log.repair.unrepaired(log_start_offset);
            let is_final = unrepaired.iter().any(|it| it.is_final && it.offsets.start == damage.offset);
            if is_final || damage.offset < log_start_offset {
                end = end.max(damage.index).next();
            }
        }
        *self.verified.lock() = Some(Verified { end, at: Instant::now() });
        matches!(outcome, Ok(true))
    }
}

/// Reads committed entries. Returns the end of the intact ones, and whether that is the end of all.
fn verify(reader: &LogReader, from: RaftIndex) -> (RaftIndex, Result<bool, ReadError>) {
    let mut source = reader.source(from..reader.committed_end());
    let mut end = from;
    let mut read_bytes = 0;
    while read_bytes < VERIFY_STEP_BYTES {
        let frames = match source.next_part(VERIFY_PART_BYTES) {
            Ok(Some(part)) => part.frames,
            last => return (end, last.map(|_| true)),
        };
        read_bytes += frames.iter().map(|frame| frame.frame_bytes() as u64).sum::<u64>();
        end = frames.last().map_or(end, |last| last.stamp().index.next());
    }
    (end, Ok(false))
}
