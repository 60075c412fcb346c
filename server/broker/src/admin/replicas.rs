//! Calls that move replicas and transfer leadership, and the moves that the controller starts by itself.

pub mod assign;
pub mod healing;
pub mod recover_partition;
pub mod replication_factor;
pub mod sizes;
mod survey;
mod targets;
#[cfg(test)]
mod test_cluster;
pub mod transfer_leadership;
