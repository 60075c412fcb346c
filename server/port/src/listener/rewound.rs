//! A connection whose first bytes were read to detect its protocol, and are read again.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use tidelog_broker::connections::ByteStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Reads `head`, then `stream`. Writes go to `stream`.
#[derive(Debug)]
pub struct Rewound<G = ()> {
    pub head: Bytes,
    pub stream: Box<dyn ByteStream>,
    /// Kept as long as the connection.
    pub attached: G,
}

impl Rewound {
    pub fn boxed(head: &[u8], stream: Box<dyn ByteStream>) -> Box<dyn ByteStream> {
        Box::new(Self { head: Bytes::copy_from_slice(head), stream, attached: () })
    }
}

impl<G: Unpin> AsyncRead for Rewound<G> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.head.is_empty() {
            let count = self.head.len().min(buffer.remaining());
            buffer.put_slice(&self.head.split_to(count));
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<G: Unpin> AsyncWrite for Rewound<G> {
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
