//! The open streams of a producer or consumer, at most one to each broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{Stream, stream};
use tidelog_proto::ids::BrokerId;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use crate::CallError;
use crate::metadata::Route;

/// The id of a stream. Each new stream to a broker gets a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct StreamId(pub(crate) u64);

/// The open streams to the brokers. Each stream carries requests of type `R`. Dropping this value aborts all streams.
#[derive(Debug)]
pub(crate) struct BrokerStreams<R> {
    /// How many requests each stream can queue.
    requests_max: usize,
    by_broker: BTreeMap<BrokerId, OpenStream<R>>,
    next_id: u64,
}

#[derive(Debug)]
pub(crate) struct OpenStream<R> {
    pub(crate) id: StreamId,
    pub(crate) address: Arc<str>,
    requests: mpsc::Sender<R>,
    pub(crate) task: AbortHandle,
}

impl<R> BrokerStreams<R> {
    pub(crate) const fn new(requests_max: usize) -> Self {
        Self { requests_max, by_broker: BTreeMap::new(), next_id: 0 }
    }

    /// Starts a stream to the broker of `route`. Calls `run` with the new stream's id and request queue, and spawns the
    /// returned future.
    ///
    /// Also returns the broker's previous stream, if any. The previous stream ends after its last request, unless it is
    /// aborted.
    pub(crate) fn start<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        route: &Route,
        run: impl FnOnce(StreamId, mpsc::Receiver<R>) -> F,
    ) -> (StreamId, Option<OpenStream<R>>) {
        let id = StreamId(self.next_id);
        self.next_id += 1;
        let (requests, receiver) = mpsc::channel(self.requests_max);
        let task = tokio::spawn(run(id, receiver)).abort_handle();
        let open = OpenStream { id, address: Arc::clone(&route.address), requests, task };
        (id, self.by_broker.insert(route.broker, open))
    }

    /// Returns the open stream to `route.broker`. Returns `None` if there is no stream, or if the stream was opened to
    /// an address other than `route.address`.
    pub(crate) fn to(&self, route: &Route) -> Option<&OpenStream<R>> {
        self.by_broker.get(&route.broker).filter(|open| open.address == route.address)
    }

    /// Returns the address of a stream's broker, for error messages. It is empty if the stream was removed.
    pub(crate) fn address(&self, stream: StreamId) -> String {
        self.find(stream).map_or_default(|open| open.address.to_string())
    }

    /// Checks whether a stream has room for a request.
    pub(crate) fn has_room(&self, stream: StreamId) -> bool {
        self.find(stream).is_some_and(OpenStream::has_room)
    }

    /// Queues a request on a stream. The caller must check `has_room` first. Returns false if the stream has ended.
    pub(crate) fn send(&self, stream: StreamId, request: R) -> bool {
        self.find(stream).is_some_and(|open| open.requests.try_send(request).is_ok())
    }

    /// Removes a stream, and aborts it if it is still running.
    pub(crate) fn remove(&mut self, stream: StreamId) {
        self.by_broker.retain(|_, open| {
            if open.id == stream {
                open.task.abort();
            }
            open.id != stream
        });
    }

    /// Closes the sending side of all streams. Each stream ends once the broker has processed its queued requests.
    pub(crate) fn close_requests(&mut self) {
        for open in self.by_broker.values_mut() {
            open.requests = mpsc::channel(1).0;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_broker.is_empty()
    }

    fn find(&self, stream: StreamId) -> Option<&OpenStream<R>> {
        self.by_broker.values().find(|open| open.id == stream)
    }
}

impl<R> OpenStream<R> {
    /// Checks whether the stream has room for a request. Returns false if the stream has ended; the stream's task will
    /// soon report it as lost.
    pub(crate) fn has_room(&self) -> bool {
        !self.requests.is_closed() && self.requests.capacity() > 0
    }
}

impl<R> Drop for BrokerStreams<R> {
    fn drop(&mut self) {
        for open in self.by_broker.values() {
            open.task.abort();
        }
    }
}

/// Converts a request queue into the request stream of a gRPC call. Calls `taken` for every request that leaves the
/// queue, with whether the queue may have been full.
pub(crate) fn requests<R>(mut queue: mpsc::Receiver<R>, taken: impl Fn(bool)) -> impl Stream<Item = R> {
    stream::poll_fn(move |context| {
        let polled = queue.poll_recv(context);
        if polled.is_ready() {
            taken(queue.capacity() <= 1);
        }
        polled
    })
}

/// Returns the error to report when the broker closes a stream without an error status.
pub(crate) fn ended_by_broker(address: &str) -> CallError {
    CallError::Unreachable { address: address.to_owned(), reason: "the broker ended the stream".to_owned() }
}
