//! State shared by the log handles and the storage threads.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::group_commit::GroupCommit;
use super::housekeeper::{Backlog, FinishedHousekeeping, Housekeeping, RunningJobs};
use super::queues::Queues;
use super::streak::Streak;
use super::sync_job::{Lane, ReadyJobs, SyncJob};
use super::work::LogKey;
use crate::environment::{Environment, TaskHandle};
use crate::identity::LogIdentity;
use crate::writer::{LogWriter, WriteError};

/// The number of interchangeable tasks: one for each [`Role`] but `Idle`.
pub(super) const TASKS: usize = 3;

/// The ID of the housekeeper's task.
pub(super) const HOUSEKEEPER: TaskId = TaskId(TASKS);

/// One of the tasks. Each has its own thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TaskId(pub(super) usize);

/// What an interchangeable task is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Idle,
    Writing,
    Syncing(Lane),
}

/// State shared by the handles and all threads.
pub(super) struct Shared {
    environment: Arc<dyn Environment>,
    /// The lock is held only briefly: never during I/O, while a completion callback runs, or while a thread is being
    /// woken.
    state: Mutex<State>,
    /// The handles of the threads. Each is set when its thread starts, before any request is submitted.
    tasks: [OnceLock<Arc<dyn TaskHandle>>; TASKS + 1],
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
    pub(super) roles: [Role; TASKS],
    /// Finished disk jobs whose outcomes have yet to be applied to `commit`.
    pub(super) finished: Vec<SyncJob>,
    /// The logs that wait for the housekeeper.
    pub(super) housekeeping: Backlog<Housekeeping>,
    pub(super) housekeeping_jobs: RunningJobs,
    /// The logs that the housekeeper has given back, and that have yet to be handed to `commit`.
    pub(super) returning: Vec<FinishedHousekeeping>,
    /// Whether a [`Plug`](super::Plug) exists, which will wake a thread.
    pub(super) is_plugged: bool,
    /// The requests that could have been plugged.
    pub(super) streak: Streak,
    /// Set when one of the threads has ended, which tells the others to end too.
    pub(super) has_ended: bool,
    /// The logs that could not be closed; `None` until the shutdown has tried to close every log.
    pub(super) closed: Option<Vec<(LogIdentity, WriteError)>>,
}

impl State {
    /// Returns whether there is anything to process: new or returning logs, finished sync jobs or requests.
    pub(super) fn has_input(&self) -> bool {
        !self.arriving.is_empty() || !self.returning.is_empty() || !self.finished.is_empty() || self.queues.has_ready()
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.roles.iter().any(|role| matches!(role, Role::Syncing(_)))
    }

    /// Returns a lane that has a job ready, and none in flight.
    pub(super) fn free_lane(&self) -> Option<Lane> {
        let is_free = |lane: &Lane| self.ready.has_job(*lane) && !self.roles.contains(&Role::Syncing(*lane));
        [Lane::Journal, Lane::Segments].into_iter().find(is_free)
    }

    /// Returns a task without a role. It is always the first one, whose thread has run most recently.
    pub(super) fn idle_task(&self) -> Option<TaskId> {
        self.roles.iter().position(|role| *role == Role::Idle).map(TaskId)
    }
}

impl Shared {
    pub(super) fn new(environment: Arc<dyn Environment>, queues: Queues, commit: GroupCommit) -> Self {
        let state = State {
            queues,
            arriving: Vec::new(),
            commit: Some(Box::new(commit)),
            ready: ReadyJobs::default(),
            roles: [Role::Idle; TASKS],
            finished: Vec::new(),
            housekeeping: Backlog::new(),
            housekeeping_jobs: RunningJobs::default(),
            returning: Vec::new(),
            is_plugged: false,
            streak: Streak::default(),
            has_ended: false,
            closed: None,
        };
        Self { environment, state: Mutex::new(state), tasks: [const { OnceLock::new() }; TASKS + 1] }
    }

    pub(super) fn set_task(&self, id: TaskId, task: Arc<dyn TaskHandle>) {
        self.tasks[id.0].get_or_init(|| task);
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn since_wave_progress(&self) -> Option<Duration> {
        let progress = self.lock().housekeeping_jobs.wave_progress?;
        Some(self.environment.monotonic().saturating_sub(progress))
    }

    /// Unlocks the state after work was added, and wakes a thread unless one is already writing. A writing thread
    /// checks for new work before it stops.
    pub(super) fn announce(&self, state: MutexGuard<'_, State>) {
        let idle = state.idle_task().filter(|_| state.commit.is_some());
        drop(state);
        if let Some(id) = idle {
            self.wake(id);
        }
    }

    pub(super) fn wake(&self, id: TaskId) {
        if let Some(task) = self.tasks[id.0].get() {
            task.wake();
        }
    }

    /// Ends all tasks, because one has ended. If that one has panicked, the remaining requests can never be completed.
    pub(super) fn end(&self) {
        let mut state = self.lock();
        state.has_ended = true;
        let commit = state.commit.take();
        let requests = state.queues.abandon();
        let jobs = (std::mem::take(&mut state.ready), std::mem::take(&mut state.finished));
        let lent = (std::mem::replace(&mut state.housekeeping, Backlog::new()), std::mem::take(&mut state.returning));
        let arriving = std::mem::take(&mut state.arriving);
        drop(state);
        drop((commit, requests, jobs, lent, arriving));
        self.tasks.iter().filter_map(OnceLock::get).for_each(|task| task.wake());
    }

    /// Waits until all threads have ended.
    pub(super) fn join(&self) {
        self.tasks.iter().filter_map(OnceLock::get).for_each(|task| task.join());
    }
}
