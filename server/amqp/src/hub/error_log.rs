//! Counts and logs the errors with which the broker closes connections and channels.

use std::sync::Arc;

use tidelog_broker::connections::Attempts;
use tidelog_broker::connections::origin::Origin;

use crate::metrics::Metrics;
use crate::wire::fault::Fault;

/// Limits the warnings, because a client that reconnects in a loop would flood the log.
pub(crate) struct ErrorLog {
    metrics: Arc<Metrics>,
    closings: Attempts,
    channel_errors: Attempts,
}

impl ErrorLog {
    pub(super) fn new(metrics: &Arc<Metrics>) -> Self {
        Self { metrics: Arc::clone(metrics), closings: Attempts::default(), channel_errors: Attempts::default() }
    }

    /// Logs why the broker closes a connection, at most once a minute.
    pub(crate) fn log_closing(&self, origin: &Origin, fault: &Fault) {
        self.metrics.errors.inc();
        if let Some(attempts) = self.closings.count() {
            tracing::warn!(client = %origin.address, attempts, reason = fault.text, "AMQP client disconnected");
        }
    }

    /// Logs why the broker closes a channel, as a warning at most once a minute.
    pub(crate) fn log_channel_error(&self, origin: &Origin, fault: &Fault) {
        self.metrics.errors.inc();
        if let Some(channels) = self.channel_errors.count() {
            tracing::warn!(client = %origin.address, channels, error = fault.text, "AMQP channel closed");
        } else {
            tracing::debug!(client = %origin.address, error = fault.text, "AMQP channel closed");
        }
    }
}
