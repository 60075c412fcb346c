//! Calls that move replicas and transfer leadership.

pub mod assign;
pub mod recover_partition;
pub mod sizes;
pub mod transfer_leadership;
