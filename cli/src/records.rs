//! What the commands that handle records share: inputs, formats, copies, progress, and the runtime.

pub(crate) mod clock;
pub(crate) mod copy;
pub(crate) mod deliveries;
pub(crate) mod encoders;
pub(crate) mod ends;
mod error;
pub(crate) mod format;
pub(crate) mod input;
pub(crate) mod output;
mod progress;
pub(crate) mod runtime;
pub(crate) mod selector;
pub(crate) mod text;
pub(crate) mod totals;

pub(crate) use self::error::RunError;
pub(crate) use self::progress::Progress;
pub(crate) use self::totals::Totals;
