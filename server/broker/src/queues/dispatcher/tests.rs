//! Tests of the dispatcher, together with the replicated state.

mod failover;
mod headers;
mod history;
mod leader;
mod model;
mod operators;
mod order;
mod schedule;
mod settlement;
mod suspects;
