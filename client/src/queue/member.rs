//! The background task of a queue consumer.
//!
//! - `held` (records and their outcomes) and `credit` (the division of the prefetch) are state machines without I/O
//! - `task`, `streams` and `liveness` do the I/O; `command` is what jobs and the consumer send to the task

pub(super) mod command;
mod credit;
mod held;
#[cfg(test)]
mod held_tests;
mod liveness;
mod streams;
pub(super) mod task;
