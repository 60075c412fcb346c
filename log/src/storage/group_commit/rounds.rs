//! Fills a group commit with the syncs of logs, and applies their outcomes.

use std::time::Duration;

use super::{CHECKPOINTS_PER_INTERVAL, GroupCommit, LOGS_PER_ROUND};
use crate::append_journal::SegmentRange;
use crate::storage::sync_job::{LogSync, SmallSync, SyncJob, SyncRound};
use crate::storage::work::LogKey;

/// A log with more new bytes in a group commit syncs its segment. To write them twice would cost more than that.
const SMALL_BYTES_MAX: u64 = 32 * 1024;

impl GroupCommit {
    pub(super) fn begin_round(&mut self, now: Duration) -> Option<SyncJob> {
        self.join_late_syncs(now);
        let mut round = SyncRound::new(self.generations.current());
        self.add_to(&mut round, now);
        if round.is_finished() {
            return None;
        }
        self.jobs += 1;
        if self.rounds_since_checkpoint == 0 {
            self.checkpoints_at = now + self.checkpoint_interval() / CHECKPOINTS_PER_INTERVAL;
        }
        self.rounds_since_checkpoint = self.rounds_since_checkpoint.saturating_add(1);
        Some(SyncJob::Round(round))
    }

    /// Adds the next late syncs to the next group commit.
    fn join_late_syncs(&mut self, now: Duration) {
        let mut joined = 0;
        while joined < LOGS_PER_ROUND
            && let Some(key) = self.generations.take_late(now)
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

    /// Moves the logs of the next group commit into a job.
    pub(super) fn add_to(&mut self, round: &mut SyncRound, now: Duration) {
        round.bytes += self.round_bytes;
        self.ready_bytes += std::mem::take(&mut self.round_bytes);
        for key in self.round.drain(..) {
            let Some(log) = self.logs.get_mut(&key) else { continue };
            let Some((pending, range)) = log.begin_sync() else { continue };
            let added_bytes = range.as_ref().map_or(0, SegmentRange::record_bytes);
            let range = if round.waiting.contains_key(&key) {
                None
            } else if let Some(earlier) = round.small.remove(&key) {
                range.map(|range| SegmentRange { start: earlier.range.start, ..range })
            } else {
                log.joined_job();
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
        }
        round.unsynced_logs = self.generations.unsynced_logs();
    }

    pub(super) fn finish_round(&mut self, round: SyncRound, now: Duration) {
        if round.has_journal_failed {
            self.generations.note_failure(round.generation);
        }
        for (key, pending) in round.journaled {
            let log = self.logs.get_mut(&key).expect("a log is not closed during its sync");
            log.finish_journaled(&pending, &mut self.due);
            self.settle(key);
        }
        for LogSync { key, pending, outcome } in round.done {
            let log = self.logs.get_mut(&key).expect("a log is not closed during its sync");
            // The checkpoint that followed the appends did not cover what only the journal had.
            if log.has_journaled_entries() && !std::mem::replace(&mut log.changed, true) {
                self.changed.push_back((key, now));
            }
            log.finish_sync(&pending, outcome, &mut self.due);
            self.settle(key);
        }
        if round.has_filesystem_failed {
            self.poison_all();
        }
    }

    /// Poisons every log: a `syncfs` failure may affect any file or directory, and is reported only once.
    fn poison_all(&mut self) {
        let keys: Vec<LogKey> = self.logs.keys().copied().collect();
        for key in keys {
            if let Some(log) = self.logs.get_mut(&key) {
                log.poison(&mut self.due);
            }
            self.settle(key);
        }
    }
}
