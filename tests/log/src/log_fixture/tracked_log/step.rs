//! Single steps of a run. Their random parameters are chosen when a step runs.

use std::time::Duration;

use tidelog_log::SegmentName;
use tidelog_log::environment::simulated::Rng;
use tidelog_proto::ids::{Offset, RaftIndex};

use super::{Ending, Failure, TrackedLog};

/// An operation on a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Appends this number of entries in one call.
    Append(usize),
    Sync,
    /// Appends this number of entries during a sync.
    SyncDuringAppends(usize),
    Roll,
    Checkpoint,
    /// Commits all durable entries, and passes the commit index to the log.
    Commit,
    /// Commits some durable entries, and may pass the commit index to the log.
    CommitSome,
    /// Truncates a random number of uncommitted entries.
    Truncate,
    /// Advances the start of the log to a random committed position.
    AdvanceStart,
    /// Advances the Raft start index past all committed entries, so that they can be compacted. The log start offset
    /// does not change.
    AdvanceRaftStart,
    /// Empties the log and restarts it at a slightly later position, as installing a snapshot does.
    Reset,
    /// Deletes the segments that are past the retention limits.
    Retain,
    /// Runs a compaction, and appends this number of entries in the meantime.
    Compact(usize),
    /// Advances the clock by up to this number of milliseconds.
    Pass(u64),
    /// Runs a few random reads of each kind.
    Read,
    /// Reads all data by offset, by Raft index and by timestamp.
    ReadAll,
    /// Closes the log and opens it again.
    Reopen,
    /// Crashes the process, and opens the log again.
    Kill,
    /// Cuts the power, and opens the log again.
    PowerCut,
}

impl Step {
    /// Chooses a random step.
    pub(crate) fn random(rng: &mut Rng) -> Self {
        match rng.below(100) {
            0..=31 => Self::Append(1 + rng.index(5)),
            32..=41 => Self::Sync,
            42..=44 => Self::SyncDuringAppends(1 + rng.index(5)),
            45..=47 => Self::Roll,
            48..=50 => Self::Checkpoint,
            51..=58 => Self::Commit,
            59..=62 => Self::CommitSome,
            63..=67 => Self::Truncate,
            68..=70 => Self::AdvanceStart,
            71..=73 => Self::AdvanceRaftStart,
            74 => Self::Reset,
            75..=76 => Self::Retain,
            77..=80 => Self::Compact(rng.index(3)),
            81..=82 => Self::Pass(1_000_000),
            83..=91 => Self::Read,
            92..=93 => Self::ReadAll,
            94..=95 => Self::Reopen,
            96..=97 => Self::Kill,
            _ => Self::PowerCut,
        }
    }
}

impl TrackedLog {
    /// Runs the steps, and stops at the first failure.
    pub(crate) fn take_all(&mut self, steps: &[Step]) -> Result<(), Failure> {
        steps.iter().try_for_each(|step| self.take(*step))
    }

    /// Runs a step.
    ///
    /// # Panics
    /// If the log behaves differently from its model.
    pub(crate) fn take(&mut self, step: Step) -> Result<(), Failure> {
        self.steps.push(step);
        match step {
            Step::Append(count) => self.append(count),
            Step::Sync => self.sync(),
            Step::SyncDuringAppends(count) => self.sync_during_appends(count),
            Step::Roll => self.roll(),
            Step::Checkpoint => self.checkpoint(),
            Step::Commit => self.commit(self.model.durable_end, true),
            Step::CommitSome => {
                let end = self.index_between(self.model.committed_end, self.model.durable_end);
                let told = self.rng.percent(50);
                self.commit(end, told)
            }
            Step::Truncate => {
                let from = self.index_between(self.model.committed_end, self.model.end_index());
                self.truncate(from)
            }
            Step::AdvanceStart => {
                let raft_start = self.index_between(self.model.created_at.base_index, self.model.told_committed_end);
                let offset_max = self.model.offset_at(self.model.told_committed_end);
                let log_start_offset = self.offset_between(self.model.created_at.base_offset, offset_max);
                self.advance_start(log_start_offset, raft_start)
            }
            Step::AdvanceRaftStart => self.advance_start(Offset::new(0), self.model.told_committed_end),
            Step::Reset => {
                let base_offset = self.offset_between(self.model.log_start_offset, self.model.end_offset() + 20);
                let base_index = self.model.end_index() + self.rng.below(20);
                self.reset_to(SegmentName { base_offset, base_index })
            }
            Step::Retain => self.retain(),
            Step::Compact(appended) => self.compact(appended),
            Step::Pass(ms_max) => {
                let ms = self.rng.below(ms_max);
                self.machine.advance(Duration::from_millis(ms));
                Ok(())
            }
            Step::Read => self.read_some(),
            Step::ReadAll => self.check_everything(),
            Step::Reopen => self.reopen(),
            Step::Kill => self.restart(Ending::Killed),
            Step::PowerCut => self.restart(Ending::PowerCut),
        }
    }

    fn read_some(&mut self) -> Result<(), Failure> {
        let max_bytes = [0, 100, 1_000, 10_000, u64::MAX][self.rng.index(5)];
        // Choose offsets from just before the log start to just after the log end, so that some reads are out of range.
        let (first, last) = (self.model.log_start_offset, self.model.end_offset());
        let from = self.offset_between(Offset::new(first.get().saturating_sub(1)), last.next());
        let within = self.offset_between(Offset::new(first.get().saturating_sub(1)), last.next());
        let limit = if self.rng.percent(50) { within } else { Offset::MAX };
        self.check_read(from, limit, max_bytes)?;
        let (first, last) = (self.model.raft_start, self.model.end_index());
        let from = self.index_between(RaftIndex::new(first.get().saturating_sub(1)), last);
        let to = self.index_between(first, last.next());
        self.check_entries(from, to, max_bytes)?;
        let timestamps = self.some_timestamps();
        let timestamp = timestamps[self.rng.index(timestamps.len())];
        self.check_timestamp(timestamp, within)
    }

    /// Chooses an index from `first` to `last`, inclusive.
    pub(crate) fn index_between(&mut self, first: RaftIndex, last: RaftIndex) -> RaftIndex {
        first + self.rng.below(last.distance_from(first).unwrap_or(0) + 1)
    }

    /// Chooses an offset from `first` to `last`, inclusive.
    pub(crate) fn offset_between(&mut self, first: Offset, last: Offset) -> Offset {
        first + self.rng.below(last.distance_from(first).unwrap_or(0) + 1)
    }
}
