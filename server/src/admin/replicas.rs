//! Calls that move replicas and transfer leadership.

pub(crate) mod assign;
pub(crate) mod recover_partition;
pub(crate) mod sizes;
pub(crate) mod transfer_leadership;
