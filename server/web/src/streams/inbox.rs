//! The events that wait for one stream. Adding one never waits, so a slow client delays no other.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cursor::Cursor;
use crate::failure::Failure;
use crate::json::escape_breaks;

/// An inbox overflows if it holds more than this for longer than [`BURST`].
const BYTES_MAX: usize = 1024 * 1024;

/// For this long, an inbox may hold up to [`BURST_BYTES_MAX`]. Otherwise one large batch would overflow every inbox,
/// and all streams would read the log by themselves. A burst costs little memory, because streams share their events.
const BURST: Duration = Duration::from_secs(2);
const BURST_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The most that a stream takes for one write, unless a single event is larger.
const TAKEN_BYTES_MAX: usize = 64 * 1024;

pub(crate) const MESSAGE: &str = "message";

pub(crate) struct Event {
    pub(crate) name: &'static str,
    /// JSON without a line break.
    pub(crate) data: Bytes,
    /// The position of the reader after this event; `None` if the event does not move it.
    pub(super) cursor: Option<Arc<Cursor>>,
    /// Set if the event stands for one record.
    pub(super) partition: Option<usize>,
    /// The number of unreadable records that the event reports.
    pub(crate) unreadable: u64,
}

#[derive(Default)]
pub(super) struct Inbox(Mutex<State>);

#[derive(Default)]
struct State {
    events: VecDeque<Arc<Event>>,
    bytes: usize,
    full_since: Option<Instant>,
    /// While set, new events are dropped.
    interruption: Option<Interruption>,
    reader: Option<Waker>,
}

#[derive(Clone)]
pub(super) enum Interruption {
    Overflow,
    /// The broker has no memory for the next record.
    NoRoom,
    FeedEnded,
    Closed(Failure),
}

impl Event {
    pub(super) fn new(name: &'static str, data: String, cursor: Option<Arc<Cursor>>) -> Arc<Self> {
        Arc::new(Self { name, data: escape_breaks(data.into()).into(), cursor, partition: None, unreadable: 0 })
    }

    pub(super) fn record(partition: u32, data: Bytes, cursor: Arc<Cursor>) -> Arc<Self> {
        Arc::new(Self { name: MESSAGE, data, cursor: Some(cursor), partition: Some(partition as usize), unreadable: 0 })
    }

    /// Reports records that a filter has skipped because it cannot read their values.
    pub(super) fn unreadable(count: u64) -> Self {
        let data = format!(r#"{{"count":{count}}}"#).into();
        Self { name: "unreadable", data, cursor: None, partition: None, unreadable: count }
    }

    /// Reports one such record, with the position after it.
    pub(super) fn unreadable_record(partition: u32, cursor: Arc<Cursor>) -> Arc<Self> {
        Arc::new(Self { cursor: Some(cursor), partition: Some(partition as usize), ..Self::unreadable(1) })
    }

    /// Estimates the memory that the event takes.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.data.len() + self.cursor.as_ref().map_or(0, |it| size_of_val(&it.offsets[..]))
    }
}

impl Inbox {
    pub(super) fn push(&self, event: &Arc<Event>) {
        let mut state = self.0.lock();
        if state.interruption.is_some() {
            return;
        }
        state.full_since = (state.bytes > BYTES_MAX).then(|| state.full_since.unwrap_or_else(Instant::now));
        if state.bytes > BURST_BYTES_MAX || state.full_since.is_some_and(|since| since.elapsed() > BURST) {
            *state = State { interruption: Some(Interruption::Overflow), ..State::default() };
            return;
        }
        state.bytes += event.bytes();
        state.events.push_back(Arc::clone(event));
        let reader = state.reader.take();
        drop(state);
        reader.into_iter().for_each(Waker::wake);
    }

    /// Drops all events, and sets or ends an interruption. A closed inbox stays closed.
    pub(super) fn reset(&self, interruption: Option<Interruption>) {
        let mut state = self.0.lock();
        if !matches!(state.interruption, Some(Interruption::Closed(_))) {
            let before = std::mem::replace(&mut *state, State { interruption, ..State::default() });
            before.reader.into_iter().for_each(Waker::wake);
        }
    }

    pub(super) fn check_open(&self) -> Result<(), Failure> {
        if let Some(Interruption::Closed(failure)) = &self.0.lock().interruption {
            Err(failure.clone())
        } else {
            Ok(())
        }
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.0.lock().interruption.is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        let state = self.0.lock();
        state.events.is_empty() && state.interruption.is_none()
    }

    /// Passes the oldest events to `take`, or returns why no more will come.
    pub(super) fn poll(&self, context: &Context<'_>, mut take: impl FnMut(Arc<Event>)) -> Poll<Option<Interruption>> {
        let mut state = self.0.lock();
        let mut bytes = 0;
        if state.events.is_empty() && state.interruption.is_none() {
            state.events.shrink_to(32);
            state.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        while let Some(event) = state.events.pop_front_if(|_| bytes < TAKEN_BYTES_MAX) {
            bytes += event.bytes();
            take(event);
        }
        state.bytes -= bytes;
        Poll::Ready(state.interruption.clone())
    }
}
