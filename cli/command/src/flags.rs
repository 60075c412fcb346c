//! Parsers of flag values.

pub mod schemas;
pub mod values;
