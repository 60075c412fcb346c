//! Parsers of flag values, and hints for flags of other tools.

pub(crate) mod foreign;
#[cfg(test)]
mod help_tests;
pub(crate) mod position;
#[cfg(test)]
mod promises_tests;
pub(crate) mod schemas;
pub(crate) mod values;
