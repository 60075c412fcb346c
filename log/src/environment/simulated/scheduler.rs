//! Runs tasks one step at a time, in an order that follows from the seed.

use std::fmt;
use std::panic::{self, AssertUnwindSafe};
use std::task::{Context, Poll, Waker};

use parking_lot::{Mutex, MutexGuard};

use super::rng::Rng;
use crate::environment::{Step, Task};

/// Identifies a task of one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TaskId(usize);

/// The tasks of one machine.
///
/// Invariant: the lock is never held while a task steps or is dropped, because both may call the environment.
pub(super) struct Scheduler {
    queue: Mutex<Queue>,
}

struct Queue {
    rng: Rng,
    /// All tasks ever spawned, indexed by [`TaskId`].
    slots: Vec<Slot>,
    /// The tasks in [`TaskState::Ready`], in any order.
    ready: Vec<TaskId>,
    /// Woken when a task is ready.
    waiting: Option<Waker>,
}

struct Slot {
    name: String,
    /// `None` while the task steps and after it is done.
    task: Option<Box<dyn Task>>,
    state: TaskState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TaskState {
    Ready,
    /// The task is running a step. `woken` is set if a wake-up arrives meanwhile.
    Running {
        woken: bool,
    },
    Waiting,
    Done,
}

/// A task that was selected to run its next step.
pub(super) struct Turn {
    pub(super) name: String,
    id: TaskId,
    task: Box<dyn Task>,
}

impl Scheduler {
    pub(super) fn new(rng: Rng) -> Self {
        Self { queue: Mutex::new(Queue { rng, slots: Vec::new(), ready: Vec::new(), waiting: None }) }
    }

    pub(super) fn spawn(&self, name: &str, task: Box<dyn Task>) -> TaskId {
        let mut queue = self.lock();
        let id = TaskId(queue.slots.len());
        queue.slots.push(Slot { name: name.to_owned(), task: Some(task), state: TaskState::Ready });
        make_ready(queue, id);
        id
    }

    /// Completes when a task is ready.
    pub(super) fn poll_ready(&self, context: &Context<'_>) -> Poll<()> {
        let mut queue = self.lock();
        if queue.ready.is_empty() {
            queue.waiting = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Selects one of the ready tasks, if there are any.
    pub(super) fn next_turn(&self) -> Option<Turn> {
        let mut queue = self.lock();
        if queue.ready.is_empty() {
            return None;
        }
        let ready = queue.ready.len();
        let picked = queue.rng.index(ready);
        let id = queue.ready.swap_remove(picked);
        let slot = &mut queue.slots[id.0];
        slot.state = TaskState::Running { woken: false };
        let task = slot.task.take().expect("a ready task is in its slot");
        Some(Turn { name: slot.name.clone(), id, task })
    }

    /// Runs one step of the selected task and updates its state. A task that panics counts as done.
    pub(super) fn step(&self, Turn { id, mut task, .. }: Turn) {
        let step = panic::catch_unwind(AssertUnwindSafe(|| task.step())).unwrap_or_else(|panic| {
            self.lock().slots[id.0].state = TaskState::Done;
            panic::resume_unwind(panic);
        });
        let mut queue = self.lock();
        let state = match (queue.slots[id.0].state, step) {
            // The state is already `TaskState::Done` if `end_all` was called while this task was stepping.
            (_, Step::Done) | (TaskState::Done, _) => TaskState::Done,
            (TaskState::Running { woken: false }, Step::Wait) => TaskState::Waiting,
            (_, Step::Again | Step::Wait) => TaskState::Ready,
        };
        queue.slots[id.0].state = state;
        if state == TaskState::Done {
            drop(queue);
            drop(task);
            return;
        }
        queue.slots[id.0].task = Some(task);
        if state == TaskState::Ready {
            make_ready(queue, id);
        }
    }

    pub(super) fn wake(&self, id: TaskId) {
        let mut queue = self.lock();
        match &mut queue.slots[id.0].state {
            TaskState::Running { woken } => *woken = true,
            state @ TaskState::Waiting => {
                *state = TaskState::Ready;
                make_ready(queue, id);
            }
            TaskState::Ready | TaskState::Done => {}
        }
    }

    pub(super) fn is_done(&self, id: TaskId) -> bool {
        self.lock().slots[id.0].state == TaskState::Done
    }

    /// Ends all tasks immediately.
    pub(super) fn end_all(&self) {
        let mut ended = Vec::new();
        let mut queue = self.lock();
        queue.ready.clear();
        for slot in &mut queue.slots {
            slot.state = TaskState::Done;
            ended.extend(slot.task.take());
        }
        drop(queue);
        drop(ended);
    }

    /// Returns the names of unfinished tasks, for messages.
    pub(super) fn unfinished(&self) -> Vec<String> {
        let queue = self.lock();
        queue.slots.iter().filter(|slot| slot.state != TaskState::Done).map(|slot| slot.name.clone()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }
}

/// Marks a task as ready and wakes the waiting future.
fn make_ready(mut queue: MutexGuard<'_, Queue>, id: TaskId) {
    queue.ready.push(id);
    let waiting = queue.waiting.take();
    drop(queue);
    waiting.into_iter().for_each(Waker::wake);
}

impl fmt::Debug for Scheduler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scheduler").field("unfinished", &self.unfinished()).finish_non_exhaustive()
    }
}
