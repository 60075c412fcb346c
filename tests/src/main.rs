//! The integration tests of several crates.
//!
//! All tests are in one binary, so that only one link step is needed.

#![forbid(unsafe_code)]

mod brokers;
#[path = "../compat/client_api.rs"]
#[rustfmt::skip]
mod client_api;
mod descriptors;
mod disagreement;
mod end_to_end;
mod format_document;
mod generated;
mod hostile;
mod interop;
mod promises;
mod running;
mod security;
