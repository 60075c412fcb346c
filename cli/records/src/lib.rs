//! The part of the `tidelog` program that runs for each record or byte, and its Tokio runtime. It is not a stable API.
//!
//! This crate is optimised and the rest of the program is not, so code belongs here only if it runs that often.
//!
//! Generic and `async` functions are compiled in the crate that calls them. A function that loops over records
//! therefore has no type parameters and returns a boxed future. The few public `async` functions prepare or end such a
//! loop, or serve callers for which speed does not matter.

#![forbid(unsafe_code)]

pub mod bench;
pub mod clock;
pub mod consume;
pub mod copy;
mod deliveries;
pub mod demo;
pub mod dump;
mod error;
pub mod format;
pub mod input;
pub mod output;
pub mod produce;
mod progress;
pub mod queue;
pub mod replay;
pub mod restore;
pub mod route;
pub mod runtime;
pub mod search;
pub mod text;
mod totals;

pub use self::deliveries::DeliveryCounts;
pub use self::error::RunError;
pub use self::progress::Progress;
pub use self::totals::Totals;
