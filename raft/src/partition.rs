//! The Raft group of a partition, which stores records or consumer groups.

pub(crate) mod coordinator;
#[cfg(test)]
pub(crate) mod full_disk_tests;
pub(crate) mod group;
#[cfg(test)]
pub(crate) mod group_tests;
#[cfg(test)]
mod visibility_tests;
