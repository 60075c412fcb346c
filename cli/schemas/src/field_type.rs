//! What a schema says about the field that a filter names.

use super::time::TimeType;

/// A type, as far as it decides how a field compares.
#[derive(Clone, Debug)]
pub(super) enum FieldType {
    Number,
    Time(TimeType),
    /// An enum or a boolean, with its values.
    Symbols(Vec<String>),
    /// An object or a list.
    Nested,
    /// A text, or a type that only the value tells.
    Other,
}

impl FieldType {
    pub(super) fn boolean() -> Self {
        Self::Symbols(vec!["false".to_owned(), "true".to_owned()])
    }
}

/// The place at which a path leaves a schema.
#[derive(Debug)]
pub(super) struct Absent {
    /// The index of the first name in the path that the schema lacks.
    pub(super) depth: usize,
    /// The fields that the schema has there.
    pub(super) known: Vec<String>,
    /// Whether the schema has a list there.
    pub(super) is_list: bool,
}
