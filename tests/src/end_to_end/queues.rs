//! End-to-end tests of queues, with the client library and real brokers.

mod bad_input;
mod cron;
mod dead_letters;
mod delivery;
mod failover;
mod length;
mod operations;
mod routing;
mod schedule;
pub(super) mod steps;
mod storage;
mod workers;
