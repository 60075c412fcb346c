//! The text of a reply or of events. It refers to large records instead of copying them for each reader.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame, SizeHint};
use tokio::sync::OwnedSemaphorePermit;

/// Smaller parts are copied, so that many small events take one write.
pub(crate) const SHARED_BYTES_MIN: usize = 8 * 1024;

/// The most that a connection gets at once, because it may copy that into its own buffer.
pub(crate) const CHUNK_BYTES_MAX: usize = 32 * 1024;

/// Text that is built at its end, and sent from its start.
#[derive(Default)]
pub(crate) struct Text {
    parts: VecDeque<Bytes>,
    /// The copied text that follows `parts`.
    tail: Vec<u8>,
    len: usize,
    /// The room of a page, which is free again once the text is sent.
    _room: Option<OwnedSemaphorePermit>,
}

impl Text {
    /// Returns an empty text that occupies the room of a page.
    pub(crate) fn within(room: Option<OwnedSemaphorePermit>) -> Self {
        Self { _room: room, ..Self::default() }
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Appends copies of short texts.
    pub(crate) fn write(&mut self, texts: &[&str]) {
        for text in texts {
            self.tail.extend_from_slice(text.as_bytes());
            self.len += text.len();
        }
    }

    /// Appends bytes, without a copy unless they are few.
    pub(crate) fn share(&mut self, bytes: &Bytes) {
        self.len += bytes.len();
        if bytes.len() < SHARED_BYTES_MIN {
            self.tail.extend_from_slice(bytes);
        } else {
            self.close_tail();
            self.parts.push_back(bytes.clone());
        }
    }

    pub(crate) fn prepend(&mut self, text: String) {
        self.len += text.len();
        self.parts.push_front(text.into());
    }

    /// Removes and returns the first `bytes_max` bytes, or all that are left. Copies only across the ends of parts.
    pub(crate) fn take(&mut self, bytes_max: usize) -> Bytes {
        self.close_tail();
        let wanted = bytes_max.min(self.len);
        let first = self.take_of_first_part(wanted);
        if first.len() == wanted {
            return first;
        }
        let mut joined = BytesMut::with_capacity(wanted);
        joined.extend_from_slice(&first);
        while joined.len() < wanted {
            joined.extend_from_slice(&self.take_of_first_part(wanted - joined.len()));
        }
        joined.freeze()
    }

    fn take_of_first_part(&mut self, bytes_max: usize) -> Bytes {
        let taken = match self.parts.front_mut() {
            Some(first) if first.len() > bytes_max => first.split_to(bytes_max),
            _ => self.parts.pop_front().unwrap_or_default(),
        };
        self.len -= taken.len();
        taken
    }

    fn close_tail(&mut self) {
        if !self.tail.is_empty() {
            self.parts.push_back(std::mem::take(&mut self.tail).into());
        }
    }
}

impl<T: Into<Bytes>> From<T> for Text {
    fn from(bytes: T) -> Self {
        let bytes = bytes.into();
        Self { len: bytes.len(), parts: VecDeque::from([bytes]), ..Self::default() }
    }
}

impl Body for Text {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready((!self.is_empty()).then(|| Ok(Frame::data(self.take(CHUNK_BYTES_MAX)))))
    }

    fn is_end_stream(&self) -> bool {
        self.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.len as u64)
    }
}
