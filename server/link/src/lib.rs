//! What the protocols share that a broker serves through a client of its own: AMQP and HTTP.
//!
//! The console has another client, `LocalLink`: it calls the public port with the token of each visitor.
//!
//! This crate is internal. Programs use `tidelog-server`, whose paths are stable.

#![forbid(unsafe_code)]
#![allow(missing_docs, clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "an internal crate")]

mod batches;
mod client;
mod context;
pub mod headers;
mod link;
mod metrics;
mod producer;

pub use batches::BatchSender;
pub use client::{MemberPermits, Needs, OwnClient, OwnRequest};
pub use context::{ProtocolContext, Running};
pub use metrics::Counted;
pub use producer::{OwnProducer, OwnTransaction, OwnTransactionalProducer, ProducerSettings, WhenFull};
pub use tidelog_client::embedded::{ProxyMember, Settled, settle};
