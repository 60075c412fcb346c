//! Decides, when the runtime first runs the task of a worker's handler, whether the handler may still begin.
//!
//! If handlers block, that can be minutes after the task was spawned. The record may belong to another member by then,
//! or the worker may have stopped. On a runtime with one thread, the worker's loop cannot run beside the handlers, so a
//! late task first lets it run. Such tasks begin in the order in which they were spawned, because a group can commit
//! nothing beyond its oldest record.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// A task is late if the worker's loop has not run for this long.
const LOOP_SILENCE_MAX: Duration = Duration::from_millis(500);

/// How often a late task checks again. The sleep also lets the runtime deliver signals and do I/O.
const RECHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Shared by the loop of a worker and the tasks of its handlers.
#[derive(Debug)]
pub(crate) struct Gate {
    state: Mutex<State>,
    /// Asks the loop to run.
    wake_loop: Notify,
    /// With more threads, no task waits for the loop or for another task, because that would leave threads idle.
    has_one_thread: bool,
}

#[derive(Debug)]
struct State {
    loop_ran_at: Instant,
    has_loop_ended: bool,
    next_number: u64,
    /// The numbers of the tasks that wait.
    waiting: BTreeSet<u64>,
}

/// The place of one task in the order.
pub(crate) struct Turn {
    gate: Arc<Gate>,
    number: u64,
}

/// Whether the member still has the record of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ownership {
    Held,
    /// The session's deadline has passed, and the member has yet to extend or lose it.
    Unknown,
    Lost,
}

impl Gate {
    pub(crate) fn new() -> Arc<Self> {
        let state =
            State { loop_ran_at: Instant::now(), has_loop_ended: false, next_number: 0, waiting: BTreeSet::new() };
        let has_one_thread = Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread;
        Arc::new(Self { state: Mutex::new(state), wake_loop: Notify::new(), has_one_thread })
    }

    /// Returns the turn for a task that the loop spawns now.
    pub(crate) fn next_turn(self: &Arc<Self>) -> Turn {
        let mut state = self.state.lock();
        state.loop_ran_at = Instant::now();
        state.next_number += 1;
        Turn { gate: Arc::clone(self), number: state.next_number }
    }

    /// Answers the late tasks. The loop polls this after it has checked for a shutdown.
    pub(crate) async fn serve(&self) -> Infallible {
        loop {
            self.wake_loop.notified().await;
            self.state.lock().loop_ran_at = Instant::now();
        }
    }

    /// Notes that the loop has ended. No late task begins from now on.
    pub(crate) fn close(&self) {
        self.state.lock().has_loop_ended = true;
    }
}

impl Turn {
    /// Waits until the handler may begin. Returns false if it must not, because its record or its worker is gone.
    pub(crate) async fn may_begin(self, ownership: impl Fn() -> Ownership) -> bool {
        loop {
            if let Some(may_begin) = self.decide(ownership()) {
                return may_begin;
            }
            self.gate.wake_loop.notify_one();
            sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Returns `None` if the task must wait.
    fn decide(&self, ownership: Ownership) -> Option<bool> {
        let mut state = self.gate.state.lock();
        let is_late = state.loop_ran_at.elapsed() >= LOOP_SILENCE_MAX;
        let is_first = state.waiting.first().is_none_or(|first| *first >= self.number);
        let has_waited = state.waiting.remove(&self.number);
        if ownership == Ownership::Lost || (state.has_loop_ended && (is_late || has_waited)) {
            return Some(false);
        }
        let waits_for_turn = self.gate.has_one_thread && (is_late || !is_first);
        if ownership == Ownership::Held && !waits_for_turn {
            return Some(true);
        }
        state.waiting.insert(self.number);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: new tasks passed the late ones, so the oldest record never ran, and the group committed nothing.
    #[tokio::test(start_paused = true)]
    async fn late_tasks_begin_in_order_and_not_after_the_loop_has_ended() {
        let gate = Gate::new();
        let late = gate.next_turn();
        tokio::time::advance(LOOP_SILENCE_MAX).await;
        assert_eq!(late.decide(Ownership::Held), None);
        let [second, third, fourth] = [gate.next_turn(), gate.next_turn(), gate.next_turn()];
        assert_eq!([&second, &third, &fourth].map(|turn| turn.decide(Ownership::Held)), [None; 3]);

        assert_eq!(late.decide(Ownership::Unknown), None);
        assert_eq!(late.decide(Ownership::Held), Some(true));
        assert_eq!(second.decide(Ownership::Lost), Some(false));
        assert_eq!(third.decide(Ownership::Held), Some(true));
        gate.close();
        assert_eq!(fourth.decide(Ownership::Held), Some(false));
    }

    /// Regression: after one long block, all tasks began one by one, at a tenth of the worker's rate.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_task_waits_for_another_on_several_threads() {
        let gate = Gate::new();
        let [first, second] = [gate.next_turn(), gate.next_turn()];
        assert_eq!(first.decide(Ownership::Unknown), None);
        assert_eq!(second.decide(Ownership::Held), Some(true));
    }
}
