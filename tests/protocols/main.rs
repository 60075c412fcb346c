//! Kafka's protocol, AMQP and HTTP on real brokers, by clients that can also send what no library would.

#![forbid(unsafe_code)]

mod amqp;
#[path = "../src/brokers.rs"]
mod brokers;
mod http;
mod kafka;
mod tier;
mod users;
