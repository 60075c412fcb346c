//! Errors in using or adding a context (a named cluster).

use std::path::PathBuf;

/// A context that cannot be used or added.
#[derive(Debug, thiserror::Error)]
pub enum ContextError {
    #[error("there is no context {name}; {}", unknown_hint(.name, .known))]
    Unknown { name: String, known: Vec<String> },
    #[error("context {name} exists; remove it first, or choose another name")]
    Exists { name: String },
    /// The file of contexts is invalid.
    #[error("{path}: {reason}")]
    File { path: PathBuf, reason: String },
}

fn unknown_hint(name: &str, known: &[String]) -> String {
    if known.is_empty() {
        return format!("to create it, run: tidelog context add {name} HOST:PORT");
    }
    format!("there are {}", known.join(", "))
}
