//! What the protocols share that a broker serves through a client of its own: AMQP and HTTP.
//!
//! This crate is internal. Programs use `tidelog-server`, whose paths are stable.

#![forbid(unsafe_code)]
#![allow(missing_docs, clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "an internal crate")]

pub mod headers;
mod home;
mod link;
mod metrics;

pub use home::{Home, Running};
pub use metrics::Counted;
