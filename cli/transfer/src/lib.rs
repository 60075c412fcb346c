//! The commands of `tidelog` that move records. Each has a file or a folder.

#![forbid(unsafe_code)]
#![allow(missing_docs, clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "an internal crate")]

pub mod bench;
pub mod consume;
pub mod produce;
pub mod queue;
pub mod replay;
pub mod route;
