//! The loop of a storage thread.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::group_commit::GroupCommit;
use super::housekeeper::FinishedHousekeeping;
use super::metrics::StorageMetrics;
use super::shared::{HOUSEKEEPER, Role, Shared, State, TaskId};
use super::sync_job::{Disk, SyncJob};
use super::work::{LogKey, ReadyCompletion, Work};
use crate::append_journal::JournalFiles;
use crate::environment::{Environment, Filesystem, Step, Task};
use crate::writer::LogWriter;

/// One of three identical tasks. Each writes, syncs or waits, whichever is needed.
///
/// Under low load one of them does everything, so an append wakes only one thread. While that one syncs, another
/// writes, and the third may sync in the other lane.
pub(super) struct StorageTask {
    id: TaskId,
    parts: TaskParts,
    next_step: NextStep,
    /// How long this task's last step of a group commit took.
    last_sync: Duration,
}

/// The resources that all tasks share.
#[derive(Clone)]
pub(super) struct TaskParts {
    pub(super) environment: Arc<dyn Environment>,
    pub(super) shared: Arc<Shared>,
    /// The file system of the data directory. It is opened before the first write, because `syncfs` reports only
    /// failures that occur after opening.
    pub(super) filesystem: Arc<dyn Filesystem>,
    /// Only the tasks that run disk jobs lock it.
    pub(super) journal: Arc<Mutex<JournalFiles>>,
    /// See [`StorageConfig`](super::StorageConfig).
    pub(super) syncfs_files_min: Option<usize>,
    pub(super) metrics: StorageMetrics,
}

/// The next step of a task.
enum NextStep {
    Wait,
    /// Process the input. This task has taken the `GroupCommit`, so only it can write to the logs.
    Write(Box<GroupCommit>, Input),
    Sync(SyncJob),
    Done,
}

/// The input of one write step: new and returning logs, finished disk jobs, and requests.
#[derive(Default)]
struct Input {
    arriving: Vec<(LogKey, Box<LogWriter>)>,
    finished: Vec<SyncJob>,
    returning: Vec<FinishedHousekeeping>,
    /// The turn of one log, or with a backlog those of several.
    work: Vec<(LogKey, Work)>,
}

impl StorageTask {
    pub(super) fn new(id: TaskId, parts: TaskParts) -> Self {
        Self { id, parts, next_step: NextStep::Wait, last_sync: Duration::ZERO }
    }

    /// Selects the next step of an idle task: run a ready disk job if it can, otherwise write. If another task is
    /// already writing, this one waits.
    fn next(&self, mut state: MutexGuard<'_, State>) -> NextStep {
        if state.has_ended {
            return NextStep::Done;
        }
        if state.free_lane().is_some() {
            return self.begin_sync(state);
        }
        let Some(mut commit) = state.commit.take() else { return NextStep::Wait };
        state.roles[self.id.0] = Role::Writing;
        let input = Input::take(&mut state, &mut commit);
        NextStep::Write(commit, input)
    }

    /// Takes a disk job, if a lane is free. If more work is waiting, wakes another thread for it.
    fn begin_sync(&self, mut state: MutexGuard<'_, State>) -> NextStep {
        let Some(lane) = state.free_lane() else { return NextStep::Wait };
        let job = state.ready.take(lane).expect("a free lane has a job");
        state.roles[self.id.0] = Role::Syncing(lane);

        let has_work = state.free_lane().is_some() || state.has_input() && state.commit.is_some();
        let idle = state.idle_task().filter(|_| has_work);
        drop(state);
        if let Some(id) = idle {
            self.parts.shared.wake(id);
        }
        NextStep::Sync(job)
    }

    /// Runs one step of `job`. After the last one, starts the next job before any completion runs, to keep the disk
    /// busy.
    fn sync(&mut self, mut job: SyncJob) -> NextStep {
        let environment = self.parts.environment.as_ref();
        let disk = Disk {
            environment,
            filesystem: self.parts.filesystem.as_ref(),
            journal: &self.parts.journal,
            syncfs_files_min: self.parts.syncfs_files_min,
            last_sync: self.last_sync,
        };

        let begun = environment.monotonic();
        let is_last = job.run_next(&disk);
        let took = environment.monotonic() - begun;

        // A checkpoint syncs its file, and then the directory.
        let syncs = if matches!(job, SyncJob::Checkpoint { .. }) { 2 } else { 1 };
        (0..syncs).for_each(|_| self.parts.metrics.note_sync(took / syncs));
        if matches!(job, SyncJob::Round(_)) {
            self.last_sync = took;
        }

        if !is_last {
            return NextStep::Sync(job);
        }
        let mut state = self.parts.shared.lock();
        state.finished.push(job);
        state.roles[self.id.0] = Role::Idle;
        self.next(state)
    }

