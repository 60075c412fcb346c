//! Fetching: which partitions a consumer reads, from which broker and offset, and how many bytes each broker may push
//! (its credit).

pub(crate) mod credit;
pub(crate) mod fetcher;
pub(crate) mod monitor;
pub(crate) mod partition;
mod standstill;
pub(crate) mod step;
pub(crate) mod stream;
pub(crate) mod task;
