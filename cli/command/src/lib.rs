//! What all commands of `tidelog` share, and the console too.
//!
//! - `options`, `flags`: the command line; `session`: the connection to a cluster; `terminal`: the output; `error`
//! - `views`: descriptions of the cluster that both commands and the console show
//! - `ranges`, `losses`, `topic_configs`, `blocked_moves`: rules that several commands apply

#![forbid(unsafe_code)]
#![allow(missing_docs, clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "an internal crate")]

pub mod blocked_moves;
pub mod error;
pub mod flags;
pub mod losses;
pub mod options;
pub mod ranges;
pub mod session;
pub mod terminal;
pub mod topic_configs;
pub mod views;