    /// Adds the new logs, applies the outcomes of finished disk jobs, and executes the requests in `input`.
    fn write(&self, mut commit: Box<GroupCommit>, mut input: Input) -> NextStep {
        for (key, writer) in input.arriving {
            commit.add(key, *writer);
        }
        for job in input.finished {
            commit.finish_job(job, self.parts.environment.monotonic());
        }
        for finished in input.returning {
            commit.finish_housekeeping(finished, self.parts.environment.monotonic());
        }

        // Run the ready completions first, to preserve order: the work below may complete later requests of the same
        // log.
        run_completions(&mut commit);
        commit.append_in_parallel(self.parts.environment.as_ref(), &self.parts.metrics, &mut input.work);
        for (key, work) in commit.take_unparked().into_iter().chain(input.work) {
            self.execute(&mut commit, key, work);
        }
        self.after_write(commit)
    }

    fn execute(&self, commit: &mut GroupCommit, key: LogKey, work: Work) {
        let begun = self.parts.environment.monotonic();
        let written_bytes = commit.written_bytes();
        commit.execute(key, work, begun);
        let written_bytes = commit.written_bytes() - written_bytes;
        if written_bytes > 0 {
            self.parts.metrics.note_write(written_bytes, self.parts.environment.monotonic() - begun);
        }
    }

    /// Prepares the next disk jobs and selects the next step of the writing task. While there is more to write, the
    /// task continues and leaves the jobs to the other tasks. Otherwise it puts `commit` back and runs a job itself.
    fn after_write(&self, mut commit: Box<GroupCommit>) -> NextStep {
        let now = self.parts.environment.monotonic();
        let mut state = self.parts.shared.lock();
        if state.has_ended {
            return NextStep::Done;
        }

        // Compute this before `queues.note` requeues the log that was just served. Otherwise a steady stream of appends
        // to that log would always count as more to write, and would delay the log's sync.
        let more_to_write = state.queues.has_ready() || commit.has_unparked();
        state.queues.note(commit.take_effects());
        if state.queues.is_stopping() {
            commit.stop_checkpoints();
        }

        let may_wait = more_to_write && !state.is_syncing();
        commit.prepare_jobs(&mut state.ready, may_wait, now);
        let input = Input::take(&mut state, &mut commit);
        let housekeeping = commit.take_housekeeping(!input.work.is_empty() || commit.has_unparked());
        let housekeeper = (!housekeeping.is_empty()).then_some(HOUSEKEEPER);
        for work in housekeeping {
            state.housekeeping.push(work.log.identity().topic_id, work);
        }

        if input.is_some() || commit.has_unparked() || commit.has_completions() || housekeeper.is_some() {
            let syncer = state.free_lane().and_then(|_| state.idle_task());
            drop(state);
            syncer.into_iter().chain(housekeeper).for_each(|id| self.parts.shared.wake(id));
            run_completions(&mut commit);
            return NextStep::Write(commit, input);
        }

        if state.queues.is_stopping() && state.queues.is_empty() && commit.is_idle() {
            drop(state);
            return self.close_next(commit);
        }

        state.commit = Some(commit);
        state.roles[self.id.0] = Role::Idle;
        self.begin_sync(state)
    }

    /// Closes some logs during shutdown. Ends the task once all logs are closed.
    fn close_next(&self, mut commit: Box<GroupCommit>) -> NextStep {
        if commit.close_next(self.parts.environment.as_ref()) {
            return NextStep::Write(commit, Input::default());
        }
        // If the journal cannot be removed, the next start replays it, as after a crash.
        drop(self.parts.journal.lock().remove());
        self.parts.shared.lock().closed = Some(commit.take_failures());
        NextStep::Done
    }
}

impl Task for StorageTask {
    fn step(&mut self) -> Step {
        self.next_step = match std::mem::replace(&mut self.next_step, NextStep::Wait) {
            NextStep::Wait => self.next(self.parts.shared.lock()),
            NextStep::Write(commit, input) => self.write(commit, input),
            NextStep::Sync(job) => self.sync(job),
            NextStep::Done => NextStep::Done,
        };
        match self.next_step {
            NextStep::Wait => Step::Wait,
            NextStep::Write(..) | NextStep::Sync(_) => Step::Again,
            NextStep::Done => Step::Done,
        }
    }
}

impl Drop for StorageTask {
    fn drop(&mut self) {
        self.parts.shared.end();
    }
}

impl Input {
    /// Takes the available work, including the queued requests of the next logs to be served.
    fn take(state: &mut State, commit: &mut GroupCommit) -> Self {
        commit.note_ready(&state.ready);
        // A new log must be added before its first request.
        let arriving = std::mem::take(&mut state.arriving);
        let work = match commit.writers_for(state.queues.ready_logs(), state.queues.cost()) {
            _ if !commit.has_room() || commit.has_unparked() => Vec::new(),
            1 => state.queues.begin_turns(0),
            // Take two shares for each thread, so that the threads finish at about the same time.
            writers => state.queues.begin_turns(2 * writers as u64 * commit.share_cost()),
        };
        let returning = std::mem::take(&mut state.returning);
        Self { arriving, finished: std::mem::take(&mut state.finished), returning, work }
    }

    fn is_some(&self) -> bool {
        !self.arriving.is_empty() || !self.finished.is_empty() || !self.returning.is_empty() || !self.work.is_empty()
    }
}

fn run_completions(commit: &mut GroupCommit) {
    commit.take_completions().into_iter().for_each(ReadyCompletion::run);
}
