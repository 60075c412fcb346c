//! Connections to the brokers: addresses, pool, streams, and the wait between retries.

pub(crate) mod backoff;
pub(crate) mod bootstrap;
pub(crate) mod broker_streams;
pub(crate) mod channel;
pub(crate) mod connector;
pub(crate) mod former_leader;
pub(crate) mod pool;
mod stream_limit;
