//! `Produce` streams: one to each leader, opened on demand and removed after a failure.

use std::sync::Arc;

use tidelog_proto::api::v1;
use tokio::sync::mpsc;

use super::shared::ProducerShared;
use crate::CallError;
use crate::connection::broker_streams::{BrokerStreams, StreamId, ended_by_broker, requests};
use crate::connection::pool::Connections;
use crate::metadata::Route;

/// How many requests a stream can queue: enough to keep the connection busy until the sender task runs again, but few
/// enough that a slow broker delays only its own partitions.
const REQUESTS_MAX: usize = 4;

/// An event that a produce stream reports to the sender task.
#[derive(Debug)]
pub(super) enum StreamEvent {
    Acks(Vec<v1::ProduceAck>),
    /// The stream ended. This is its last event.
    Lost(StreamId, CallError),
}

/// The open streams.
#[derive(Debug)]
pub(super) struct ProduceStreams {
    connections: Arc<Connections>,
    /// The producer's shared state, used to wake the sender task when a stream has room for another request.
    shared: Arc<ProducerShared>,
    events: mpsc::Sender<StreamEvent>,
    pub(super) open: BrokerStreams<v1::ProduceRequest>,
}

impl ProduceStreams {
    pub(super) fn new(
        connections: Arc<Connections>,
        shared: Arc<ProducerShared>,
        events: mpsc::Sender<StreamEvent>,
    ) -> Self {
        Self { connections, shared, events, open: BrokerStreams::new(REQUESTS_MAX) }
    }

    /// Returns the stream to `route.broker`, and opens one if there is none. Returns `None` if the stream has no room
    /// for a request.
    pub(super) fn with_room(&mut self, route: &Route) -> Option<StreamId> {
        match self.open.to(route) {
            Some(open) => open.has_room().then_some(open.id),
            None => Some(self.start(route)),
        }
    }

    fn start(&mut self, route: &Route) -> StreamId {
        let connections = Arc::clone(&self.connections);
        let shared = Arc::clone(&self.shared);
        let events = self.events.clone();
        let address = Arc::clone(&route.address);
        // If the broker's address has changed, the old stream need not be aborted: it ends after its last request.
        let (id, _) = self.open.start(route, |id, queue| async move {
            let ended = run(&connections, &address, queue, shared, &events).await;
            let error = ended.err().unwrap_or_else(|| ended_by_broker(&address));
            // Sending fails only if the sender task has ended, so the error is ignored.
            let _ = events.send(StreamEvent::Lost(id, error)).await;
        });
        id
    }
}

/// Sends requests and receives acks until the stream ends.
async fn run(
    connections: &Connections,
    address: &str,
    queue: mpsc::Receiver<v1::ProduceRequest>,
    shared: Arc<ProducerShared>,
    events: &mpsc::Sender<StreamEvent>,
) -> Result<(), CallError> {
    let outgoing = requests(queue, move |was_full| {
        if was_full {
            shared.wake.notify_one();
        }
    });
    let (place, mut acks) = connections.produce(address, outgoing).await?;
    let failed = |status| connections.error(address, &status);
    while let Some(response) = connections.awaited(&place, acks.message()).await.map_err(failed)? {
        if events.send(StreamEvent::Acks(response.acks)).await.is_err() {
            break;
        }
    }
    Ok(())
}
