//! The bounded queues between the submitting threads and the writing thread: one queue per log, served in turn.

use std::collections::{BTreeMap, VecDeque};

use super::request::{Request, SubmitError};
use super::work::{Effects, LogKey, TURN_COST, Work};

/// A log may use at most 1 / `LOG_SHARE` of the queue, so that a busy or stuck log leaves room for the others.
const LOG_SHARE: usize = 4;

/// How many bytes of appends are taken from one log before the next log is served. This allows large writes, yet takes
/// only a fraction of a millisecond to write.
const TURN_BYTES: u64 = 1024 * 1024;

/// The queued requests of all logs.
///
/// Invariant: a log with queued requests is either listed in `ready`, or is being served until [`Queues::end_turn`] is
/// called for it.
pub(super) struct Queues {
    bytes_max: u64,
    requests_max: usize,
    logs: BTreeMap<LogKey, LogQueue>,
    /// The logs that have requests and wait to be served, in serving order. No log is listed twice.
    ready: VecDeque<LogKey>,
    /// Total size of the queued frames of all logs. `requests` is the total number of queued requests.
    bytes: u64,
    requests: usize,
    next_key: u64,
    stopping: bool,
}

struct LogQueue {
    requests: VecDeque<Request>,
    bytes: u64,
    state: LogQueueState,
    /// Whether the log is waiting in `ready` or is being served.
    scheduled: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogQueueState {
    Open,
    /// A write or sync of the log has failed. Only a request to close it is accepted.
    Poisoned,
    /// A request to close the log was accepted. All later requests are rejected.
    Closed,
}

impl Queues {
    pub(super) fn new(bytes_max: u64, requests_max: usize) -> Self {
        Self {
            bytes_max,
            requests_max,
            logs: BTreeMap::new(),
            ready: VecDeque::new(),
            bytes: 0,
            requests: 0,
            next_key: 0,
            stopping: false,
        }
    }

    /// Creates the queue of a log. Returns `None` after [`Queues::stop`].
    pub(super) fn add(&mut self) -> Option<LogKey> {
        if self.stopping {
            return None;
        }
        let key = LogKey(self.next_key);
        self.next_key += 1;
        let queue = LogQueue { requests: VecDeque::new(), bytes: 0, state: LogQueueState::Open, scheduled: false };
        self.logs.insert(key, queue);
        Some(key)
    }

    /// Adds a request to the end of its log's queue.
    ///
    /// # Errors
    /// The rejected request, unchanged.
    pub(super) fn submit(&mut self, key: LogKey, request: Request) -> Result<(), SubmitError> {
        let Some(log) = self.logs.get_mut(&key).filter(|_| !self.stopping) else {
            return Err(SubmitError::Closed(request));
        };
        let is_close = matches!(request, Request::Close(_) | Request::Abandon(_));
        match log.state {
            LogQueueState::Open => {}
            LogQueueState::Poisoned if is_close => {}
            LogQueueState::Poisoned => return Err(SubmitError::Poisoned(request)),
            LogQueueState::Closed => return Err(SubmitError::Closed(request)),
        }

        let has_room = self.bytes < self.bytes_max
            && log.bytes < self.bytes_max.div_ceil(LOG_SHARE as u64)
            && self.requests < self.requests_max
            && log.requests.len() < self.requests_max.div_ceil(LOG_SHARE);
        // A close is accepted even if the queue is full: there is at most one per log.
        if !has_room && !is_close {
            return Err(SubmitError::Full(request));
        }

        if is_close {
            log.state = LogQueueState::Closed;
        }
        let bytes = request.frame_bytes();
        log.bytes += bytes;
        self.bytes += bytes;
        self.requests += 1;
        log.requests.push_back(request);
        if !log.scheduled {
            log.scheduled = true;
            self.ready.push_back(key);
        }
        Ok(())
    }

