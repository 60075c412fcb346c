//! The sending half of a WebSocket, which the tasks of its subscriptions and writes share.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::SplitSink;
use futures_util::{FutureExt, SinkExt};
use tidelog_broker::connections::ByteStream;
use tidelog_broker::connections::origin::Origin;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};

use super::Server;
use crate::failure::Result;
use crate::text::Text;

/// A larger message is sent in fragments, because the socket's buffer keeps the size of its largest frame.
pub(super) const FRAME_BYTES_MAX: usize = 8192;

/// After this much silence of the client, the next write carries a ping.
const PING_AFTER: Duration = Duration::from_secs(35);

/// A ping also follows this many bytes, so that a slow client answers one while it reads a long history.
const PING_AFTER_BYTES: usize = 128 * 1024;

pub(super) type Socket = WebSocketStream<Box<dyn ByteStream>>;

pub(super) struct Output {
    pub(super) server: Arc<Server>,
    pub(super) origin: Arc<Origin>,
    sending: Mutex<Sending>,
    ping_at: parking_lot::Mutex<Option<Instant>>,
}

struct Sending {
    sink: SplitSink<Socket, Message>,
    /// If a task is aborted within a message, the next one completes it.
    frames: VecDeque<Message>,
    bytes_since_ping: usize,
}

impl Output {
    pub(super) fn new(server: Arc<Server>, origin: Arc<Origin>, sink: SplitSink<Socket, Message>) -> Self {
        let ping_at = Some(Instant::now() + PING_AFTER).into();
        let sending = Mutex::new(Sending { sink, frames: VecDeque::new(), bytes_since_ping: 0 });
        Self { server, origin, sending, ping_at }
    }

    /// Notes that the client is alive.
    pub(super) fn delay_ping(&self) {
        *self.ping_at.lock() = Some(Instant::now() + PING_AFTER);
    }

    pub(super) async fn answer(&self, id: &str, result: Result<String>) {
        let (status, event, data) = result.map_or_else(|it| (it.status, "error", it.json()), |data| (200, "ok", data));
        self.server.count(status);
        self.send(vec![message(id, event, "", &data.into())]).await;
    }

    /// Sends messages in as few writes as possible. If the client stalls, closes the connection, which ends the session.
    pub(super) async fn send(&self, messages: Vec<Text>) -> Option<()> {
        self.send_and_close(messages, None).await
    }

    /// Sends messages, and then the frame that closes the socket, if there is one.
    pub(super) async fn send_and_close(&self, messages: Vec<Text>, close: Option<CloseFrame>) -> Option<()> {
        let Sending { sink, frames, bytes_since_ping } = &mut *self.sending.lock().await;
        frames.extend(self.ping_at.lock().take_if(|at| *at <= Instant::now()).map(|_| Message::Ping(Bytes::new())));
        messages.into_iter().for_each(|message| add_frames(message, frames));
        frames.extend(close.map(|frame| Message::Close(Some(frame))));
        loop {
            let is_last = frames.is_empty();
            let step = poll_fn(
                |context| if is_last { sink.poll_flush_unpin(context) } else { sink.poll_ready_unpin(context) },
            );
            let Some(result) = self.server.unless_stalled(&self.origin, step.map(Some)).await else {
                self.origin.socket.iter().for_each(|socket| socket.close());
                return None;
            };
            result.ok()?;
            let Some(frame) = frames.pop_front() else { break };
            *bytes_since_ping = if frame.is_ping() || frame.is_close() { 0 } else { *bytes_since_ping + frame.len() };
            if *bytes_since_ping > PING_AFTER_BYTES {
                frames.push_front(Message::Ping(Bytes::new()));
            }
            sink.start_send_unpin(frame).ok()?;
        }
        *frames = VecDeque::new();
        Some(())
    }
}

/// `id` and `data` are JSON. An empty cursor is left out.
pub(super) fn message(id: &str, event: &str, cursor: &str, data: &Bytes) -> Text {
    let between = if cursor.is_empty() { "" } else { r#"","cursor":""# };
    let mut text = Text::default();
    text.write(&[r#"{"id":"#, id, r#","event":""#, event, between, cursor, r#"","data":"#]);
    text.share(data);
    text.write(&["}"]);
    text
}

fn add_frames(mut message: Text, frames: &mut VecDeque<Message>) {
    let mut kind = Data::Text;
    while !message.is_empty() {
        let part = message.take(FRAME_BYTES_MAX);
        frames.push_back(Message::Frame(Frame::message(part, OpCode::Data(kind), message.is_empty())));
        kind = Data::Continue;
    }
}
