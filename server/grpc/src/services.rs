//! The gRPC services that carry records. Each call is delegated to the broker's core.

pub mod broker;
pub(crate) mod groups;
pub mod queues;
pub(crate) mod transactions;
