//! The background task of a queue consumer.
//!
//! - `held` (tracks records and outcomes) and `credit` (splits the prefetch among brokers) are I/O-free state machines
//! - `suspects` holds back the records that may crash the application, so that they run one at a time
//! - `task`, `streams` and `liveness` do the I/O

mod credit;
mod held;
#[cfg(test)]
mod held_tests;
mod liveness;
mod streams;
mod suspects;
pub(super) mod task;
