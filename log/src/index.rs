//! The index files of a segment.

mod file;
pub(crate) mod header;
pub(crate) mod sparse;
