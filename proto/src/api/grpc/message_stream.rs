//! The bodies of `Produce`, `Fetch` and `Link` calls, which are streams of messages that carry record batches.
//!
//! The generated gRPC stubs copy every message before sending it, and receive a stream into one buffer that is
//! reallocated as it grows. This module sends and receives large batches without a copy. Each large batch is sent as an
//! HTTP/2 frame of its own if the receiver accepts frames of that size.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as _, Frame};
use prost::Message;
use tonic::body::Body;
use tonic::codegen::http::HeaderMap;
use tonic::codegen::tokio_stream::{Stream, StreamExt};
use tonic::{Code, Status};

use super::pieces::{InPieces, PREFIX_BYTES, Pieces};
use super::received::{Fields, Received};
use crate::api::{encode_status_details, peer, v1};
use crate::error_code::ErrorCode;

/// Returns the body of a `Produce` call.
pub fn produce_body(requests: impl Stream<Item = v1::ProduceRequest> + Send + 'static) -> Body {
    Body::new(SentMessages::new(requests.map(Ok::<_, Status>), false))
}

/// Returns the body of a `Link` call between brokers.
pub fn link_body(requests: impl Stream<Item = peer::Requests> + Send + 'static) -> Body {
    Body::new(SentMessages::new(requests.map(Ok::<_, Status>), false))
}

/// Reads the body of a `Link` call. The entries of a message share its buffers.
#[must_use]
pub fn link_requests(body: Body, message_bytes_max: usize) -> Messages<peer::Requests> {
    Messages { received: Received::new(Fields::Read), ..Messages::requests(body, message_bytes_max) }
}

/// Returns the response body of a `Fetch` call, which ends with a status.
pub fn fetch_body(responses: impl Stream<Item = Result<v1::FetchResponse, Status>> + Send + 'static) -> Body {
    Body::new(SentMessages::new(responses, true))
}

/// An HTTP/2 body that encodes a stream of messages as it is sent.
struct SentMessages<S> {
    /// The messages that remain to be sent; `None` once the stream has ended.
    messages: Option<Pin<Box<S>>>,
    pieces: Pieces,
    ends_with_status: bool,
    /// The gRPC status to send in the trailers, after all messages.
    status: Option<Status>,
}

impl<S> SentMessages<S> {
    fn new(messages: S, ends_with_status: bool) -> Self {
        Self { messages: Some(Box::pin(messages)), pieces: Pieces::default(), ends_with_status, status: None }
    }
}

impl<M: InPieces, S: Stream<Item = Result<M, Status>>> http_body::Body for SentMessages<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        while !this.pieces.is_enough()
            && let Some(messages) = &mut this.messages
        {
            let status = match messages.as_mut().poll_next(context) {
                Poll::Ready(Some(Ok(message))) => {
                    this.pieces.put_message(message);
                    continue;
                }
                Poll::Ready(Some(Err(status))) => status,
                Poll::Ready(None) => Status::ok(""),
                Poll::Pending => break,
            };
            this.messages = None;
            this.status = this.ends_with_status.then_some(status);
        }
        if let Some(piece) = this.pieces.pop() {
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        if this.messages.is_some() {
            return Poll::Pending;
        }
        Poll::Ready(this.status.take().map(|status| {
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers)?;
            Ok(Frame::trailers(trailers))
        }))
    }
}

/// Decodes an HTTP/2 body as a stream of gRPC messages.
pub struct Messages<M> {
    body: Body,
    message_bytes_max: usize,
    /// The part of the current HTTP/2 frame that has not been read yet. `frame_bytes` is the size of the whole frame.
    input: Bytes,
    frame_bytes: usize,
    /// The bytes received so far of the next message's 5-byte gRPC prefix. The message itself is collected in
    /// `received`.
    prefix: Vec<u8>,
    length: usize,
    received: Received,
    /// Whether the stream must end with a gRPC status. This is true for responses and false for requests.
    ends_with_status: bool,
    /// The status of the call, once received.
    status: Option<Status>,
    has_ended: bool,
    message: PhantomData<fn() -> M>,
}

