//! The HTTP API.
//!
//! This crate is internal. Programs use `tidelog-server`, whose paths are stable.

#![forbid(unsafe_code)]
#![allow(missing_docs, clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "an internal crate")]
