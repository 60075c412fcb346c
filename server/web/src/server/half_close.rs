//! Finishes a write whose sender closes its side of the connection after the request.
//!
//! hyper either drops every request at the end of the input, or none. A call that waits for records must end with its
//! client, so the end is hidden from hyper only while a write is served.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tidelog_broker::connections::ByteStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The end of a connection's input.
#[derive(Clone, Default)]
pub(super) struct InputEnd(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    is_hidden: bool,
    /// The reader that has reached the hidden end.
    reader: Option<Waker>,
}

/// A connection whose end can be hidden.
pub(super) struct Connection {
    pub(super) stream: Box<dyn ByteStream>,
    pub(super) end: InputEnd,
}

/// A body that fails instead of waiting for bytes beyond the hidden end.
pub(super) struct EndingBody {
    pub(super) body: Incoming,
    pub(super) end: InputEnd,
}

impl InputEnd {
    pub(super) fn hide(&self) {
        self.0.lock().is_hidden = true;
    }

    pub(super) fn show(&self) {
        let before = std::mem::take(&mut *self.0.lock());
        if let Some(reader) = before.reader {
            reader.wake();
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        let mut state = self.end.0.lock();
        if state.is_hidden && buffer.filled().len() == filled {
            state.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(result)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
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

impl Body for EndingBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match Pin::new(&mut self.body).poll_frame(context) {
            // hyper passes on all that it has before it reads more, and does so in the task that polls this body.
            Poll::Pending if self.end.0.lock().reader.is_some() => {
                Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into())))
            }
            frame => frame.map_err(io::Error::other),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
