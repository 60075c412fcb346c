//! Tests of the dispatcher, together with the replicated state.

mod expiry;
mod failover;
mod headers;
mod history;
mod isolation;
pub(super) mod leader;
mod length;
mod model;
mod operators;
mod order;
mod saved;
mod schedule;
mod settlement;
