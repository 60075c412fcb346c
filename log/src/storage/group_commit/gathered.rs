//! Work that syncs on the writing thread, and that all logs have at the same time: closing them, and their first append
//! after a restart. It is gathered, so that the syncs of different logs overlap.

use super::GroupCommit;
use crate::environment::{Environment, map_together};
use crate::storage::owned_log::OwnedLog;
use crate::storage::sync_job::OVERLAPPING_MAX;
use crate::storage::work::{LogKey, ReadyCompletion, Work};

/// Work that waits for more of its kind. Its logs get no other work meanwhile, because their turns have not ended.
#[derive(Default)]
pub(super) struct Gathered {
    work: Vec<(LogKey, Work)>,
    /// The turns of any logs since the first of the work was gathered.
    turns: usize,
}

impl GroupCommit {
    /// Keeps `work` for [`GroupCommit::run_gathered`] if it is of that kind, and otherwise returns it.
    pub(in crate::storage) fn gather(&mut self, key: LogKey, work: Work) -> Option<Work> {
        let is_gathered = match &work {
            Work::Close(_) => true,
            Work::Appends(_) => self.logs[&key].is_unclaimed(),
            Work::Exclusive(_) | Work::Abandon(_) => false,
        };
        if !is_gathered {
            self.count_turn();
            return Some(work);
        }
        self.gathered.work.push((key, work));
        self.count_turn();
        None
    }

    pub(super) fn count_turn(&mut self) {
        self.gathered.turns += usize::from(self.has_gathered());
    }

    pub(in crate::storage) fn has_gathered(&self) -> bool {
        !self.gathered.work.is_empty()
    }

    /// Runs the syncs of the gathered work, unless more may follow at once (`may_wait`) and there is room for it.
    /// Returns the work that is left to execute.
    pub(in crate::storage) fn run_gathered(
        &mut self,
        environment: &dyn Environment,
        may_wait: bool,
    ) -> Vec<(LogKey, Work)> {
        if !self.has_gathered() || may_wait && self.gathered.turns < OVERLAPPING_MAX {
            return Vec::new();
        }
        let (mut closing, mut marked, mut left) = (Vec::new(), Vec::new(), Vec::new());
        for (key, work) in std::mem::take(&mut self.gathered).work {
            // Executing the work parks it if its log is busy.
            if !self.logs[&key].can_do(&work, self.held_back_bytes_max()) {
                left.push((key, work));
                continue;
            }
            let log = self.logs.remove(&key).expect("a log has one piece of work at a time");
            if let Work::Close(completion) = work {
                self.note_removed(key);
                closing.push((log, completion));
            } else {
                marked.push((key, log));
                left.push((key, work));
            }
        }
        let close = |(log, completion): (OwnedLog, _)| ReadyCompletion::Close(completion, log.close());
        self.due.extend(map_together(environment, closing, close));
        self.logs.extend(map_together(environment, marked, |(key, mut log)| {
            log.claim();
            (key, log)
        }));
        left
    }

    /// Closes some of the remaining logs. Returns `false` if none is left. No disk job may be in flight.
    pub(in crate::storage) fn close_next(&mut self, environment: &dyn Environment) -> bool {
        let logs = std::iter::from_fn(|| self.logs.pop_first()).take(OVERLAPPING_MAX).collect();
        let closed = map_together(environment, logs, |(_, log)| (log.identity(), log.close()));
        let has_closed = !closed.is_empty();
        self.failures.extend(closed.into_iter().filter_map(|(identity, outcome)| Some((identity, outcome.err()?))));
        has_closed
    }
}
