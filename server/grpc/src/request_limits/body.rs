//! Checks the messages of a request body against the size limits. Also pauses reading while the connection has too many
//! bytes of unprocessed messages.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::{fmt, mem};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::Request;
use http_body::{Frame, SizeHint};
use tidelog_broker::connections::Caller;
use tidelog_broker::connections::receive_budget::ReceiveBudget;
use tidelog_broker::limits::{ELEMENTS_MAX, MESSAGE_BYTES_MAX, PEER_ELEMENTS_MAX};
use tidelog_broker::reply_error;
use tidelog_port::listener::peer_connection::PEER_PATH;
use tidelog_proto::api::{FILE_DESCRIPTOR_SET, PEER_DESCRIPTOR_SET, may_hold};
use tidelog_raft::peers::PEER_MESSAGE_BYTES_MAX;
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;
use tonic::body::Body;

use crate::access_layer::Unauthenticated;
use crate::request_limits::element_count::{MessageLimits, MessageScan, TooMuch};
use crate::request_limits::schema::MessageShapes;
use crate::status::status;

/// A request body whose messages are checked.
struct ScannedBody {
    body: Body,
    scan: MessageScan,
    /// The connection's limit on received but unprocessed bytes. `None` for requests from other brokers, which are
    /// exempt.
    budget: Option<ReceiveBudget>,
    /// Reserves the current message's size in the receive budget. It is released when the session polls for the next
    /// message. By then, the session has processed this message or charged its batches to the in-flight budget.
    permit: Option<OwnedSemaphorePermit>,
    /// The first frame of a message, held until the receive budget has room. Nothing more is read meanwhile.
    held: Option<Held>,
    /// Bytes that arrived after the end of the current message. They are held back until that message is processed.
    rest: Bytes,
    /// The size of the frame that `rest` is a slice of. The whole frame stays in memory as long as `rest` does.
    rest_holds_bytes: usize,
}

/// A frame that is held back while it waits for room in the receive budget.
struct Held {
    frame: Frame<Bytes>,
    permit: BoxFuture<'static, Option<OwnedSemaphorePermit>>,
}

const API_LIMITS: MessageLimits = MessageLimits { bytes_max: MESSAGE_BYTES_MAX, elements_max: ELEMENTS_MAX };

/// The limits for calls that any caller may make.
const UNAUTHENTICATED_LIMITS: MessageLimits = MessageLimits { bytes_max: 4 * 1024, elements_max: 1024 };

/// The limits for calls between brokers.
const PEER_LIMITS: MessageLimits = MessageLimits { bytes_max: PEER_MESSAGE_BYTES_MAX, elements_max: PEER_ELEMENTS_MAX };

/// Returns a function that adds the checks to a request.
pub(crate) fn scan_requests() -> impl Fn(Request<Body>) -> Request<Body> + Clone + Send + Sync + 'static {
    let shapes = Arc::new(MessageShapes::new(&[FILE_DESCRIPTOR_SET, PEER_DESCRIPTOR_SET]));
    move |request| {
        let Some(shape) = shapes.request(request.uri().path()) else { return request };
        let is_peer = request.uri().path().starts_with(PEER_PATH);
        let limits = match request.extensions().get::<Unauthenticated>() {
            Some(_) => UNAUTHENTICATED_LIMITS,
            None if is_peer => PEER_LIMITS,
            None => API_LIMITS,
        };
        let scan = MessageScan::new(Arc::clone(&shapes), shape, limits);
        let caller = request.extensions().get::<Caller>();
        let budget = caller.map_or_else(ReceiveBudget::default, |caller| caller.receive_budget.clone());
        let budget = (!is_peer).then_some(budget);
        let (permit, held, rest, rest_holds_bytes) = (None, None, Bytes::new(), 0);
        request.map(|body| Body::new(ScannedBody { body, scan, budget, permit, held, rest, rest_holds_bytes }))
    }
}

