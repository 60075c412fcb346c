//! The metrics of the HTTP API. Its records also count in the metrics of their topics and queues.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

#[derive(Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) requests: Counter,
    pub(crate) refused: Counter,
    pub(crate) failed: Counter,
    pub(crate) skipped_records: Counter,
    pub(crate) sockets: Gauge,
    pub(crate) streams: Gauge,
    pub(crate) feeds: Gauge,
    pub(crate) events: Counter,
    pub(crate) unsent_record_bytes: Gauge,
    pub(crate) lagged: Counter,
    pub(crate) resets: Counter,
    pub(crate) stalled: Counter,
    pub(crate) presences: Gauge,
}

impl Metrics {
    pub(crate) fn registered(registry: &tidelog_broker::metrics::Metrics) -> Self {
        Self {
            requests: registry.add("web_requests", "Requests to the HTTP API, and commands of WebSockets"),
            refused: registry.add(
                "web_refused",
                "Requests and commands of the HTTP API that were answered with a status from 400 to 499",
            ),
            failed: registry
                .add("web_failed", "Requests and commands of the HTTP API that were answered with a status from 500"),
            skipped_records: registry.add("web_skipped_records", "Invalid records that `on_invalid=skip` has left out"),
            sockets: registry.add("web_sockets", "Open WebSockets"),
            streams: registry
                .add("web_streams", "Open event streams, subscriptions of WebSockets, and reads that wait"),
            feeds: registry.add("web_feeds", "Topics that the broker follows for its streams"),
            events: registry.add("web_events", "Events sent to streams"),
            unsent_record_bytes: registry
                .add("web_unsent_record_bytes", "Memory of the large records that wait for clients of the HTTP API"),
            lagged: registry.add("web_lagged", "Times that a stream fell behind, and continued from the log"),
            resets: registry.add("web_resets", "Times that a stream was told that it has missed records"),
            stalled: registry
                .add("web_stalled", "Streams and WebSockets that the broker closed because their client did not read"),
            presences: registry.add("web_presences", "Pairs of a subject and a room on this broker"),
        }
    }
}
