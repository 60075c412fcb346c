//! `Fetch` streams: one to each broker that the consumer reads from, opened on demand and removed after a failure.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_proto::api::v1;
use tidelog_proto::batch::RecordBatch;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{Offset, PartitionId, TopicName};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::step::{CloseReason, FetchEvent, FetchStreams, Stale};
use crate::cluster::Cluster;
use crate::connection::broker_streams::{BrokerStreams, StreamId, ended_by_broker, requests};
use crate::consumer::shared::{ConsumerShared, wake_reader};
use crate::metadata::{Metadata, Route};
use crate::{CallError, ConsumeError};

/// How many requests a stream can queue. While the queue is full, the fetcher holds back further requests.
const REQUESTS_MAX: usize = 16;

/// How long brokers may refuse the credentials before the consumer fails. That leaves time to read a renewed file of
/// credentials.
const REFUSED_MAX: Duration = Duration::from_secs(3);

/// When a broker first refused the credentials; `None` if one has accepted a stream since. Shared by the streams.
type RefusedSince = Mutex<Option<Instant>>;

/// The open fetch streams, and the metadata that says which broker to fetch from.
pub(crate) struct OpenFetchStreams {
    cluster: Arc<Cluster>,
    shared: Arc<ConsumerShared>,
    lost: mpsc::Sender<(StreamId, CallError)>,
    pub(crate) open: BrokerStreams<v1::FetchRequest>,
    /// The metadata snapshot that the current call of `Fetcher::step` uses to find brokers.
    pub(crate) metadata: Arc<Metadata>,
    /// The consumer's rack, if set. Replicas in the same rack are preferred for reading.
    rack: Option<Arc<str>>,
    refused_since: Arc<RefusedSince>,
}

impl OpenFetchStreams {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        shared: Arc<ConsumerShared>,
        lost: mpsc::Sender<(StreamId, CallError)>,
        rack: Option<Arc<str>>,
    ) -> Self {
        let open = BrokerStreams::new(REQUESTS_MAX);
        let metadata = Arc::default();
        let refused_since = Arc::default();
        Self { cluster, shared, lost, open, metadata, rack, refused_since }
    }

    fn start(&mut self, route: &Route) -> StreamId {
        let cluster = Arc::clone(&self.cluster);
        let shared = Arc::clone(&self.shared);
        let lost = self.lost.clone();
        let address = Arc::clone(&route.address);
        let refused_since = Arc::clone(&self.refused_since);
        let (id, old) = self.open.start(route, |id, queue| async move {
            let ended = run(&cluster, &shared, id, &address, queue, &refused_since).await;
            if let Err(error @ CallError::Refused { error: refusal, .. }) = &ended
                && refusal.code == Some(ErrorCode::AuthenticationFailed)
                && refused_since.lock().get_or_insert_with(Instant::now).elapsed() >= REFUSED_MAX
            {
                shared.fail(ConsumeError::Cluster(error.clone()));
            }
            // Report the end of the stream to the fetch task. Sending fails only if that task has ended.
            let _ = lost.send((id, ended.err().unwrap_or_else(|| ended_by_broker(&address)))).await;
        });

        if let Some(old) = old {
            old.task.abort();
            let reason = "the broker has another address now".to_owned();
            let error = CallError::Unreachable { address: old.address.to_string(), reason };
            // Spawn a task to report the replaced stream as lost. The current task must not do that itself: it reads
            // the `lost` queue, so waiting for room there would deadlock.
            let lost = self.lost.clone();
            tokio::spawn(async move {
                let _ = lost.send((old.id, error)).await;
            });
        }
        id
    }
}

impl FetchStreams for OpenFetchStreams {
    fn route(&self, topic: &TopicName, partition: PartitionId, from_leader: bool) -> Option<Route> {
        match &self.rack {
            Some(rack) if !from_leader => self.metadata.route_near(topic, partition, rack),
            _ => self.metadata.route(topic, partition),
        }
    }

    fn stream(&mut self, route: &Route) -> Option<StreamId> {
        match self.open.to(route) {
            Some(open) => open.has_room().then_some(open.id),
            None => Some(self.start(route)),
        }
    }

    fn has_room(&self, stream: StreamId) -> bool {
        self.open.has_room(stream)
    }

    fn broker_count(&self) -> usize {
        self.metadata.brokers().count()
    }
}

/// Sends requests and handles responses until the stream ends.
async fn run(
    cluster: &Cluster,
    shared: &Arc<ConsumerShared>,
    id: StreamId,
    address: &str,
    queue: mpsc::Receiver<v1::FetchRequest>,
    refused_since: &RefusedSince,
) -> Result<(), CallError> {
    let taken = Arc::clone(shared);
    // Wake the fetcher even if the queue had room: it starts the timeout of a request in the step after sending it.
    let outgoing = requests(queue, move |_| taken.wake.notify_one());
    let (place, mut responses) = cluster.connections.fetch(address, outgoing).await?;
    *refused_since.lock() = None;

    let failed = |status| cluster.connections.error(address, &status);
    while let Some(response) = cluster.connections.awaited(&place, responses.message()).await.map_err(failed)? {
        for item in response.items {
            let fetch_id = item.fetch_id;
            let generation = item.generation;
            let Some(event) = read(item) else { continue };
            if let Some(stale) = take(shared, id, fetch_id, generation, event) {
                if let Some(leader) = stale.error.leader() {
                    cluster.metadata.take_hint(&stale.topic, stale.partition, leader);
                }
                cluster.metadata.refresh_soon(vec![stale.topic]);
            }
        }
    }
    Ok(())
}

/// Passes an event to the fetcher, and wakes the consumer. If the event shows that the cached leader is stale, returns
/// the affected partition.
fn take(shared: &ConsumerShared, stream: StreamId, fetch_id: u32, generation: u32, event: FetchEvent) -> Option<Stale> {
    let has_batches = matches!(event, FetchEvent::Batches { .. });
    let mut state = shared.state.lock();
    let taken = state.fetcher.take(stream, fetch_id, generation, event, shared.moment());
    wake_reader(state);
    if !has_batches {
        // The start offset is known now, or may never be. Wake the group member's task, which waits to commit it.
        shared.member_wake.notify_one();
    }
    shared.wake.notify_one();
    taken
}

/// Decodes an event and checks its batches, outside any lock. Returns `None` for an event type that only newer brokers
/// know.
fn read(item: v1::FetchItem) -> Option<FetchEvent> {
    match item.item? {
        v1::fetch_item::Item::Opened(opened) => Some(FetchEvent::Opened {
            position: Offset::new(opened.position),
            high_watermark: Offset::new(opened.high_watermark),
        }),
        v1::fetch_item::Item::Batches(batches) => {
            let bytes = batches.record_batches.iter().map(bytes::Bytes::len).sum();
            let checked = batches.record_batches.into_iter().map(|batch| RecordBatch::parse(batch)?.verified());
            Some(FetchEvent::Batches {
                bytes,
                batches: checked.collect(),
                next_offset: batches.next_offset.map(Offset::new),
                high_watermark: Offset::new(batches.high_watermark),
            })
        }
        v1::fetch_item::Item::Closed(closed) => Some(FetchEvent::Closed(match closed.reason() {
            v1::FetchCloseReason::EndReached => CloseReason::EndReached,
            v1::FetchCloseReason::Requested => CloseReason::Requested,
            v1::FetchCloseReason::Failed | v1::FetchCloseReason::Unspecified => {
                CloseReason::Failed(closed.error.unwrap_or_default().into())
            }
        })),
    }
}
