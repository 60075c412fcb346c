//! Lets only a few jobs of housekeeping compute at a time.
//!
//! Such a job alternates between computing and waiting for syncs. Many must overlap on a slow disk, but dozens of
//! computing threads would leave little time to those that serve clients. So a job needs a turn to compute, and gives it
//! up for each sync. A lower priority alone would not do: it must be mild, or a busy machine starves the jobs.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, FairMutex, Mutex};

/// If no turn ends for this long, the present ones no longer count. Their jobs may wait for a read, or for a lock that a
/// job without a turn holds.
const PATIENCE: Duration = Duration::from_millis(20);

thread_local! {
    /// The turn of this thread's job.
    static TURN: RefCell<Option<Turn>> = const { RefCell::new(None) };
}

#[derive(Debug)]
pub(super) struct Pacer {
    turns_max: usize,
    patience: Duration,
    /// Held by the next job while it waits for a turn, so that the others wait behind it in their order.
    line: FairMutex<()>,
    turns: Mutex<Turns>,
    turn_ended: Condvar,
}

/// The turns that count.
#[derive(Debug, Default)]
struct Turns {
    count: usize,
    /// Grows whenever the present turns are written off.
    generation: u64,
}

struct Turn {
    pacer: Arc<Pacer>,
    generation: u64,
}

/// Ends the job of its thread when it is dropped.
pub(super) struct PacedJob(());

impl Pacer {
    pub(super) fn new(turns_max: usize) -> Self {
        Self {
            turns_max,
            patience: PATIENCE,
            line: FairMutex::new(()),
            turns: Mutex::default(),
            turn_ended: Condvar::new(),
        }
    }

    /// Waits for the first turn of a job on this thread.
    pub(super) fn start(self: &Arc<Self>) -> PacedJob {
        self.take_turn();
        PacedJob(())
    }

    fn take_turn(self: &Arc<Self>) {
        let line = self.line.lock();
        let mut turns = self.turns.lock();
        self.turn_ended.wait_while_for(&mut turns, |turns| turns.count == self.turns_max, self.patience);
        if turns.count == self.turns_max {
            *turns = Turns { count: 0, generation: turns.generation + 1 };
        }
        turns.count += 1;
        let turn = Turn { pacer: Arc::clone(self), generation: turns.generation };
        drop(turns);
        drop(line);
        TURN.set(Some(turn));
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut turns = self.pacer.turns.lock();
        if turns.generation == self.generation {
            turns.count -= 1;
            self.pacer.turn_ended.notify_one();
        }
    }
}

impl Drop for PacedJob {
    fn drop(&mut self) {
        TURN.set(None);
    }
}

/// Runs a sync. If this thread has a paced job, another gets its turn meanwhile.
pub(super) fn syncing<T>(sync: impl FnOnce() -> T) -> T {
    let Some(turn) = TURN.take() else { return sync() };
    let pacer = Arc::clone(&turn.pacer);
    drop(turn);
    let outcome = sync();
    pacer.take_turn();
    outcome
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Barrier, mpsc};
    use std::thread;

    use super::*;

    #[test]
    fn jobs_sync_together_and_compute_in_turns() {
        let pacer = Arc::new(Pacer { patience: Duration::from_secs(600), ..Pacer::new(1) });
        let computing = AtomicUsize::new(0);
        let all_sync = Barrier::new(8);
        let job = || {
            let _job = pacer.start();
            let mut most = 0;
            for _ in 0..3 {
                syncing(|| all_sync.wait());
                most = most.max(computing.fetch_add(1, Ordering::Relaxed) + 1);
                thread::yield_now();
                computing.fetch_sub(1, Ordering::Relaxed);
            }
            most
        };
        let most = thread::scope(|scope| [(); 8].map(|()| scope.spawn(job)).map(|job| job.join().unwrap()));
        assert_eq!(most, [1; 8]);
    }

    #[test]
    fn job_that_blocks_loses_its_turn_and_frees_no_other() {
        let pacer = &Arc::new(Pacer::new(1));
        let blocked = pacer.start();
        let (start, started) = mpsc::sync_channel(1);
        let (end, ended) = mpsc::sync_channel::<()>(1);
        thread::scope(|scope| {
            scope.spawn(move || {
                let _next = pacer.start();
                start.send(()).unwrap();
                ended.recv().unwrap_err();
            });
            started.recv().unwrap();
            drop(blocked);
            let count = pacer.turns.lock().count;
            drop(end);
            assert_eq!(count, 1);
        });
        assert_eq!(pacer.turns.lock().count, 0);
    }
}
