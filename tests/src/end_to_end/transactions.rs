//! End-to-end tests of transactions, with the client library, plain gRPC and real brokers.
#![allow(clippy::unwrap_used, reason = "tests")]

mod accepts;
mod anomalies;
mod bad_input;
mod failover;
mod offsets;
mod plain;
mod records;
mod steps;
mod storage;
mod workers;
