//! Shared parts of the benchmarks, which compare Tidelog with the limits of the machine.
//!
//! - [`json_lines`], [`batches`]: the test data
//! - [`raw`]: the same work without Tidelog
//! - [`broker_process`], [`process_usage`], [`samples`], [`server_cost`]: broker processes
//! - [`disk_writes`]: the requests and bytes that reach a disk
//! - [`kernel_threads`]: the CPU time that the kernel spends in the background
//! - [`stalls`]: the pauses of the machine itself
//! - [`rounds`], [`spread`]: measurements in turns, and their summary
//! - [`program`], [`interrupt`]: the flags and setup that all programs share, and a clean exit after a signal
//! - [`platform`]: the calls that only Linux has
//! - [`machine`], [`report`]: tables, charts and JSON
//!
//! The benchmarks are in `benches/*.rs` and `src/bin`.

#![forbid(unsafe_code)]

use std::error::Error;

// Only the benchmarks use it, but Cargo has no optional development dependencies.
#[cfg(feature = "micro")]
use criterion as _;

pub mod batches;
pub mod broker_process;
pub mod disk_writes;
pub mod interrupt;
pub mod json_lines;
pub mod kernel_threads;
pub mod machine;
pub mod platform;
pub mod process_usage;
mod processors;
pub mod program;
pub mod raw;
pub mod report;
pub mod rounds;
pub mod samples;
pub mod server_cost;
pub mod spread;
pub mod stalls;

/// The result of a benchmark step.
pub type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;
