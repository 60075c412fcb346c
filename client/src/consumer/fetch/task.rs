//! The fetch task of a consumer: does the I/O that the fetcher requests.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::credit::StreamId;
use super::stream::OpenFetchStreams;
use crate::cluster::Cluster;
use crate::consumer::shared::{ConsumerShared, wake_reader};
use crate::metadata::Metadata;
use crate::{CallError, ConsumeError};

/// The capacity of the channel that reports lost streams. There is only one stream per broker, so a small capacity is
/// enough.
const LOST_MAX: usize = 16;

/// How long the task sleeps if nothing is due.
const IDLE: Duration = Duration::from_secs(3600);

/// The fetch task, with the state that it does not share with the consumer.
pub(crate) struct FetchTask {
    cluster: Arc<Cluster>,
    shared: Arc<ConsumerShared>,
    streams: OpenFetchStreams,
    lost: mpsc::Receiver<(StreamId, CallError)>,
    changes: watch::Receiver<Arc<Metadata>>,
}

impl FetchTask {
    pub(crate) fn new(cluster: Arc<Cluster>, shared: Arc<ConsumerShared>, rack: Option<Arc<str>>) -> Self {
        let (sender, lost) = mpsc::channel(LOST_MAX);
        let streams = OpenFetchStreams::new(Arc::clone(&cluster), Arc::clone(&shared), sender, rack);
        Self { changes: cluster.metadata.changes(), cluster, shared, streams, lost }
    }

    pub(crate) async fn run(mut self) {
        while !self.shared.state.lock().is_closed {
            let due = self.step();
            let wakes_at = due.map_or_else(|| Instant::now() + IDLE, |due| self.shared.started + due);
            tokio::select! {
                () = self.shared.wake.notified() => {}
                Some((stream, _)) = self.lost.recv() => self.stream_lost(stream),
                Ok(()) = self.changes.changed() => {}
                () = sleep_until(wakes_at) => {}
            }
        }
    }

    /// Does all work that is due. Returns the time of the next step.
    fn step(&mut self) -> Option<Duration> {
        let metadata = Arc::clone(&self.changes.borrow_and_update());
        let mut state = self.shared.state.lock();
        // Fail if another cluster has replaced this one. A group member skips this check: it detects the replacement
        // when it connects to its coordinator.
        if let Some(error) = metadata.replacement().filter(|_| !state.fetcher.is_member) {
            drop(state);
            self.shared.fail(ConsumeError::Cluster(error.clone()));
            return None;
        }

        self.streams.metadata = metadata;
        let step = state.fetcher.step(self.shared.moment(), &mut self.streams);
        // Wake the consumer: the application must learn if a partition has finished or failed in this step.
        wake_reader(state);

        for (stream, request) in step.requests {
            if !self.streams.open.send(stream, request) {
                self.stream_lost(stream);
            }
        }
        for stream in step.idle {
            self.streams.open.remove(stream);
        }
        for stream in step.stuck {
            self.stream_lost(stream);
        }
        if !step.unrouted.is_empty() {
            self.cluster.metadata.hint(step.unrouted.into_iter().collect(), true);
        }
        step.wakes_at
    }

    /// Handles the loss of a stream. A later step reopens its partitions, after a backoff.
    fn stream_lost(&mut self, stream: StreamId) {
        self.streams.open.remove(stream);
        let topics = self.shared.state.lock().fetcher.stream_lost(stream, self.shared.moment());
        self.shared.wake.notify_one();
        if !topics.is_empty() {
            crate::events::stream_lost("consumer", &"the broker has closed it, or does not answer");
            self.cluster.metadata.refresh_soon(topics.into_iter().collect());
        }
    }
}
