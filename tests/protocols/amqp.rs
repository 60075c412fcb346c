//! AMQP on real brokers. `tests/interop/amqp` checks the wire format with the clients of others.

mod access;
mod bad_input;
mod brokers;
pub(crate) mod client;
pub(crate) mod cluster;
mod disk;
mod endings;
mod letters;
mod management;
mod native;
mod permissions;
mod policies;
mod queues;
mod virtual_hosts;
