//! AMQP 0-9-1, on the same port as gRPC.
//!
//! A queue is a topic and a native queue of the same name, unless it is exclusive. The listener routes a message when
//! it is published, and appends one copy for each queue. It does so through a client of its own, so any broker serves
//! any queue, and a connection outlives a change of leader.
//!
//! Layers, each of which imports only from those below:
//!
//! ```text
//! server                      accepts connections, and stops them
//! connection                  handshake, heartbeats, flow control
//! management                  RabbitMQ's management API
//! channel                     the methods, with their permissions
//! hub                         what the broker does in the cluster
//! exclusive, session          queues in memory; what the channels of a connection share
//! listing, definitions        the topology for operators, and as RabbitMQ's JSON
//! topology                    exchanges, queues, bindings and policies; routing
//! message, wire               messages and records; the codec
//! ```
//!
//! This crate is internal. Programs use `tidelog-server`, whose paths are stable.

#![forbid(unsafe_code)]
#![allow(missing_docs, clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "an internal crate")]

mod channel;
mod connection;
pub mod definitions;
mod errors;
mod exclusive;
mod hub;
pub mod listing;
mod management;
mod message;
mod metrics;
mod server;
mod session;
#[cfg(test)]
mod tests;
mod topology;
pub mod wire;

pub use hub::HubHandle;
pub use server::api::{ManagementApi, manage};
pub use server::start;
