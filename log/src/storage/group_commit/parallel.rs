//! Writes the appends of several logs at the same time, when one thread does not keep up with them.
//!
//! The additional threads run for one set of turns, and each log is written by only one of them. So the order of a
//! log's requests, syncs and completions is the same as with one thread.

use std::time::Duration;

use parking_lot::Mutex;

use super::GroupCommit;
use crate::environment::Environment;
use crate::segment::write_buffer::WriteBuffer;
use crate::storage::metrics::StorageMetrics;
use crate::storage::owned_log::OwnedLog;
use crate::storage::request::Append;
use crate::storage::work::{LogKey, ReadyCompletion, Work};

/// More threads than this would write faster than a disk.
const WRITERS_MAX: usize = 8;

/// An additional thread pays off if it gets at least `1 / SHARES_PER_ROUND` of the largest group commit to write, which
/// is 1 MiB by default.
const SHARES_PER_ROUND: u64 = 64;

/// Returns a write buffer for each thread that may write.
pub(super) fn write_buffers(processors: usize) -> Vec<WriteBuffer> {
    (0..processors.clamp(1, WRITERS_MAX)).map(|_| WriteBuffer::new()).collect()
}

/// A log that has left the group commit while it is written.
struct Turn {
    key: LogKey,
    log: OwnedLog,
    appends: Vec<Append>,
    bytes: u64,
    completions: Vec<ReadyCompletion>,
}

impl GroupCommit {
    /// Returns the least [cost](Work::cost) for which a further thread is started.
    pub(in crate::storage) fn share_cost(&self) -> u64 {
        self.config.round_bytes_max.div_ceil(SHARES_PER_ROUND)
    }

    /// Returns how many threads should write appends of this total [cost](Work::cost) to `logs` logs. Returns at least
    /// 1.
    pub(in crate::storage) fn writers_for(&self, logs: usize, cost: u64) -> usize {
        let shares = usize::try_from(cost / self.share_cost()).unwrap_or(usize::MAX);
        shares.min(logs).clamp(1, self.buffers.len())
    }

    /// Executes the appends in `work` that can run now, and leaves the other work there.
    pub(in crate::storage) fn append_in_parallel(
        &mut self,
        environment: &dyn Environment,
        metrics: &StorageMetrics,
        work: &mut Vec<(LogKey, Work)>,
    ) {
        let writers = self.writers_for(work.len(), work.iter().map(|(_, work)| work.cost()).sum());
        if writers == 1 {
            return;
        }

        let now = environment.monotonic();
        let mut turns = self.take_turns(work);
        let writers = writers.min(turns.len());
        let buffers: Vec<_> = self.buffers.iter_mut().map(Mutex::new).collect();
        let waiting = Mutex::new(turns.iter_mut());
        let next_turn = || waiting.lock().next();
        environment.run_together(writers, &|writer| {
            let mut buffer = buffers[writer].lock();
            while let Some(turn) = next_turn() {
                let begun = environment.monotonic();
                turn.log.append(std::mem::take(&mut turn.appends), &mut buffer, &mut turn.completions);
                metrics.note_write(turn.bytes, environment.monotonic() - begun);
            }
        });

        self.end_turns(turns, now);
    }

    fn take_turns(&mut self, all: &mut Vec<(LogKey, Work)>) -> Vec<Turn> {
        let mut turns = Vec::with_capacity(all.len());
        for (key, work) in std::mem::take(all) {
            let log = &self.logs[&key];
            let can_run = log.can_do(&work, self.held_back_bytes_max()) && !log.needs_housekeeping(&work);
            let bytes = work.frame_bytes();
            match work {
                Work::Appends(appends) if can_run => {
                    let log = self.logs.remove(&key).expect("a log has one piece of work at a time");
                    turns.push(Turn { key, log, appends, bytes, completions: Vec::new() });
                }
                work => all.push((key, work)),
            }
        }
        turns
    }

    fn end_turns(&mut self, turns: Vec<Turn>, now: Duration) {
        for Turn { key, log, bytes, completions, .. } in turns {
            self.logs.insert(key, log);
            self.completions.extend(completions);
            self.end_turn(key, bytes, now);
        }
    }
}
