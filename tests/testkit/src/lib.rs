//! Runs brokers and other programs as child processes, for tests and benchmarks.
//!
//! A test with faults or restarts uses a [`Cluster`], or one of its [`Broker`]s. A test that builds the command line
//! of a broker itself uses [`serve`] and [`BrokerProcess`].

#![forbid(unsafe_code)]

mod addresses;
mod broker;
mod cluster;
mod memory_dir;
mod process;
mod serve;
mod tools;

pub use addresses::free_addresses;
pub use broker::{Broker, Program};
pub use cluster::Cluster;
pub use memory_dir::memory_dir;
pub use process::{Lines, PATIENCE, Process, pass, poll, succeed, within};
pub use serve::{BrokerProcess, configure, serve, tidelog};
pub use tools::{lacks_tool, not_run};
