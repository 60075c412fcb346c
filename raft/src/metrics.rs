//! Replication metrics of a broker.

pub(crate) mod elections;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use tidelog_log::storage::latency_buckets;

use crate::metrics::elections::Elections;

/// Replication and election metrics, summed over all groups of a broker. Clones share the same values.
#[derive(Clone, Debug)]
pub struct ReplicationMetrics {
    /// Bytes of entries sent to other brokers.
    pub sent_bytes: Counter,
    /// Seconds from sending entries until the follower acknowledges them.
    pub replicate_seconds: Histogram,
    /// The number of damaged segments that were detected.
    pub damaged_segments: Counter,
    /// The number of times that a replica stopped after an error.
    pub replicas_stopped: Counter,
    /// The number of records that replicas have truncated, because their leader lacked them.
    pub truncated_records: Counter,
    /// The number of unfinished writes that were cut off when a log was opened.
    pub torn_writes: Counter,
    /// The number of logs that a leader's snapshot has replaced, because they ended before the leader's began.
    pub logs_replaced: Counter,
    /// Elections won by replicas on this broker.
    pub elections: Elections,
}

impl ReplicationMetrics {
    pub(crate) fn new() -> Self {
        Self {
            sent_bytes: Counter::default(),
            replicate_seconds: Histogram::new(latency_buckets()),
            damaged_segments: Counter::default(),
            replicas_stopped: Counter::default(),
            truncated_records: Counter::default(),
            torn_writes: Counter::default(),
            logs_replaced: Counter::default(),
            elections: Elections::default(),
        }
    }
}
