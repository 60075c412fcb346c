//! What the commands that handle records share: inputs, formats, copies, progress, and the runtime.

#![forbid(unsafe_code)]
#![allow(missing_docs, clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "an internal crate")]

pub mod clock;
pub mod copy;
pub mod deliveries;
pub mod encoders;
pub mod ends;
mod error;
pub mod format;
pub mod input;
pub mod output;
pub mod platform;
mod progress;
pub mod runtime;
pub mod selector;
pub mod text;
pub mod totals;

pub use self::error::RunError;
pub use self::progress::Progress;
pub use self::totals::Totals;
