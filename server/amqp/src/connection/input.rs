//! Reads the frames of a connection, and notices when its heartbeats stop.

use std::pin::Pin;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tidelog_broker::connections::ByteStream;
use tokio::io::{AsyncReadExt, ReadHalf};
use tokio::time::{Instant, Sleep, sleep};

use super::{End, NEVER};
use crate::wire::frame::{self, Frame, PROTOCOL_HEADER};

/// The largest frame before `connection.tune-ok`. It has room for a JWT.
const FIRST_FRAME_MAX: usize = 16 * 1024;

/// The room for a read. It follows the size of the last one, so an idle connection keeps little memory.
const READ_BYTES_MIN: usize = 4 * 1024;
const READ_BYTES_MAX: usize = 256 * 1024;

pub(super) struct Input {
    pub(super) frame_max: usize,
    pub(super) heartbeat: Duration,
    /// The bytes of the frame that was returned last.
    pub(super) last_frame: usize,
    stream: ReadHalf<Box<dyn ByteStream>>,
    buffer: BytesMut,
    last_read: usize,
    silence: Pin<Box<Sleep>>,
}

impl Input {
    pub(super) fn new(stream: ReadHalf<Box<dyn ByteStream>>) -> Self {
        let (buffer, silence) = (BytesMut::new(), Box::pin(sleep(NEVER)));
        Self { frame_max: FIRST_FRAME_MAX, heartbeat: NEVER, last_frame: 0, stream, buffer, last_read: 0, silence }
    }

    /// Reads the protocol header, and checks its version.
    pub(super) async fn has_known_version(&mut self) -> Result<bool, End> {
        while self.buffer.len() < PROTOCOL_HEADER.len() {
            self.fill().await?;
        }
        // Some older clients write the version in the second form.
        let is_known = [&PROTOCOL_HEADER, b"AMQP\x01\x01\0\x09"].iter().any(|it| self.buffer.starts_with(*it));
        self.buffer.advance(PROTOCOL_HEADER.len());
        Ok(is_known)
    }

    /// Returns the next frame and its channel. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<(u16, Frame), End> {
        loop {
            let buffered = self.buffer.len();
            if let Some(frame) = frame::read(&mut self.buffer, self.frame_max)? {
                self.last_frame = buffered - self.buffer.len();
                return Ok(frame);
            }
            self.fill().await?;
        }
    }

    pub(super) fn discard(&mut self) {
        self.buffer.clear();
    }

    async fn fill(&mut self) -> Result<(), End> {
        // The budget of a task would allow 128 large reads before the channels get their turn.
        if self.last_read >= READ_BYTES_MAX / 4 {
            tokio::task::yield_now().await;
        }
        let wanted = (2 * self.last_read).clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        if self.buffer.capacity() - self.buffer.len() < wanted / 2 {
            self.buffer.reserve(wanted);
        }
        // The time counts from here, so it does not run while the broker reads nothing.
        self.silence.as_mut().reset(Instant::now() + self.heartbeat * 5 / 2);
        self.last_read = tokio::select! {
            biased;
            read = self.stream.read_buf(&mut self.buffer) => read.unwrap_or(0),
            () = &mut self.silence => {
                tracing::info!(seconds = self.heartbeat.as_secs(), "AMQP client disconnected: missed heartbeats");
                0
            }
        };
        if self.last_read == 0 { Err(End::Lost) } else { Ok(()) }
    }
}
