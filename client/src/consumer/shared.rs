//! State that a consumer shares with its tasks and streams.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidelog_proto::ids::TopicName;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::commit_position::LostPosition;
use super::fetch::fetcher::Fetcher;
use super::pending_input::PendingInput;
use crate::ConsumeError;
use crate::connection::backoff::Moment;

/// The shared state of a consumer.
#[derive(Debug)]
pub(crate) struct ConsumerShared {
    /// The fetcher and related state. The lock is held for one batch or one fetcher step, and never across an await.
    pub(crate) state: Mutex<FetchingState>,
    /// Notifies the fetch task that there is work.
    pub(crate) wake: Notify,
    /// Notifies the task of a group member that there is work.
    pub(crate) member_wake: Arc<Notify>,
    /// When the consumer started. The fetcher measures all times from this instant.
    pub(crate) started: Instant,
    /// When the consumer started by the system's clock, if its member runs on the client's thread. The clock of the
    /// application's runtime may differ from it, because tests pause and advance that clock.
    system_started: Option<std::time::Instant>,
    /// When the group member's session expires, in microseconds of [`ConsumerShared::session_time`]; `u64::MAX` without a session. Written
    /// by the member's task.
    alive_until: AtomicU64,
    /// Whether a transaction with offsets of this consumer has an unknown outcome, so that the committed offsets are
    /// unknown too. Written by the producer of the transaction.
    pub(crate) is_in_doubt: AtomicBool,
    /// What a member with `AutoCommit::Off` has returned and not committed. Written by the consumer and by transactions.
    pub(crate) input: Mutex<PendingInput>,
}

#[derive(Debug)]
pub(crate) struct FetchingState {
    pub(crate) fetcher: Fetcher,
    /// Wakes the consumer while it is waiting for a batch.
    pub(crate) reader: Option<Waker>,
    pub(crate) is_closed: bool,
    /// Whether the consumer returns nothing yet, because its group has still to store start offsets.
    pub(crate) holds_records_back: bool,
    /// Whether a group member's last try to reach its coordinator has failed.
    pub(crate) lacks_coordinator: bool,
    /// The topics that brokers reported as missing at the last check.
    pub(crate) missing_topics: Vec<TopicName>,
    /// The topics that were assigned as a whole, and have gained partitions that the consumer does not read.
    pub(crate) grown_topics: Vec<TopicName>,
    /// The error that ended the consumer's stream of records, kept until the application receives it.
    pub(crate) failure: Option<ConsumeError>,
    /// The partitions that a group member has lost with uncommitted records, which make closing fail. Cleared when the
    /// application asks for records in a new session, because the group then delivers these records again.
    pub(crate) lost: Vec<LostPosition>,
}

impl ConsumerShared {
    pub(crate) fn new(fetcher: Fetcher, has_session_thread: bool) -> Self {
        Self {
            state: Mutex::new(FetchingState {
                fetcher,
                reader: None,
                is_closed: false,
                holds_records_back: false,
                lacks_coordinator: false,
                missing_topics: Vec::new(),
                grown_topics: Vec::new(),
                failure: None,
                lost: Vec::new(),
            }),
            wake: Notify::new(),
            member_wake: Arc::default(),
            started: Instant::now(),
            system_started: has_session_thread.then(std::time::Instant::now),
            alive_until: AtomicU64::new(u64::MAX),
            is_in_doubt: AtomicBool::new(false),
            input: Mutex::default(),
        }
    }

    /// Ends the stream with an error. Later errors are ignored.
    pub(crate) fn fail(&self, error: ConsumeError) {
        let mut state = self.state.lock();
        if state.is_closed {
            return;
        }
        state.is_closed = true;
        state.failure = Some(error);
        wake_reader(state);
        self.wake.notify_one();
    }

    /// Returns the time since the consumer started, by the clock of its member.
    pub(crate) fn session_time(&self) -> Duration {
        self.system_started.map_or_else(|| self.now(), |started| started.elapsed())
    }

    pub(crate) fn alive_until(&self) -> Duration {
        Duration::from_micros(self.alive_until.load(Ordering::Acquire))
    }

    /// Checks whether the consumer is a group member with a session, which may have expired unnoticed.
    pub(crate) fn has_session(&self) -> bool {
        self.alive_until.load(Ordering::Acquire) != u64::MAX
    }

    /// Sets when the member's session expires; `None` if there is no session.
    pub(crate) fn set_alive(&self, until: Option<Instant>) {
        let started = self.system_started.map_or(self.started, Instant::from_std);
        let micros = |until: Instant| u64::try_from(until.saturating_duration_since(started).as_micros()).ok();
        self.alive_until.store(until.and_then(micros).unwrap_or(u64::MAX), Ordering::Release);
        // The consumer may be waiting in `poll_turn` for the session to be extended.
        wake_reader(self.state.lock());
    }

    /// Returns the time since the consumer started.
    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(crate) fn moment(&self) -> Moment {
        Moment::random(self.now())
    }
}

/// Unlocks the state, and wakes the consumer if it waits for a batch.
pub(crate) fn wake_reader(mut state: MutexGuard<'_, FetchingState>) {
    let reader = state.reader.take();
    drop(state);
    reader.into_iter().for_each(Waker::wake);
}
