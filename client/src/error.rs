//! Errors that brokers return, errors that fail an entire call, and the errors of the producer.
//! They contain each other.

pub(crate) mod broker;
pub(crate) mod call;
pub(crate) mod produce;
