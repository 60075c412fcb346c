//! Errors that brokers return, and errors that fail an entire call.

pub(crate) mod broker;
pub(crate) mod call;
