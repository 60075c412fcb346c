//! Errors of `apply` and `export`.

#[derive(Debug, thiserror::Error)]
pub enum DefinitionsError {
    /// Each problem starts with its place in the file.
    #[error("the file is refused, and nothing was changed\n{}", .problems.join("\n"))]
    Invalid { problems: Vec<String> },
    #[error("{place}: {cause}\n{done} of {planned} changes were made; remove the cause, and run the command again")]
    Incomplete { place: String, cause: String, done: usize, planned: usize },
    /// The caller can see a topic or a schedule, but not its definition.
    #[error("to read {what}, you need the permission {permission}")]
    Hidden { what: String, permission: String },
}
