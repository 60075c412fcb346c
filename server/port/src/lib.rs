//! The port that all protocols of a broker share.
//!
//! - [`listener`]: accepts connections, and finds their protocol
//! - [`tls`]: certificates, and TLS in both directions
//! - [`platform`]: the real or simulated network and disk
//! - [`http_api`]: what gRPC and the HTTP API share
//!
//! This crate is internal. Programs use `tidelog-server`, whose paths are stable.

#![forbid(unsafe_code)]
#![allow(missing_docs, clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "an internal crate")]

pub mod http_api;
pub mod listener;
pub mod platform;
pub mod recovery;
#[cfg(test)]
mod testing;
pub mod tls;
