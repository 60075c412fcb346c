//! The integration tests of several crates, and the rules of the source tree.
//!
//! All tests are in one binary, so that only one link step is needed.

#![forbid(unsafe_code)]

#[path = "../compat/client_api.rs"]
#[rustfmt::skip]
mod client_api;
mod descriptors;
mod end_to_end;
mod format_document;
mod generated;
mod guide_example;
mod histories;
mod hostile;
mod instructions;
mod interop;
mod log_crash;
mod log_damage;
mod log_fixture;
mod log_model;
mod promises;
mod release_examples;
mod running;
mod security;
mod tidy;
