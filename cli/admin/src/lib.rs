//! The commands of `tidelog` that describe and change a cluster. Each has a file or a folder.

#![forbid(unsafe_code)]
#![allow(missing_docs, clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "an internal crate")]

pub mod amqp;
pub mod cluster;
pub mod context;
pub mod definitions;
pub mod differences;
pub mod group;
pub mod log;
pub mod mirror;
pub mod monitoring;
pub mod security;
pub mod tier;
pub mod topic;
pub mod transaction;
