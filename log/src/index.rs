//! The index files of a segment.

pub(crate) mod header;
pub(crate) mod sparse;
