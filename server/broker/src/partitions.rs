//! The partitions of the cluster, for lookup by produce and fetch calls.

pub mod hosted;
pub mod table;
pub mod write_ids;
