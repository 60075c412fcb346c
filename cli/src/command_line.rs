//! Hints for command lines in the form of other tools, and the tests of the whole command line.

pub(crate) mod foreign;
#[cfg(test)]
mod help_tests;
pub(crate) mod position;
#[cfg(test)]
mod promises_tests;
