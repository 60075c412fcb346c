//! State shared by the log handles and the two storage threads.

use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};

use super::group_commit::GroupCommit;
use super::queues::Queues;
use super::streak::Streak;
use super::sync_job::{ReadyJobs, SyncJob};
use super::work::LogKey;
use crate::environment::TaskHandle;
use crate::identity::LogIdentity;
use crate::writer::{LogWriter, WriteError};

/// One of the two tasks. Each has its own thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TaskId {
    First,
    Second,
}

/// State shared by the handles and both threads.
pub(super) struct Shared {
    /// The lock is held only briefly: never during I/O, while a completion callback runs, or while a thread is being
    /// woken.
    state: Mutex<State>,
    /// The handles of the two threads. Each is set when its thread starts, before any request is submitted.
    tasks: [OnceLock<Arc<dyn TaskHandle>>; 2],
}

/// Work that is passed between the threads.
///
/// Invariant: a thread never stays asleep while there is work that it could do, unless `is_plugged` is set.
pub(super) struct State {
    pub(super) queues: Queues,
    /// Newly added logs that a storage thread has yet to hand to `commit`.
    pub(super) arriving: Vec<(LogKey, Box<LogWriter>)>,
    /// The state of all logs; `None` while a thread has taken it in order to write to the logs. That thread checks for
    /// more work before it puts the state back.
    pub(super) commit: Option<Box<GroupCommit>>,
    /// The next jobs for the disk.
    pub(super) ready: ReadyJobs,
    /// The thread that is syncing.
    pub(super) syncing: Option<TaskId>,
    /// Finished disk jobs whose outcomes have yet to be applied to `commit`. There are at most three, because `commit`
    /// prepares at most two jobs beyond the one that is running.
    pub(super) finished: Vec<SyncJob>,
    /// Whether a [`Plug`](super::Plug) exists, which will wake a thread.
    pub(super) is_plugged: bool,
    /// The requests that could have been plugged.
    pub(super) streak: Streak,
    /// Set when one of the threads has ended, which tells the other to end too.
    pub(super) has_ended: bool,
    /// The logs that could not be closed; `None` until the shutdown has tried to close every log.
    pub(super) closed: Option<Vec<(LogIdentity, WriteError)>>,
}

impl TaskId {
    pub(super) const fn other(self) -> Self {
        match self {
            Self::First => Self::Second,
            Self::Second => Self::First,
        }
    }
}

impl Shared {
    pub(super) fn new(queues: Queues, commit: GroupCommit) -> Self {
        let state = State {
            queues,
            arriving: Vec::new(),
            commit: Some(Box::new(commit)),
            ready: ReadyJobs::default(),
            syncing: None,
            finished: Vec::new(),
            is_plugged: false,
            streak: Streak::default(),
            has_ended: false,
            closed: None,
        };
        Self { state: Mutex::new(state), tasks: [const { OnceLock::new() }; 2] }
    }

    pub(super) fn set_task(&self, id: TaskId, task: Arc<dyn TaskHandle>) {
        self.tasks[id as usize].get_or_init(|| task);
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Unlocks the state after work was added, and wakes a thread unless one is already writing. A writing thread
    /// checks for new work before it stops.
    pub(super) fn announce(&self, state: MutexGuard<'_, State>) {
        let is_awaited = state.commit.is_some();
        let free = state.syncing.map_or(TaskId::First, TaskId::other);
        drop(state);
        if is_awaited {
            self.wake(free);
        }
    }

    pub(super) fn wake(&self, id: TaskId) {
        if let Some(task) = self.tasks[id as usize].get() {
            task.wake();
        }
    }

    /// Waits until both threads have ended.
    pub(super) fn join(&self) {
        self.tasks.iter().filter_map(OnceLock::get).for_each(|task| task.join());
    }
}
