//! State shared by the journal's handles and its task.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use tidelog_log::LogIdentity;
use tidelog_log::environment::TaskHandle;
use tidelog_proto::ids::RaftIndex;

use super::error::{SaveError, SubmitError};
use super::record::Entry;

/// At most this many groups can have a committed index waiting to be written. The limit only bounds memory use: no
/// broker hosts this many groups.
const NOTED_GROUPS_MAX: usize = 1 << 20;

/// The committed indexes that have not been written yet, by group.
pub(super) type Noted = BTreeMap<LogIdentity, RaftIndex>;

/// A callback that is called once with the outcome of a request.
pub(super) type Completion = Box<dyn FnOnce(Result<(), SaveError>) + Send>;

/// An entry to be made durable, and the callback that receives the outcome.
pub(super) struct Request {
    pub(super) entry: Entry,
    pub(super) completion: Completion,
}

pub(super) struct Shared {
    /// This lock is held only briefly, never during I/O or while a completion callback runs.
    state: Mutex<State>,
    /// Maximum number of pending requests.
    requests_max: usize,
    /// The handle of the task that writes the journal. Set once, when the task starts.
    pub(super) task: OnceLock<Arc<dyn TaskHandle>>,
}

/// State shared by the handles and the journal task.
pub(super) struct State {
    /// Pending requests, in order of submission.
    waiting: Vec<Request>,
    noted: Noted,
    /// Set by a tick: pending committed indexes must be written even if no request is waiting.
    is_ticked: bool,
    /// Why new requests are rejected; `None` while they are accepted.
    refusal: Option<SubmitError>,
    /// Outcome of the shutdown; `None` while the journal runs.
    pub(super) ended: Option<Result<(), SaveError>>,
}

/// Work for one group commit.
pub(super) struct Taken {
    pub(super) requests: Vec<Request>,
    pub(super) noted: Noted,
    pub(super) is_ticked: bool,
    pub(super) is_stopping: bool,
}

impl Shared {
    pub(super) fn new(requests_max: usize) -> Self {
        let state = State { waiting: Vec::new(), noted: Noted::new(), is_ticked: false, refusal: None, ended: None };
        Self { state: Mutex::new(state), requests_max, task: OnceLock::new() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn submit(&self, entry: Entry, completion: Completion) -> Result<(), SubmitError> {
        let mut state = self.lock();
        if let Some(refusal) = state.refusal {
            return Err(refusal);
        }
        if state.waiting.len() >= self.requests_max {
            return Err(SubmitError::Full);
        }
        state.waiting.push(Request { entry, completion });
        drop(state);
        self.wake();
        Ok(())
    }

    pub(super) fn note_committed(&self, group: LogIdentity, index: RaftIndex) {
        let mut state = self.lock();
        if state.noted.len() < NOTED_GROUPS_MAX || state.noted.contains_key(&group) {
            let known = state.noted.entry(group).or_insert(index);
            *known = index.max(*known);
        }
    }

    pub(super) fn tick(&self) {
        self.lock().is_ticked = true;
        self.wake();
    }

    /// Takes the pending work. Pending committed indexes alone cause no write: they wait for a request, a tick or the
    /// shutdown.
    pub(super) fn take(&self) -> Taken {
        let mut state = self.lock();
        let requests = std::mem::take(&mut state.waiting);
        let is_ticked = std::mem::take(&mut state.is_ticked);
        let is_stopping = state.refusal == Some(SubmitError::Closed);
        let is_writing = !requests.is_empty() || is_ticked || is_stopping;
        let noted = if is_writing { std::mem::take(&mut state.noted) } else { Noted::new() };
        Taken { requests, noted, is_ticked, is_stopping }
    }

    /// Rejects new requests. Accepted ones still complete.
    pub(super) fn close(&self) {
        self.lock().refusal = Some(SubmitError::Closed);
        self.wake();
    }

    /// Drops all pending requests, because the task has ended.
    pub(super) fn abandon(&self) {
        let mut state = self.lock();
        state.refusal = Some(SubmitError::Closed);
        let abandoned = std::mem::take(&mut state.waiting);
        drop(state);
        drop(abandoned);
    }

    fn wake(&self) {
        if let Some(task) = self.task.get() {
            task.wake();
        }
    }
}
