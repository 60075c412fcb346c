//! Lends logs to the [housekeeper](crate::storage::housekeeper) for work that syncs, so that no other log waits for it.
//!
//! A lent log gets no other work, because its turn has not ended. It keeps its place in the lists of pending
//! checkpoints, late syncs and write-outs. When it reaches the front of a list, that list waits for its return.

use std::collections::BTreeMap;
use std::time::Duration;

use super::GroupCommit;
use crate::storage::housekeeper::{FinishedHousekeeping, Housekeeping};
use crate::storage::sync_job::OVERLAPPING_MAX;
use crate::storage::work::{LogKey, Work};

/// The logs that are lent to the housekeeper.
#[derive(Default)]
pub(super) struct LentLogs {
    logs: BTreeMap<LogKey, Missed>,
    /// Work that is not handed over yet. It is collected first, so that the housekeeper can overlap its syncs.
    leaving: Vec<Housekeeping>,
    /// How many turns all logs have had since `leaving` got its first entry. It limits how long that entry waits.
    turns: usize,
}

/// What a log has missed while it was lent, and must catch up on when it returns.
#[derive(Clone, Copy, Default)]
struct Missed {
    /// Its group commit has started.
    round: bool,
    /// A `syncfs` has failed.
    failure: bool,
}

impl LentLogs {
    pub(super) fn is_empty(&self) -> bool {
        self.logs.is_empty()
    }

    pub(super) fn contains(&self, key: LogKey) -> bool {
        self.logs.contains_key(&key)
    }

    pub(super) fn count_turn(&mut self) {
        self.turns += usize::from(!self.leaving.is_empty());
    }

    pub(super) fn note_missed_round(&mut self, key: LogKey) {
        if let Some(missed) = self.logs.get_mut(&key) {
            missed.round = true;
        }
    }

    pub(super) fn poison_all(&mut self) {
        self.logs.values_mut().for_each(|missed| missed.failure = true);
    }
}

impl GroupCommit {
    pub(super) fn lend_to_housekeeper(&mut self, key: LogKey, work: Work) {
        let log = self.take_log(key);
        self.lent.logs.insert(key, Missed::default());
        self.lent.leaving.push(Housekeeping { key, log, work });
        self.lent.count_turn();
    }

    /// Returns the work for the housekeeper. If more may follow at once (`may_wait`), holds the work back for a limited
    /// number of turns, so that more syncs overlap.
    pub(in crate::storage) fn take_housekeeping(&mut self, may_wait: bool) -> Vec<Housekeeping> {
        if may_wait && self.lent.turns < OVERLAPPING_MAX {
            return Vec::new();
        }
        self.lent.turns = 0;
        std::mem::take(&mut self.lent.leaving)
    }

    /// Takes a log back, and ends its turn.
    pub(in crate::storage) fn finish_housekeeping(&mut self, finished: FinishedHousekeeping, now: Duration) {
        let FinishedHousekeeping { key, log, bytes, completions } = finished;
        let missed = self.lent.logs.remove(&key).expect("the log was lent");
        self.completions.extend(completions);
        let Some(mut log) = log else { return self.note_removed(key) };
        log.is_deferred |= missed.round;
        if missed.failure {
            log.poison(&mut self.completions);
        }
        self.logs.insert(key, log);
        self.end_turn(key, bytes, now);
    }
}