impl<M: Message + Default> Messages<M> {
    /// Reads responses of at most `message_bytes_max` bytes each. A decoded batch may share the buffer of its HTTP/2
    /// frame, and then keeps that whole buffer allocated.
    #[must_use]
    pub fn responses(body: Body, message_bytes_max: usize) -> Self {
        let received = Received::new(Fields::Read);
        Self { received, ends_with_status: true, ..Self::requests(body, message_bytes_max) }
    }

    /// Reads requests of at most `message_bytes_max` bytes each. A decoded batch is copied if it would otherwise keep a
    /// much larger buffer allocated.
    #[must_use]
    pub fn requests(body: Body, message_bytes_max: usize) -> Self {
        Self {
            body,
            message_bytes_max,
            input: Bytes::new(),
            frame_bytes: 0,
            prefix: Vec::with_capacity(PREFIX_BYTES),
            length: 0,
            received: Received::new(Fields::Kept),
            ends_with_status: false,
            status: None,
            has_ended: false,
            message: PhantomData,
        }
    }

    /// Returns the next message; `None` at the end.
    ///
    /// # Errors
    /// If the call has ended with an error status, or the stream is malformed. No message follows an error.
    pub async fn message(&mut self) -> Result<Option<M>, Status> {
        self.next().await.transpose()
    }

    /// Consumes the buffered input up to the end of the next message, and decodes that message. If the message is still
    /// incomplete, consumes all input and returns `None`.
    fn take_message(&mut self) -> Result<Option<M>, Status> {
        if self.input.is_empty() {
            return Ok(None);
        }
        if self.prefix.len() < PREFIX_BYTES {
            let missing = PREFIX_BYTES - self.prefix.len();
            self.prefix.extend_from_slice(&self.input.split_to(missing.min(self.input.len())));
            let Ok([flag, length @ ..]) = <[u8; PREFIX_BYTES]>::try_from(&self.prefix[..]) else { return Ok(None) };
            self.start(flag, u32::from_be_bytes(length) as usize)?;
        }
        let missing = self.length - self.received.len();
        let piece = self.input.split_to(missing.min(self.input.len()));
        let missing = missing - piece.len();
        self.received.put(piece, self.frame_bytes, missing);
        if missing > 0 {
            return Ok(None);
        }
        self.prefix.clear();
        M::decode(self.received.finish()).map(Some).map_err(|error| Status::internal(error.to_string()))
    }

    fn start(&mut self, flag: u8, length: usize) -> Result<(), Status> {
        if flag != 0 {
            return Err(Status::internal("the peer sent a compressed message or no gRPC message"));
        }
        if length > self.message_bytes_max {
            return Err(too_large(length, self.message_bytes_max));
        }
        self.length = length;
        Ok(())
    }

    /// Returns the error with which the stream has ended, if any.
    fn end(&mut self) -> Option<Status> {
        match self.status.take() {
            None if self.ends_with_status => Some(Status::unknown("the stream ended without a status")),
            Some(status) if status.code() != Code::Ok => Some(status),
            _ if !self.prefix.is_empty() => Some(Status::internal("the stream ended within a message")),
            _ => None,
        }
    }
}

/// Returns the status for an oversized message. Its code is `RESOURCE_EXHAUSTED`, as in every gRPC library, and its
/// details name the exceeded limit.
fn too_large(message_bytes: usize, message_bytes_max: usize) -> Status {
    let limit = v1::ExceededLimit {
        name: "message_bytes_max".to_owned(),
        allowed: message_bytes_max as u64,
        actual: Some(message_bytes as u64),
        config_key: None,
    };
    let message = format!("message of {message_bytes} bytes is above the limit of {message_bytes_max}");
    let error = v1::Error { limit: Some(limit), ..v1::Error::new(ErrorCode::InvalidRequest, message) };
    let code = Code::ResourceExhausted;
    Status::with_details(code, error.message.clone(), encode_status_details(code.into(), &error))
}

