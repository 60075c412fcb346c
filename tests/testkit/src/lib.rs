//! Runs brokers and other programs as child processes, for tests and benchmarks.
//!
//! With the feature `unify`, the crate enables each feature of a dependency that any member of the workspace enables.
//! Members enable it in their dev-dependencies, so `cargo test -p X` reuses what `cargo test --workspace` has built.

#![forbid(unsafe_code)]

mod process;
mod serve;
mod tools;

pub use process::{Lines, PATIENCE, Process, pass, poll, within};
pub use serve::{BrokerProcess, configure, serve, tidelog};
pub use tools::{lacks_tool, not_run};
