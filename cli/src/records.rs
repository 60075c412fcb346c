//! What the commands that handle records share: inputs, formats, copies, progress, and the runtime.

pub mod clock;
pub mod copy;
pub(crate) mod deliveries;
mod error;
pub mod format;
pub mod input;
pub mod output;
mod progress;
pub mod runtime;
pub mod text;
pub(crate) mod totals;

pub use self::deliveries::DeliveryCounts;
pub use self::error::RunError;
pub use self::progress::Progress;
pub use self::totals::Totals;
