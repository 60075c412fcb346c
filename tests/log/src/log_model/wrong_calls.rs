//! Tests invalid calls. Each must return its own error, and change neither memory nor disk.

use tidelog_log::environment::Environment;
use tidelog_log::environment::simulated::Rng;
use tidelog_log::{AppendError, ChainError, LogIdentity, WriteError};
use tidelog_proto::frame::{Frame, FrameStamp};
use tidelog_proto::ids::{PartitionId, RaftIndex, RaftTerm};

use crate::log_fixture::IDENTITY;
use crate::log_fixture::entry_maker::resealed;
use crate::log_fixture::tracked_log::TrackedLog;

/// Makes a random invalid call.
///
/// # Panics
/// If it does not return the expected error.
pub(super) fn refuse_one(tracked: &mut TrackedLog, rng: &mut Rng) {
    let operations = tracked.machine.operations();
    match rng.below(4) {
        0 => refuse_truncation(tracked, rng),
        1 => refuse_start(tracked, rng),
        _ => refuse_append(tracked, rng),
    }
    assert_eq!(tracked.machine.operations(), operations, "a refused call accessed the disk");
    assert!(!tracked.log().writer.is_poisoned());
}

fn refuse_truncation(tracked: &mut TrackedLog, rng: &mut Rng) {
    let committed_end = tracked.model.told_committed_end;
    let below = committed_end.get() - tracked.model.created_at.base_index.get();
    if below == 0 {
        return;
    }
    let from = RaftIndex::new(committed_end.get() - 1 - rng.below(below));
    let error = tracked.log().writer.truncate_suffix(from).expect_err("an invalid call");
    let expected = matches!(
        error,
        WriteError::Committed { from: found, committed_end: end } if (found, end) == (from, committed_end)
    );
    assert!(expected, "{error}");
}

fn refuse_start(tracked: &mut TrackedLog, rng: &mut Rng) {
    let committed_end = tracked.model.told_committed_end;
    let committed_offset = tracked.model.offset_at(committed_end);
    let past_offset = committed_offset + 1 + rng.below(5);
    let past_index = committed_end + 1 + rng.below(5);
    let (offset, index) = match rng.below(3) {
        0 => (past_offset, committed_end),
        1 => (committed_offset, past_index),
        _ => (past_offset, past_index),
    };
    let error = tracked.log().writer.advance_start(offset, index).expect_err("an invalid call");
    assert!(matches!(error, WriteError::StartOutOfRange { .. }), "{error}");
}

/// The ways in which an appended entry can be invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wrong {
    IndexAhead,
    IndexBehind,
    Offset,
    Term,
    AppendTime,
    CommitLag,
    Partition,
}

const WRONGS: [Wrong; 7] = [
    Wrong::IndexAhead,
    Wrong::IndexBehind,
    Wrong::Offset,
    Wrong::Term,
    Wrong::AppendTime,
    Wrong::CommitLag,
    Wrong::Partition,
];

fn refuse_append(tracked: &mut TrackedLog, rng: &mut Rng) {
    let count = 1 + rng.index(4);
    let mut frames = tracked.maker.frames(&tracked.model, count, tracked.machine.now_ms());
    let number = rng.index(frames.len());
    // The log checks an entry's term and append time against the previous entry. A new or emptied log has no previous
    // entry, so it accepts any term and time.
    let last_known = tracked.log().writer.last_append_time_ms().and(tracked.model.entries.last());
    let last = match number.checked_sub(1) {
        Some(before) => Some(frames[before].stamp()),
        None => last_known.map(|entry| entry.frame.stamp()),
    };
    let wrong = WRONGS[rng.index(WRONGS.len())];
    let Some(frame) = made_wrong(&frames[number], wrong, last, rng) else { return };
    frames[number] = frame;
    let error = tracked.log().writer.append(&frames).expect_err("an invalid call");
    let (found, is_expected) = match (&error, wrong) {
        (AppendError::ForeignFrame { frame }, Wrong::Partition) => (*frame, true),
        (AppendError::Chain { frame, error }, _) => (*frame, is_about(error, wrong)),
        _ => (number, false),
    };
    assert!(is_expected && found == number, "{wrong:?} in entry {number} is reported as: {error}");
}

fn is_about(error: &ChainError, wrong: Wrong) -> bool {
    match error {
        ChainError::Index { .. } => matches!(wrong, Wrong::IndexAhead | Wrong::IndexBehind),
        ChainError::Offset { .. } => wrong == Wrong::Offset,
        ChainError::Term { .. } => wrong == Wrong::Term,
        ChainError::AppendTime { .. } => wrong == Wrong::AppendTime,
        ChainError::CommitLag { .. } => wrong == Wrong::CommitLag,
    }
}

/// Returns a copy of an entry with the defect `wrong`; `None` if that defect cannot be applied to this entry.
fn made_wrong(frame: &Frame, wrong: Wrong, last: Option<FrameStamp>, rng: &mut Rng) -> Option<Frame> {
    let (mut stamp, mut offset, mut seed) = (frame.stamp(), frame.base_offset(), IDENTITY.seed());
    match wrong {
        Wrong::IndexAhead => stamp.index = stamp.index + 1 + rng.below(3),
        Wrong::IndexBehind => stamp.index = RaftIndex::new(stamp.index.get().checked_sub(1)?),
        Wrong::Offset => offset = offset.next(),
        Wrong::Term => stamp.term = RaftTerm::new(last?.term.get().checked_sub(1)?),
        Wrong::AppendTime => stamp.append_time_ms = last?.append_time_ms.checked_sub(1)?,
        Wrong::CommitLag => stamp.commit_lag = 0,
        Wrong::Partition => {
            let partition = PartitionId::new(IDENTITY.partition.get() + 1);
            seed = LogIdentity { partition, ..IDENTITY }.seed();
        }
    }
    Some(resealed(frame, seed, stamp, offset))
}
