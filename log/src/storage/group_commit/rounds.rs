//! Fills the group commits of both lanes with the syncs of logs, and applies their outcomes.

use std::time::Duration;

use super::{CHECKPOINTS_PER_INTERVAL, GroupCommit, LOGS_PER_ROUND};
use crate::append_journal::SegmentRange;
use crate::storage::sync_job::{Lane, LogSync, ReadyJobs, SmallSync, SyncJob, SyncRound};
use crate::storage::work::LogKey;

/// A log with more new bytes in a group commit syncs its segment. To write them twice would cost more than that.
pub(super) const SMALL_BYTES_MAX: u64 = 32 * 1024;

impl GroupCommit {
    /// Moves the logs of the next group commit into the jobs of their lanes.
    pub(super) fn prepare_rounds(&mut self, ready: &mut ReadyJobs, now: Duration) {
        if ready.sync.is_none() {
            self.join_late_syncs(now);
        }
        let mut keys = std::mem::take(&mut self.round);
        keys.retain(|key| !self.prepare_sync(*key, ready, now));
        self.round = keys;
        self.note_ready(ready);
    }

    /// Adds the next late syncs to the next group commit.
    fn join_late_syncs(&mut self, now: Duration) {
        let mut joined = 0;
        while joined < LOGS_PER_ROUND
            && let Some(key) = self.generations.take_late(now, |key| self.away.contains(key))
        {
            // A poisoned log keeps its records until it is closed.
            let Some(log) = self.logs.get_mut(&key).filter(|log| !log.is_poisoned()) else { continue };
            log.is_late = true;
            if !log.in_round {
                self.join_round(key);
            }
            joined += 1;
        }
    }

    /// Adds a log's sync to the next job of its lane, or defers it. Returns `false` if a checkpoint has taken that place.
    fn prepare_sync(&mut self, key: LogKey, ready: &mut ReadyJobs, now: Duration) -> bool {
        let Some(log) = self.logs.get_mut(&key) else {
            self.away.note_missed_round(key);
            return true;
        };
        let is_tiny = |bytes| bytes <= self.journal_lane_bytes_max && self.generations.has_room(bytes);
        let lane = if log.journal_bytes().is_some_and(is_tiny) { Lane::Journal } else { Lane::Segments };
        if !log.may_join(lane) {
            log.is_deferred = true;
            return true;
        }
        let place = ready.place(lane);
        if matches!(place, Some(SyncJob::Checkpoint { .. })) {
            return false;
        }
        let bytes = std::mem::take(&mut log.round_bytes);
        self.round_bytes -= bytes;
        let Some((pending, range)) = log.begin_sync() else { return true };
        let is_new = place.is_none();
        let SyncJob::Round(round) = place.get_or_insert_with(|| SyncJob::Round(SyncRound::new(lane))) else {
            unreachable!("write-outs have a place of their own");
        };
        round.bytes += bytes;
        round.generation = self.generations.current();
        let added_bytes = range.as_ref().map_or(0, SegmentRange::record_bytes);
        let range = if round.waiting.contains_key(&key) {
            None
        } else if let Some(earlier) = round.small.remove(&key) {
            range.map(|range| SegmentRange { start: earlier.range.start, ..range })
        } else {
            log.join(lane);
            range
        };
        let range = range.filter(|range| range.frames_bytes() <= SMALL_BYTES_MAX);
        match range {
            Some(range) if self.generations.reserve(key, &range, added_bytes, now) => {
                round.small.insert(key, SmallSync { pending, range });
            }
            _ => {
                round.waiting.insert(key, pending);
            }
        }
        round.unsynced_logs = self.generations.unsynced_logs();
        if is_new {
            self.count_round(now);
        }
        true
    }

    fn count_round(&mut self, now: Duration) {
        self.jobs += 1;
        if self.rounds_since_checkpoint == 0 {
            self.checkpoints_at = now + self.checkpoint_interval() / CHECKPOINTS_PER_INTERVAL;
        }
        self.rounds_since_checkpoint = self.rounds_since_checkpoint.saturating_add(1);
    }

    pub(super) fn finish_round(&mut self, round: SyncRound, now: Duration) {
        if round.has_journal_failed {
            self.generations.note_failure(round.generation);
        }
        for (key, pending) in round.journaled {
            let log = self.logs.get_mut(&key).expect("a log is not closed during its sync");
            log.leave(round.lane);
            log.finish_journaled(&pending, &mut self.due);
            self.settle(key);
        }
        for LogSync { key, pending, outcome } in round.done {
            let log = self.logs.get_mut(&key).expect("a log is not closed during its sync");
            // The checkpoint that followed the appends did not cover what only the journal had.
            if log.has_journaled_entries() && !std::mem::replace(&mut log.changed, true) {
                self.changed.push_back((key, now));
            }
            log.leave(round.lane);
            log.finish_sync(&pending, outcome, &mut self.due);
            self.settle(key);
        }
        if round.has_filesystem_failed {
            self.poison_all();
        }
    }

    /// Poisons every log: a `syncfs` failure may affect any file or directory, and is reported only once.
    fn poison_all(&mut self) {
        self.away.poison_all();
        let keys: Vec<LogKey> = self.logs.keys().copied().collect();
        for key in keys {
            if let Some(log) = self.logs.get_mut(&key) {
                log.poison(&mut self.due);
            }
            self.settle(key);
        }
    }
}
