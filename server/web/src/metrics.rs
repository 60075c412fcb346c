//! The metrics of the HTTP API. Its records also count in the metrics of their topics and queues.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

tidelog_link::metrics! {
    "web_";
    requests: Counter, "Requests to the HTTP API, and commands of WebSockets";
    refused: Counter, "Requests and commands of the HTTP API that were answered with a status from 400 to 499";
    failed: Counter, "Requests and commands of the HTTP API that were answered with a status from 500";
    sockets: Gauge, "Open WebSockets";
    streams: Gauge, "Open event streams, subscriptions of WebSockets, and reads that wait";
    feeds: Gauge, "Topics that the broker follows for its streams";
    events: Counter, "Events sent to streams";
    unsent_record_bytes: Gauge, "Memory of the large records that wait for clients of the HTTP API";
    lagged: Counter, "Times that a stream fell behind, and continued from the log";
    resets: Counter, "Times that a stream was told that it has missed records";
    stalled: Counter, "Streams and WebSockets that the broker closed because their client did not read";
    presences: Gauge, "Pairs of a subject and a room on this broker";
}
