//! Traces of single batches, for producers that request them.

mod traced_batch;

pub use traced_batch::{AwaitedBatch, BatchLabels, TracedBatch, text};

use prometheus_client::metrics::counter::Counter;
use tidelog_proto::api::otlp::Span;
use tokio::sync::mpsc;

/// The queue of spans to export. Clones share the same queue.
#[derive(Clone, Debug)]
pub struct SpanQueue {
    pub spans: mpsc::Sender<Span>,
    pub dropped: Counter,
}

impl SpanQueue {
    /// Queues a span, or drops it if the queue is full.
    pub fn put(&self, span: Span) {
        if self.spans.try_send(span).is_err() {
            self.dropped.inc();
        }
    }
}
