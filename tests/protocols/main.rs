//! Kafka's protocol, AMQP and HTTP on real brokers, by clients that can also send what no library would.

#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod amqp;
#[path = "../src/broker_log.rs"]
mod broker_log;
mod http;
mod kafka;
mod tier;
mod users;
