//! The HTTP API on real brokers. `tests/interop/web` checks it with browsers and the clients of others.

mod access;
mod bad_input;
mod brokers;
pub(crate) mod client;
mod cluster;
mod filters;
mod history;
mod once;
mod pages;
mod queues;
mod records;
mod senders;
mod streams;
