//! Metrics of the storage threads.

use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use super::sync_times::SyncTimes;

/// Write and disk latency metrics for one data directory. Clones share their values.
#[derive(Clone, Debug)]
pub struct StorageMetrics {
    /// Bytes of written frames.
    pub written_bytes: Counter,
    /// Seconds per write. One write covers the consecutive appends that were taken from a log's queue together.
    pub write_seconds: Histogram,
    /// Seconds per sync or write-out, successful or not.
    pub sync_seconds: Histogram,
    /// The same durations as `sync_seconds`, kept separately so that the broker can read their recent 99th percentile.
    pub sync_times: SyncTimes,
}

impl StorageMetrics {
    pub(super) fn new() -> Self {
        Self {
            written_bytes: Counter::default(),
            write_seconds: Histogram::new(latency_buckets()),
            sync_seconds: Histogram::new(latency_buckets()),
            sync_times: SyncTimes::new(),
        }
    }

    pub(super) fn note_write(&self, bytes: u64, took: Duration) {
        self.written_bytes.inc_by(bytes);
        self.write_seconds.observe(took.as_secs_f64());
    }

    pub(super) fn note_sync(&self, took: Duration) {
        self.sync_seconds.observe(took.as_secs_f64());
        self.sync_times.note(took);
    }
}

/// Returns the bounds of latency histograms in seconds: from 50 µs to 6.5 s, each twice the previous one.
pub fn latency_buckets() -> impl Iterator<Item = f64> {
    exponential_buckets(50e-6, 2.0, 18)
}
