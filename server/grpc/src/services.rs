//! The gRPC services. Each call is delegated to the broker's core.

pub mod admin;
pub mod broker;
pub(crate) mod groups;
pub mod queues;
pub mod security;
pub(crate) mod transactions;
pub mod trust;
