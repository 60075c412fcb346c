//! Snapshots of a group's applied state: their format, and their files next to the log.

pub(crate) mod files;
pub(crate) mod format;
