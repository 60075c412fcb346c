//! Kafka's protocol, AMQP and HTTP on real brokers, by clients that can also send what no library would.

#![forbid(unsafe_code)]

mod amqp;
#[path = "../src/broker_log.rs"]
mod broker_log;
mod http;
mod kafka;
mod tier;
mod users;