impl<M: Message + Default> Stream for Messages<M> {
    type Item = Result<M, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while !self.has_ended {
            match self.take_message() {
                Ok(None) => {}
                Ok(message) => return Poll::Ready(message.map(Ok)),
                Err(status) => {
                    self.has_ended = true;
                    return Poll::Ready(Some(Err(status)));
                }
            }
            let error = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => {
                    match frame.into_data() {
                        Ok(data) => (self.frame_bytes, self.input) = (data.len(), data),
                        Err(other) if self.ends_with_status => {
                            self.status = other.trailers_ref().and_then(Status::from_header_map);
                        }
                        // Ignore the trailers of a request: only responses carry a status there.
                        Err(_) => {}
                    }
                    continue;
                }
                Some(Err(status)) => Some(status),
                None => self.end(),
            };
            self.has_ended = true;
            return Poll::Ready(error.map(Err));
        }
        Poll::Ready(None)
    }
}

impl<M> fmt::Debug for Messages<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Messages").field("has_ended", &self.has_ended).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::task::Waker;

    use tonic::codegen::tokio_stream as stream;

    use super::*;

    const BYTES_MAX: usize = 64 * 1024;

    /// A body that consists of these frames.
    struct Frames(VecDeque<Result<Frame<Bytes>, Status>>);

    impl http_body::Body for Frames {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Ready(self.0.pop_front())
        }
    }

    fn now<T>(mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> T {
        match poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(value) => value,
            Poll::Pending => panic!("the body is complete"),
        }
    }

    fn frames(mut body: Body) -> Vec<Frame<Bytes>> {
        std::iter::from_fn(|| now(|context| Pin::new(&mut body).poll_frame(context)).map(Result::unwrap)).collect()
    }

    fn body(frames: impl IntoIterator<Item = Frame<Bytes>>) -> Body {
        Body::new(Frames(frames.into_iter().map(Ok).collect()))
    }

    fn read_all(mut messages: Messages<v1::ProduceRequest>) -> Vec<Result<v1::ProduceRequest, Status>> {
        std::iter::from_fn(|| now(|context| Pin::new(&mut messages).poll_next(context))).collect()
    }

    fn read(frames: impl IntoIterator<Item = Frame<Bytes>>) -> Vec<Result<v1::ProduceRequest, Status>> {
        read_all(Messages::responses(body(frames), BYTES_MAX))
    }

    fn request(batch_bytes: usize) -> v1::ProduceRequest {
        let batch = v1::ProduceBatch { record_batch: vec![1; batch_bytes].into(), ..v1::ProduceBatch::default() };
        v1::ProduceRequest { batches: vec![batch], ..v1::ProduceRequest::default() }
    }

    fn data(requests: &[v1::ProduceRequest]) -> Bytes {
        let sent = frames(produce_body(stream::iter(requests.to_vec())));
        sent.into_iter().flat_map(|frame| frame.into_data().unwrap()).collect()
    }

    fn trailers(status: &Status) -> Frame<Bytes> {
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers).unwrap();
        Frame::trailers(trailers)
    }

    #[test]
    fn messages_are_received_however_they_are_split() {
        let requests = [request(1), v1::ProduceRequest::default(), request(40_000), request(300)];
        let sent = data(&requests);
        for piece_bytes in [1, 2, 3, 4, 5, 6, 7, 300, 16_384, sent.len()] {
            let pieces = sent.chunks(piece_bytes).map(|piece| Frame::data(Bytes::copy_from_slice(piece)));
            let received = read(pieces.chain([trailers(&Status::ok(""))]));
            let received: Vec<_> = received.into_iter().map(Result::unwrap).collect();
            assert_eq!(received, requests, "in pieces of {piece_bytes} bytes");
        }
    }

    #[test]
    fn a_large_batch_is_not_copied_from_end_to_end() {
        let batch = Bytes::from(vec![1; 100_000]);
        let at = batch.as_ptr();
        let batches = vec![v1::ProduceBatch { record_batch: batch, ..v1::ProduceBatch::default() }];
        let sent =
            frames(produce_body(stream::iter([v1::ProduceRequest { batches, ..v1::ProduceRequest::default() }])));
        let mut received = read_all(Messages::requests(body(sent), 2 * BYTES_MAX));
        let batch = received.pop().unwrap().unwrap().batches.pop().unwrap().record_batch;
        assert_eq!(batch.as_ptr(), at);
        assert!(batch.try_into_mut().is_ok(), "the leader can write the offset into the batch");
    }

    #[test]
    fn requests_end_without_a_status_but_not_within_a_message() {
        let sent = data(&[request(100), request(50)]);
        let received = |frame: Bytes| read_all(Messages::requests(body([Frame::data(frame)]), BYTES_MAX));
        let whole: Vec<_> = received(sent.clone()).into_iter().map(Result::unwrap).collect();
        assert_eq!(whole, [request(100), request(50)]);
        let cut = received(sent.slice(..sent.len() - 1)).pop().unwrap().unwrap_err();
        assert_eq!(cut.code(), Code::Internal);
        let mut nonsense = HeaderMap::new();
        nonsense.insert("grpc-status", "7".parse().unwrap());
        nonsense.insert("grpc-status-details-bin", "!".parse().unwrap());
        assert_eq!(read_all(Messages::requests(body([Frame::trailers(nonsense)]), BYTES_MAX)).len(), 0);
    }

    #[test]
    fn small_messages_are_sent_together() {
        let sent = frames(produce_body(stream::iter([request(10), request(10), request(10)])));
        assert_eq!(sent.len(), 1);
    }

    #[test]
    fn an_error_is_returned_once_and_ends_the_stream() {
        let sent = data(&[request(100)]);
        let code = |frames: Vec<Frame<Bytes>>| {
            let mut received = read(frames);
            let last = received.pop().and_then(Result::err).map(|status| status.code());
            assert!(received.iter().all(Result::is_ok));
            last
        };
        let whole = || Frame::data(sent.clone());
        let ok = || trailers(&Status::ok(""));
        assert_eq!(code(vec![whole(), ok()]), None);
        assert_eq!(code(vec![whole()]), Some(Code::Unknown));
        assert_eq!(code(vec![whole(), trailers(&Status::aborted("so"))]), Some(Code::Aborted));
        for kept in [1, 5, sent.len() - 1] {
            assert_eq!(code(vec![whole(), Frame::data(sent.slice(..kept)), ok()]), Some(Code::Internal));
        }
        let prefix = |flag: u8, length: usize| {
            Frame::data(Bytes::from([&[flag][..], &u32::try_from(length).unwrap().to_be_bytes()].concat()))
        };
        assert_eq!(code(vec![prefix(1, 0), whole()]), Some(Code::Internal));
        assert_eq!(code(vec![prefix(0, BYTES_MAX + 1), whole()]), Some(Code::ResourceExhausted));
        assert_eq!(code(vec![prefix(0, 1), Frame::data(Bytes::from_static(&[0xff])), whole()]), Some(Code::Internal));
    }

    #[test]
    fn responses_end_with_the_status_of_the_call() {
        let responses = [Ok(v1::FetchResponse::default()), Err(Status::not_found("that"))];
        let sent = frames(fetch_body(stream::iter(responses)));
        let status = |frame: &Frame<Bytes>| frame.trailers_ref().and_then(Status::from_header_map).map(|it| it.code());
        assert_eq!(sent.iter().map(status).collect::<Vec<_>>(), [None, Some(Code::NotFound)]);
        let ended = frames(fetch_body(stream::empty()));
        assert_eq!(ended.iter().map(status).collect::<Vec<_>>(), [Some(Code::Ok)]);
    }
}
