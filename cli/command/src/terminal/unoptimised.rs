//! Tells users of an unoptimised build that its speed says nothing about Tidelog.

use std::io::Write as _;

/// The warning; `None` in an optimised build.
pub const WARNING: Option<&str> = if cfg!(debug_assertions) {
    Some("this build is unoptimised, and many times slower than that of: cargo install --path cli --locked")
} else {
    None
};

/// Writes the warning to standard error.
pub fn warn() {
    if let Some(warning) = WARNING {
        drop(writeln!(std::io::stderr(), "warning: {warning}"));
    }
}
