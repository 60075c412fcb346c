//! The metrics of the listener. Stored queues also have the metrics of native queues and topics.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
pub(crate) use tidelog_link::Counted;

tidelog_link::metrics! {
    "amqp_";
    connections: Gauge, "Open AMQP connections";
    blocked_connections: Gauge, "AMQP connections whose publishes wait for earlier ones to be stored";
    channels: Gauge, "Open AMQP channels";
    consumers: Gauge, "AMQP consumers";
    pending_bytes: Gauge, "Memory of AMQP messages that are received and not stored yet";
    exclusive_bytes: Gauge, "Memory of the messages in exclusive AMQP queues";
    published: Counter, "Messages that AMQP clients have published";
    unroutable: Counter, "AMQP messages that reached no queue, including dead letters";
    refused: Counter, "AMQP messages that a queue refused or failed to store";
    delivered: Counter, "Messages delivered to AMQP clients";
    errors: Counter, "AMQP channels and connections that the broker closed with an error";
}
