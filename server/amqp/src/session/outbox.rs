//! The frames that wait for the socket. A message is added in one step, so its frames never mix with others.

use std::collections::BTreeMap;
use std::task::{Context, Waker};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::message::Message;
use crate::wire::frame;
use crate::wire::method::Method;

/// With this many unsent bytes, deliveries wait.
pub(crate) const DELIVERIES_BYTES: usize = 256 * 1024;

/// With this many, the client's methods wait too. Deliveries alone stay below it, because some clients do not read
/// while they publish.
pub(crate) const ANSWERS_BYTES: usize = 16 * 1024 * 1024;

#[derive(Debug)]
pub(crate) struct Outbox {
    pub(crate) frame_max: usize,
    /// Signals frames, or the end.
    pub(crate) filled: Notify,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    frames: Vec<u8>,
    /// The bytes that the writer has taken and not sent yet.
    taken: usize,
    /// The channels that wait for room.
    waiting: BTreeMap<u16, Waker>,
    is_closed: bool,
}

impl Outbox {
    pub(crate) fn new(frame_max: usize) -> Self {
        Self { frame_max, filled: Notify::new(), state: Mutex::default() }
    }

    pub(crate) fn send(&self, channel: u16, method: &Method, content: Option<&Message>) {
        let mut state = self.state.lock();
        if state.is_closed {
            return;
        }
        if state.frames.is_empty() {
            self.filled.notify_one();
        }
        frame::write_method(&mut state.frames, channel, method);
        if let Some(Message { properties, body, .. }) = content {
            frame::write_content(&mut state.frames, channel, properties, body, self.frame_max);
        }
    }

    pub(crate) fn is_below(&self, bytes: usize) -> bool {
        self.state.lock().is_below(bytes)
    }

    /// Checks whether fewer than `bytes` are unsent. If not, wakes the channel after the next write.
    pub(crate) fn has_room(&self, channel: u16, bytes: usize, context: &Context<'_>) -> bool {
        let mut state = self.state.lock();
        if !state.is_below(bytes) {
            state.waiting.insert(channel, context.waker().clone());
        }
        state.is_below(bytes)
    }

    /// Replaces the frames that the writer has sent by the next ones. Returns `false` after the last.
    pub(crate) fn exchange(&self, frames: &mut Vec<u8>) -> bool {
        frames.clear();
        frames.shrink_to(2 * DELIVERIES_BYTES);
        let mut state = self.state.lock();
        std::mem::swap(&mut state.frames, frames);
        state.taken = frames.len();
        std::mem::take(&mut state.waiting).into_values().for_each(Waker::wake);
        !(state.is_closed && frames.is_empty())
    }

    /// Discards all later frames.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        std::mem::take(&mut state.waiting).into_values().for_each(Waker::wake);
        self.filled.notify_one();
    }
}

impl State {
    const fn is_below(&self, bytes: usize) -> bool {
        self.is_closed || self.frames.len() + self.taken < bytes
    }
}
