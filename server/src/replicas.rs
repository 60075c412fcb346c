//! The replicas on this broker, and the metadata group that assigns them.
//!
//! - `node`: the state that the parts of the broker share
//! - `lifecycle`: start on a data directory with all background tasks, and shutdown
//! - `open_partition`: an open replica
//! - `reconcile`: opens, reconfigures, closes and removes replicas as the metadata change; reopens stopped ones
//! - `routing`: keeps the partition table current
//! - `rebuild`: rebuilds damaged replicas from healthy ones
//! - `metadata_voters`: the voters of the metadata group, and moves of partitions
//! - `missing_replicas`: topics that get more replicas as brokers join
//! - `preferred_leaders`: moves leadership to the preferred leaders
//! - `maintenance`: checkpoints, and detection of stalled disks
//! - `clean_up`: retention, compaction, and the limit on the state of idempotent producers
//! - `scrub`: verifies sealed segments
//! - `disk_check`: checks on request that the disk works
//! - `status`: the health and the size of each replica, kept current while it is in use
//! - `health`: under-replicated and offline partitions, for metrics and alerts

pub(crate) mod append;
mod clean_up;
pub(crate) mod disk_check;
pub(crate) mod health;
mod lifecycle;
pub(crate) mod maintenance;
mod metadata_voters;
mod missing_replicas;
pub(crate) mod node;
pub(crate) mod open_partition;
mod preferred_leaders;
mod rebuild;
mod reconcile;
#[cfg(test)]
mod reconcile_tests;
mod routing;
mod scrub;
pub(crate) mod status;
#[cfg(test)]
mod upgrade_tests;

pub use crate::broker::start_error::StartError;
pub use node::Node;