impl http_body::Body for ScannedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.held.is_none() {
            if self.scan.is_between_messages() {
                self.permit = None;
            }
            let (mut frame, rest_holds_bytes) = if self.rest.is_empty() {
                match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                    Some(Ok(frame)) => (frame, None),
                    other => return Poll::Ready(other),
                }
            } else {
                (Frame::data(mem::take(&mut self.rest)), Some(self.rest_holds_bytes))
            };
            if let Some(bytes) = frame.data_mut() {
                let holds_bytes = rest_holds_bytes.unwrap_or(bytes.len());
                match self.scan.feed(bytes) {
                    Ok(taken) => {
                        self.rest = bytes.split_off(taken);
                        self.rest_holds_bytes = holds_bytes;
                    }
                    Err(too_much) => return Poll::Ready(Some(Err(refusal(too_much)))),
                }
                if !may_hold(bytes.len(), holds_bytes) {
                    // Copy the message out of its HTTP/2 frame. A slice would keep the whole frame in memory.
                    *bytes = Bytes::copy_from_slice(bytes);
                }
            }
            let Some(message_bytes) = self.scan.take_begun() else { return Poll::Ready(Some(Ok(frame))) };
            let Some(budget) = self.budget.clone() else { return Poll::Ready(Some(Ok(frame))) };
            self.held = Some(Held { frame, permit: budget.acquire(message_bytes).boxed() });
        }
        let Some(held) = &mut self.held else { return Poll::Pending };
        self.permit = ready!(held.permit.poll_unpin(context));
        Poll::Ready(self.held.take().map(|held| Ok(held.frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.held.is_none() && self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl fmt::Debug for ScannedBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScannedBody").field("scan", &self.scan).finish_non_exhaustive()
    }
}

fn refusal(too_much: TooMuch) -> Status {
    match too_much {
        TooMuch::Bytes { actual, allowed } => {
            let limit = reply_error::limit("message_bytes_max", allowed as u64, Some(actual as u64), false);
            status(reply_error::too_large_message(format!("message of {actual} bytes is above {allowed}"), limit))
        }
        TooMuch::Elements { allowed } => {
            let limit = reply_error::limit("message_elements_max", allowed as u64, None, false);
            status(reply_error::too_large_message(format!("message has more than {allowed} elements"), limit))
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full};
    use tidelog_broker::connections::origin::Origin;
    use tidelog_broker::limits::ORDINARY_MESSAGE_BYTES_MAX;

    use super::*;
    use crate::testing::{config, data_plane};

    /// Returns the `Caller` of a new connection, with unused budgets.
    fn caller() -> Caller {
        let origin = Arc::new(Origin::new([127, 0, 0, 1].into(), false, None));
        Caller { origin, budget: data_plane(config()).in_flight_budget(), receive_budget: ReceiveBudget::default() }
    }

    /// Returns the prefix of a message of this length.
    fn prefix(length: usize) -> Vec<u8> {
        [&[0][..], &u32::try_from(length).unwrap().to_be_bytes()].concat()
    }

    /// Builds a `Produce` request with `body`, as if it had arrived on `connection`.
    fn produce(connection: &Caller, body: Vec<u8>) -> Request<Body> {
        let body = Body::new(Full::new(Bytes::from(body)).map_err(|never| match never {}));
        let mut request = Request::new(body);
        *request.uri_mut() = "/tidelog.v1.Broker/Produce".parse().unwrap();
        request.extensions_mut().insert(connection.clone());
        scan_requests()(request)
    }

    /// Returns a request that announces a message of `length` bytes, but contains only its gRPC prefix.
    fn begun(connection: &Caller, length: usize) -> Request<Body> {
        produce(connection, prefix(length))
    }

    fn arrives(call: &mut Request<Body>) -> bool {
        call.body_mut().frame().now_or_never().is_some()
    }

    /// Returns the next chunk of the request's body. Panics if none is ready.
    fn next(call: &mut Request<Body>) -> Bytes {
        call.body_mut().frame().now_or_never().unwrap().unwrap().unwrap().into_data().unwrap()
    }

    #[test]
    fn third_large_message_waits_for_memory_and_small_ones_never_do() {
        let connection = caller();
        let mut whole =
            produce(&connection, [prefix(ORDINARY_MESSAGE_BYTES_MAX), vec![0; ORDINARY_MESSAGE_BYTES_MAX]].concat());
        let mut others = [(); 2].map(|()| begun(&connection, ORDINARY_MESSAGE_BYTES_MAX));
        assert!(arrives(&mut whole) && arrives(&mut others[0]));
        assert!(!arrives(&mut others[1]));
        assert!(arrives(&mut begun(&connection, 64 * 1024)));
        assert!(arrives(&mut begun(&caller(), ORDINARY_MESSAGE_BYTES_MAX)), "another connection has its own memory");

        // Polling for the next message releases the first message's memory, so the waiting request can now proceed.
        assert!(whole.body_mut().frame().now_or_never().unwrap().is_none());
        assert!(arrives(&mut others[1]));
    }

    #[test]
    fn message_in_the_same_frame_as_the_previous_one_waits_for_it() {
        let largest = prefix(ORDINARY_MESSAGE_BYTES_MAX);
        let connection = caller();
        let mut call = produce(&connection, [prefix(0), largest.clone()].concat());
        assert_eq!(next(&mut call), prefix(0));
        // Releasing the first message must not release the memory of the second.
        assert_eq!(next(&mut call), largest);
        let mut others = [(); 2].map(|()| begun(&connection, ORDINARY_MESSAGE_BYTES_MAX));
        assert!(arrives(&mut others[0]) && !arrives(&mut others[1]));
    }

    #[test]
    fn message_does_not_keep_its_frame_in_memory() {
        let message = [0; 5];
        let bytes = [message, message].concat();
        let at = bytes.as_ptr_range();
        let mut call = produce(&caller(), bytes);
        for _ in 0..2 {
            let part = next(&mut call);
            assert!(!at.contains(&part.as_ptr()) && part == message[..]);
        }
    }

    #[test]
    fn ended_call_releases_its_memory() {
        let connection = caller();
        let mut calls = [(); 3].map(|()| begun(&connection, ORDINARY_MESSAGE_BYTES_MAX));
        assert!(arrives(&mut calls[0]) && arrives(&mut calls[1]) && !arrives(&mut calls[2]));
        let [first, _, mut third] = calls;
        drop(first);
        assert!(arrives(&mut third));
    }
}