    /// Takes requests from the next logs to be served, until they reach the [cost](Work::cost) `cost_min`. Serves at
    /// least one log if one is ready.
    pub(super) fn begin_turns(&mut self, cost_min: u64) -> Vec<(LogKey, Work)> {
        let mut turns = Vec::new();
        let mut cost = 0;
        while (turns.is_empty() || cost < cost_min)
            && let Some((key, work)) = self.begin_turn()
        {
            cost += work.cost();
            turns.push((key, work));
        }
        turns
    }

    /// Returns how many logs wait to be served.
    pub(super) fn ready_logs(&self) -> usize {
        self.ready.len()
    }

    /// Estimates the [cost](Work::cost) of all queued requests.
    pub(super) fn cost(&self) -> u64 {
        self.bytes + TURN_COST * self.ready.len() as u64
    }

    /// Takes requests from the next log to be served. No more are taken from that log until [`Queues::end_turn`] is
    /// called for it.
    fn begin_turn(&mut self) -> Option<(LogKey, Work)> {
        let key = self.ready.pop_front()?;
        let log = self.logs.get_mut(&key).expect("a ready log is there");
        let requests_before = log.requests.len();
        let bytes_before = log.bytes;
        let work = log.take().expect("a ready log has requests");
        self.requests -= requests_before - log.requests.len();
        self.bytes -= bytes_before - log.bytes;
        Some((key, work))
    }

    /// Updates the queues of the logs that have finished their requests, were poisoned, or were removed.
    pub(super) fn note(&mut self, effects: Effects) {
        effects.poisoned.into_iter().for_each(|key| self.poison(key));
        effects.turns_ended.into_iter().for_each(|key| self.end_turn(key));
        effects.removed.into_iter().for_each(|key| self.remove(key));
    }

    /// Notes that the requests taken from a log have been executed. If the log has more requests, it joins the end of
    /// `ready`.
    fn end_turn(&mut self, key: LogKey) {
        let Some(log) = self.logs.get_mut(&key) else { return };
        log.scheduled = !log.requests.is_empty();
        if log.scheduled {
            self.ready.push_back(key);
        }
    }

    /// From now on, rejects all requests to this log except a request to close it.
    fn poison(&mut self, key: LogKey) {
        if let Some(log) = self.logs.get_mut(&key).filter(|log| log.state == LogQueueState::Open) {
            log.state = LogQueueState::Poisoned;
        }
    }

    /// Removes the queue of a closed log. The queue must be empty, since no request is accepted after a close.
    fn remove(&mut self, key: LogKey) {
        let removed = self.logs.remove(&key);
        assert!(removed.is_none_or(|log| log.requests.is_empty()), "nothing is accepted after a close");
    }

    /// Rejects all further requests. Requests that are already queued will still be executed.
    pub(super) fn stop(&mut self) {
        self.stopping = true;
    }

    /// Rejects all further requests. Returns the queued ones, so that the caller can drop them after releasing the
    /// lock.
    pub(super) fn abandon(&mut self) -> Vec<Request> {
        self.stop();
        self.ready.clear();
        self.bytes = 0;
        self.requests = 0;
        std::mem::take(&mut self.logs).into_values().flat_map(|log| log.requests).collect()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests == 0
    }
}

impl LogQueue {
    /// Takes the requests to execute before the next log is served: either consecutive appends, or a single request of
    /// another kind.
    fn take(&mut self) -> Option<Work> {
        let mut appends = Vec::new();
        let mut bytes = 0;
        while bytes < TURN_BYTES {
            match self.requests.pop_front() {
                Some(Request::Append(append)) => {
                    bytes += append.frame_bytes();
                    appends.push(append);
                }
                Some(other) if !appends.is_empty() => {
                    self.requests.push_front(other);
                    break;
                }
                Some(Request::Exclusive(exclusive)) => return Some(Work::Exclusive(exclusive)),
                Some(Request::Close(completion)) => return Some(Work::Close(completion)),
                Some(Request::Abandon(completion)) => return Some(Work::Abandon(completion)),
                None => break,
            }
        }
        self.bytes -= bytes;
        (!appends.is_empty()).then_some(Work::Appends(appends))
    }
}
