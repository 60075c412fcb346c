//! Learns how many concurrent calls a broker, or a proxy before it, allows on a connection.
//!
//! HTTP/2 holds further calls back without an error, and its libraries do not expose the limit. So the client reads it
//! from the server's first frame, which is always SETTINGS (RFC 9113, sections 3.4 and 6.5).

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The brokers' default for `streams_per_connection_max`.
const CALLS_DEFAULT: usize = 128;

const FRAME_HEADER_BYTES: usize = 9;
const SETTING_BYTES: usize = 6;
const SETTINGS: u8 = 4;
const MAX_CONCURRENT_STREAMS: [u8; 2] = [0, 3];

/// How much of the first frame is searched. It has room for 16 settings, and HTTP/2 defines 8.
const SEARCHED_BYTES_MAX: usize = FRAME_HEADER_BYTES + 16 * SETTING_BYTES;

/// The lowest limit that any server of a client has announced, and at most the brokers' default. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct StreamLimit(Arc<AtomicUsize>);

/// A connection whose first frame is searched for the limit.
pub(super) struct Watched<S> {
    stream: S,
    limit: StreamLimit,
    /// The bytes that were read so far; `None` after the first frame.
    first_bytes: Option<Vec<u8>>,
}

impl Default for StreamLimit {
    fn default() -> Self {
        Self(Arc::new(AtomicUsize::new(CALLS_DEFAULT)))
    }
}

impl StreamLimit {
    /// Returns how many long calls may share a connection. A quarter of the limit stays free for short calls.
    pub(super) fn long_calls_max(&self) -> usize {
        self.0.load(Ordering::Relaxed) * 3 / 4
    }

    pub(super) fn watch<S>(&self, stream: S) -> Watched<S> {
        Watched { stream, limit: self.clone(), first_bytes: Some(Vec::new()) }
    }

    /// Takes the limit from the first bytes of a server. Returns false if more bytes are needed.
    fn learn(&self, bytes: &[u8]) -> bool {
        let Some((header, rest)) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>() else { return false };
        if header[3] != SETTINGS {
            return true;
        }
        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
        let Some(payload) = rest.get(..length.min(SEARCHED_BYTES_MAX - FRAME_HEADER_BYTES)) else { return false };
        for setting in
            payload.as_chunks::<SETTING_BYTES>().0.iter().filter(|it| it.starts_with(&MAX_CONCURRENT_STREAMS))
        {
            let calls = u32::from_be_bytes([setting[2], setting[3], setting[4], setting[5]]);
            // A server announces 0 only while it accepts no calls at all.
            if calls > 0 {
                self.0.fetch_min(calls as usize, Ordering::Relaxed);
            }
        }
        true
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
        if let Some(first_bytes) = &mut this.first_bytes {
            first_bytes.extend(buffer.filled()[before..].iter().take(SEARCHED_BYTES_MAX));
            if this.limit.learn(first_bytes) {
                this.first_bytes = None;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_taken_only_from_a_whole_settings_frame() {
        let frame = [0, 0, 12, SETTINGS, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 9, 0, 3, 0, 0, 0, 40];
        let limit = StreamLimit::default();
        assert!((0..frame.len()).all(|end| !limit.learn(&frame[..end])));
        assert!(limit.learn(b"HTTP/1.1 400 Bad Request"));
        assert_eq!(limit.long_calls_max(), 96);
        assert!(limit.learn(&frame));
        assert_eq!(limit.long_calls_max(), 30);
    }
}
