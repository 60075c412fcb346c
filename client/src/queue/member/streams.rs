//! The `Consume` streams of a member, at most one to each broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::stream;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::consume_request::Step;
use tidelog_proto::api::v1::queues_client::QueuesClient;
use tidelog_proto::ids::BrokerId;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http;
use tower::ServiceExt as _;

use super::liveness::Liveness;
use crate::CallError;
use crate::connection::broker_streams::ended_by_broker;
use crate::connection::channel::{Channel, MESSAGE_BYTES_MAX};
use crate::connection::pool::{Connections, Pings};

/// The capacity of the event channel that all streams share. While it is full, they stop reading from their brokers.
pub(super) const EVENTS_MAX: usize = 64;

/// A message received on a stream, or a notice that the stream has ended.
pub(super) struct Event {
    pub(super) broker: BrokerId,
    stream: u64,
    pub(super) message: Result<v1::ConsumeResponse, CallError>,
}

pub(super) struct Streams {
    connections: Arc<Connections>,
    open: BTreeMap<BrokerId, Stream>,
    last_id: u64,
    sender: mpsc::Sender<Event>,
    pub(super) events: mpsc::Receiver<Event>,
}

/// An open `Consume` stream to one broker. Dropping it aborts the gRPC call.
struct Stream {
    id: u64,
    address: Arc<str>,
    /// The requests to send. The channel can be unbounded: a broker that stops reading receives no new credit, so the
    /// prefetch limits how many settlements can pile up.
    requests: mpsc::UnboundedSender<v1::ConsumeRequest>,
    liveness: Arc<Liveness>,
    task: AbortHandle,
}

impl Streams {
    pub(super) fn new(connections: Arc<Connections>) -> Self {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        Self { connections, open: BTreeMap::new(), last_id: 0, sender, events }
    }

    pub(super) fn brokers(&self) -> Vec<BrokerId> {
        self.open.keys().copied().collect()
    }

    /// Returns the address that the stream to `broker` is connected to, or `None` if there is no such stream.
    pub(super) fn address(&self, broker: BrokerId) -> Option<&Arc<str>> {
        self.open.get(&broker).map(|stream| &stream.address)
    }

    /// Checks whether an event belongs to an open stream.
    pub(super) fn is_current(&self, event: &Event) -> bool {
        self.open.get(&event.broker).is_some_and(|stream| stream.id == event.stream)
    }

    pub(super) fn open(&mut self, broker: BrokerId, address: Arc<str>, open: v1::ConsumeOpen) {
        self.last_id += 1;
        let id = self.last_id;
        let (requests, receiver) = mpsc::unbounded_channel();
        let liveness = Arc::default();
        let call = Call {
            connections: Arc::clone(&self.connections),
            broker,
            stream: id,
            address: Arc::clone(&address),
            probes: requests.clone(),
            liveness: Arc::clone(&liveness),
            events: self.sender.clone(),
        };
        let task = tokio::spawn(async move { call.report(Err(call.run(receiver).await)).await }).abort_handle();
        self.open.insert(broker, Stream { id, address, requests, liveness, task });
        self.send(broker, Step::Open(open));
    }

    pub(super) fn send(&self, broker: BrokerId, step: Step) {
        if let Some(stream) = self.open.get(&broker) {
            stream.liveness.note_request();
            // Sending fails if the stream has ended. The error can be ignored, because the stream reports its end as an
            // event.
            drop(stream.requests.send(v1::ConsumeRequest { step: Some(step) }));
        }
    }

    pub(super) fn close(&mut self, broker: BrokerId) {
        self.open.remove(&broker);
    }

    /// Leaves the queue on all brokers, and waits until they have ended their streams.
    pub(super) async fn leave(&mut self) {
        self.open.keys().for_each(|broker| self.send(*broker, Step::Leave(v1::ConsumeLeave {})));
        while !self.open.is_empty()
            && let Some(event) = self.events.recv().await
        {
            if event.message.is_err() && self.is_current(&event) {
                self.close(event.broker);
            }
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The background task that runs the gRPC call of one stream.
struct Call {
    connections: Arc<Connections>,
    broker: BrokerId,
    stream: u64,
    address: Arc<str>,
    probes: mpsc::UnboundedSender<v1::ConsumeRequest>,
    liveness: Arc<Liveness>,
    events: mpsc::Sender<Event>,
}

impl Call {
    /// Runs the call, and returns why it has ended.
    async fn run(&self, requests: mpsc::UnboundedReceiver<v1::ConsumeRequest>) -> CallError {
        let place = match self.connections.place(&self.address, Pings::Off) {
            Ok(place) => place,
            Err(error) => return error,
        };
        // The probe is an empty settlement message, which brokers answer at once. Real settlements never use its
        // sequence number, 0, so the answers cannot be confused.
        let probe = || drop(self.probes.send(v1::ConsumeRequest { step: Some(Step::Settle(Default::default())) }));
        let settings = self.connections.settings;
        let idle = || self.connections.close_unused();
        tokio::select! {
            biased;
            ended = self.exchange(place.channel(), requests) => match ended {
                Ok(()) => ended_by_broker(&self.address),
                Err(status) => self.connections.error(&self.address, &status),
            },
            after = self.liveness.broken(settings.keep_alive_interval, settings.connect_timeout, probe, idle) => {
                self.connections.retire(&place);
                CallError::TimedOut { address: self.address.to_string(), after }
            }
        }
    }

    async fn exchange(
        &self,
        channel: Channel,
        mut requests: mpsc::UnboundedReceiver<v1::ConsumeRequest>,
    ) -> Result<(), Status> {
        let liveness = Arc::clone(&self.liveness);
        let watch = move |response: http::Response<Body>| response.map(|body| liveness.watch(body));
        let mut stub = QueuesClient::new(channel.map_response(watch)).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let requests = stream::poll_fn(move |context| requests.poll_recv(context));
        let mut responses = stub.consume(requests).await?.into_inner();
        while let Some(message) = responses.message().await? {
            self.report(Ok(message)).await;
        }
        Ok(())
    }

    async fn report(&self, message: Result<v1::ConsumeResponse, CallError>) {
        // Sending fails only if the consumer's background task has ended, in which case this task is aborted too.
        drop(self.events.send(Event { broker: self.broker, stream: self.stream, message }).await);
    }
}
