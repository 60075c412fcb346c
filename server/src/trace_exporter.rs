//! Exports spans to an OpenTelemetry collector. No request waits for the export.
//!
//! The exporter uses `tonic` directly, as the broker already depends on it. OpenTelemetry's libraries would add ten
//! crates, a thread, and a queue that drops spans without counting them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use tidelog_broker::metrics::Metrics;
use tidelog_broker::trace::{SpanQueue, text};
use tidelog_proto::api::otlp::trace_service_client::TraceServiceClient;
use tidelog_proto::api::otlp::{ExportTraceServiceRequest, Resource, ResourceSpans, ScopeSpans, Span};
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::Address;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

/// Maximum number of queued spans: enough for several hundred batches, about 2 MiB.
const SPANS_WAITING_MAX: usize = 4096;

/// Maximum number of spans in one export request.
const SPANS_PER_REQUEST_MAX: usize = 512;

/// How long to wait for a connection to the collector, and for the response to each request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long shutdown waits for the last spans to be exported.
const STOP_WITHIN: Duration = Duration::from_secs(2);

/// The task that exports spans.
#[derive(Debug)]
pub(crate) struct Exporter {
    /// The cluster ID to attach to exported spans. It is set once the broker has joined its cluster; no spans exist
    /// before that.
    cluster_id: Arc<OnceLock<String>>,
    /// Dropping the sender makes the task export all queued spans and end.
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Exporter {
    /// Starts to export queued spans to the collector at `address`, which need not be reachable yet.
    pub(crate) fn start(address: &Address, broker_id: BrokerId, metrics: &Metrics) -> (Self, SpanQueue) {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address is a part of a URI");
        let channel = endpoint.connect_timeout(ANSWER_TIMEOUT).timeout(ANSWER_TIMEOUT).connect_lazy();
        let attributes = vec![
            text("service.name", "tidelog"),
            text("service.version", env!("CARGO_PKG_VERSION")),
            text("service.instance.id", broker_id.to_string()),
        ];
        let cluster_id = Arc::new(OnceLock::new());
        let collector = Collector {
            cluster_id: Arc::clone(&cluster_id),
            client: TraceServiceClient::new(channel),
            resource: Resource { attributes },
            exported: metrics.spans_exported.clone(),
            dropped: metrics.spans_dropped.clone(),
        };
        let (spans, waiting) = mpsc::channel(SPANS_WAITING_MAX);
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(collector.run(waiting, stopped));
        (Self { cluster_id, stop, task }, SpanQueue { spans, dropped: metrics.spans_dropped.clone() })
    }

    /// Sets the cluster ID, which distinguishes brokers of different clusters. Only the first call has an effect.
    pub(crate) fn set_cluster(&self, cluster_id: String) {
        drop(self.cluster_id.set(cluster_id));
    }

    /// Waits until the queued spans are exported, with a short timeout.
    pub(crate) async fn stop(self) {
        let Self { stop, mut task, .. } = self;
        drop(stop);
        if timeout(STOP_WITHIN, &mut task).await.is_err() {
            task.abort();
        }
    }
}

/// The client of the collector.
struct Collector {
    client: TraceServiceClient<Channel>,
    /// Describes this broker.
    resource: Resource,
    cluster_id: Arc<OnceLock<String>>,
    exported: Counter,
    dropped: Counter,
}

impl Collector {
    /// Exports queued spans. Once `stopped` resolves, exports the remaining spans and returns.
    async fn run(mut self, mut waiting: mpsc::Receiver<Span>, mut stopped: oneshot::Receiver<()>) {
        let (mut spans, mut is_unreachable) = (Vec::new(), false);
        loop {
            let count = tokio::select! {
                count = waiting.recv_many(&mut spans, SPANS_PER_REQUEST_MAX) => count as u64,
                _ = &mut stopped, if !waiting.is_closed() => {
                    waiting.close();
                    continue;
                }
            };
            if count == 0 {
                return;
            }
            // If the export fails, do not resend its spans: that would delay later ones.
            let rejected = match self.export(std::mem::take(&mut spans)).await {
                Ok(rejected) => {
                    if std::mem::replace(&mut is_unreachable, false) {
                        tracing::info!("otlp_endpoint reachable again, exporting spans");
                    }
                    rejected.min(count)
                }
                Err(status) => {
                    if !std::mem::replace(&mut is_unreachable, true) {
                        tracing::warn!(error = %status.message(), "otlp_endpoint unreachable, dropping spans");
                    }
                    count
                }
            };
            self.exported.inc_by(count - rejected);
            self.dropped.inc_by(rejected);
        }
    }

    /// Exports spans; returns how many the collector rejected.
    async fn export(&mut self, spans: Vec<Span>) -> Result<u64, Status> {
        let mut resource = self.resource.clone();
        resource.attributes.extend(self.cluster_id.get().map(|id| text("service.namespace", id)));
        let resource_spans = ResourceSpans { resource: Some(resource), scope_spans: vec![ScopeSpans { spans }] };
        let request = ExportTraceServiceRequest { resource_spans: vec![resource_spans] };
        let response = self.client.export(request).await?.into_inner();
        Ok(response.partial_success.map_or(0, |partial| u64::try_from(partial.rejected_spans).unwrap_or(0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn spans_lost_to_an_unreachable_collector_are_counted() {
        let metrics = Metrics::default();
        // Nothing listens on this port, so the collector is unreachable.
        let address = Address::new("127.0.0.1:9").unwrap();
        let (exporter, spans) = Exporter::start(&address, BrokerId::new(1), &metrics);
        for _ in 0..SPANS_WAITING_MAX + 5 {
            spans.put(Span::default());
        }
        assert_eq!(metrics.spans_dropped.get(), 5, "the queue is full");
        exporter.stop().await;
        assert_eq!(metrics.spans_dropped.get(), SPANS_WAITING_MAX as u64 + 5);
        assert_eq!(metrics.spans_exported.get(), 0);
    }
}
