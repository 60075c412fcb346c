//! Changes of a log.
//!
//! Before each change, the model is widened to allow every possible outcome, in case the change fails midway. When the
//! call returns, the model is narrowed to the actual outcome.

use tidelog_log::environment::Environment;
use tidelog_log::{AppendError, LogWriter, SegmentName, WriteError, retention};
use tidelog_proto::frame::Frame;
use tidelog_proto::ids::{Offset, RaftIndex};

use super::{Ending, Failure, TrackedLog};
use crate::log_fixture::model::Entry;

impl TrackedLog {
    /// Appends `count` random entries in one call.
    pub(crate) fn append(&mut self, count: usize) -> Result<(), Failure> {
        let frames = self.maker.frames(&self.model, count, self.machine.now_ms());
        self.append_frames(&frames)
    }

    /// Appends entries in one call.
    pub(crate) fn append_frames(&mut self, frames: &[Frame]) -> Result<(), Failure> {
        let before = self.model.entries.len();
        let segments = self.model.segments.take();
        let now_ms = self.machine.now_ms();
        self.model.entries.extend(frames.iter().map(|frame| Entry::new(frame.clone(), now_ms)));
        let outcome = self.log().writer.append(frames);
        let done = match &outcome {
            Ok(appended) => {
                assert_eq!(appended.end_index, self.model.end_index());
                assert_eq!(appended.end_offset, self.model.end_offset());
                frames.len()
            }
            // Only the first `appended` entries were written. The log may also have rolled segments before the disk
            // filled.
            Err(AppendError::DiskFull { appended, .. } | AppendError::Shortage { appended, .. }) => *appended,
            Err(AppendError::Chain { .. } | AppendError::ForeignFrame { .. } | AppendError::Frame { .. }) => {
                panic!("refused: {outcome:?}")
            }
            Err(AppendError::Write(_)) => return outcome.map(drop).map_err(Failure::from),
        };
        let added = self.model.entries.split_off(before);
        self.model.segments = segments;
        self.model.append(added.into_iter().take(done));
        if outcome.is_err() {
            self.adopt_unchanged();
        }
        self.hold_to_durable_end();
        outcome.map(drop).map_err(Failure::from)
    }

    /// Syncs all entries.
    pub(crate) fn sync(&mut self) -> Result<(), Failure> {
        self.log().writer.sync()?;
        self.model.durable_end = self.model.end_index();
        self.hold_to_durable_end();
        Ok(())
    }

    /// Appends `count` entries while a sync is in flight. That sync makes only the earlier entries durable.
    pub(crate) fn sync_during_appends(&mut self, count: usize) -> Result<(), Failure> {
        let pending = self.log().writer.begin_sync();
        let covered_to = self.model.end_index();
        self.append(count)?;
        let outcome = pending.run();
        self.log().writer.finish_sync(&pending, outcome)?;
        self.model.durable_end = self.model.durable_end.max(covered_to);
        self.hold_to_durable_end();
        Ok(())
    }

    /// Seals the active segment.
    pub(crate) fn roll(&mut self) -> Result<(), Failure> {
        self.change(LogWriter::roll)?;
        self.model.roll();
        self.hold_to_durable_end();
        Ok(())
    }

    /// Writes a checkpoint.
    pub(crate) fn checkpoint(&mut self) -> Result<(), Failure> {
        Ok(self.log().writer.write_checkpoint()?)
    }

    /// Marks the entries before `end` as committed in the model. If `told` is set, also informs the log.
    pub(crate) fn commit(&mut self, end: RaftIndex, told: bool) -> Result<(), Failure> {
        self.model.committed_end = self.model.committed_end.max(end);
        if told {
            let committed_end = self.model.committed_end;
            self.log().reader.advance_committed(committed_end)?;
            self.model.told_committed_end = committed_end;
            assert_eq!(self.log().reader.committed_end(), committed_end);
        }
        Ok(())
    }

    /// Removes the entry at index `from` and all later entries.
    pub(crate) fn truncate(&mut self, from: RaftIndex) -> Result<(), Failure> {
        self.model.written_end = self.model.written_end.min(from);
        self.model.durable_end = self.model.durable_end.min(from);
        self.change(|writer| writer.truncate_suffix(from))?;
        self.model.cut(from);
        // The truncation has succeeded, so all remaining entries must survive a process crash.
        self.model.written_end = self.model.end_index();
        self.hold_to_durable_end();
        Ok(())
    }

    /// Advances the start of the log.
    pub(crate) fn advance_start(&mut self, log_start_offset: Offset, raft_start: RaftIndex) -> Result<(), Failure> {
        let model = &mut self.model;
        model.coming_start = Some((model.log_start_offset.max(log_start_offset), model.raft_start.max(raft_start)));
        self.change(|writer| writer.advance_start(log_start_offset, raft_start))?;
        self.model.coming_start = None;
        self.model.move_start(log_start_offset, raft_start);
        self.hold_to_durable_end();
        Ok(())
    }

    /// Resets the log, as installing a snapshot does.
    pub(crate) fn reset_to(&mut self, start: SegmentName) -> Result<(), Failure> {
        self.model.coming_reset = Some(start);
        self.change(|writer| writer.reset_to(start))?;
        self.model.reset_to(start);
        self.check_ends();
        Ok(())
    }

    /// Deletes the segments that are past the retention limits.
    pub(crate) fn retain(&mut self) -> Result<(), Failure> {
        let now_ms = self.machine.now_ms();
        let reader = &self.log().reader;
        let (segments, committed_end) = (reader.segments(), reader.committed_end());
        match retention::new_start(&segments, &self.model.config, now_ms, committed_end) {
            Some(start) => self.advance_start(start.log_start_offset, start.raft_start),
            None => Ok(()),
        }
    }

    /// Closes the log and opens it again.
    pub(crate) fn reopen(&mut self) -> Result<(), Failure> {
        let log = self.log.take().expect("the log is open");
        log.writer.close()?;
        self.model.durable_end = self.model.end_index();
        self.open(Ending::Closed)
    }

    /// Crashes the process or the machine, and opens the log again.
    pub(crate) fn restart(&mut self, ending: Ending) -> Result<(), Failure> {
        self.end_run(ending);
        self.open(ending)
    }

    /// Applies `change` to the log. If it fails on a full disk or a read error, checks that the log is unchanged.
    fn change(&mut self, change: impl FnOnce(&mut LogWriter) -> Result<(), WriteError>) -> Result<(), Failure> {
        let segments = self.model.segments.take();
        let outcome = change(&mut self.log().writer);
        if outcome.is_ok() {
            self.model.segments = segments;
        } else if !self.log().writer.is_poisoned() {
            self.adopt_unchanged();
        }
        Ok(outcome?)
    }

    fn adopt_unchanged(&mut self) {
        let durable_end = self.log().writer.durable_end();
        let model = &mut self.model;
        model.written_end = model.end_index();
        model.durable_end = durable_end;
        model.coming_start = None;
        model.coming_reset = None;
        // The log may have rolled a segment before the disk was full.
        model.segments = None;
        self.adopt_segments();
        self.check_ends();
    }

    /// Copies the log's `durable_end` to the model, after checking that it has not moved back.
    fn hold_to_durable_end(&mut self) {
        let durable_end = self.log().writer.durable_end();
        let model = &mut self.model;
        assert!(
            durable_end >= model.durable_end,
            "the durable end is {durable_end}, but it was {} before",
            model.durable_end
        );
        assert!(
            durable_end <= model.end_index(),
            "the durable end {durable_end} is after the end {}",
            model.end_index()
        );
        model.durable_end = durable_end;
    }
}
