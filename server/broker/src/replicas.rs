//! The replicas on this broker, and the metadata group that assigns them.
//!
//! - `node`: the state that the parts of the broker share
//! - `feature`: how consumer groups and queues take part in the life of replicas
//! - `open_partition`: an open replica
//! - `reconcile`: opens, reconfigures, closes and removes replicas as the metadata change; reopens stopped ones
//! - `seed`: starts a partition from its objects
//! - `routing`: keeps the partition table current
//! - `rebuild`: rebuilds damaged replicas from healthy ones
//! - `metadata_voters`: the voters of the metadata group, and moves of partitions
//! - `preferred_leaders`: moves leadership to the preferred leaders
//! - `maintenance`: checkpoints, and detection of stalled disks
//! - `clean_up`: retention, compaction, and the limit on the state of idempotent producers
//! - `clock_skew`, `defaults`: the time and the configs by which the cluster deletes
//! - `outage_history`: the periods in which this broker or another did not run
//! - `scrub`: verifies sealed segments
//! - `disk_check`: checks on request that the disk works
//! - `disks`, `reach`: whether a partition has room, and whether this broker can reach it
//! - `disk_budget`: limits the disk space that followers take
//! - `directory_marks`: lets brokers recognize an older copy of a data directory
//! - `old_replicas`: the files of replaced replicas
//! - `findings`: alerts about damaged and conflicting replicas
//! - `status`: the health and the size of each replica, kept current while it is in use
//! - `followers`: which follower may serve a consumer in its rack
//! - `health`: under-replicated and offline partitions, for metrics and alerts

pub mod append;
pub(crate) mod clean_up;
pub mod clock_skew;
pub mod defaults;
pub(crate) mod directory_marks;
mod disk_budget;
pub mod disk_check;
pub mod disks;
pub(crate) mod feature;
pub mod findings;
pub mod followers;
pub mod health;
pub mod maintenance;
pub(crate) mod metadata_voters;
pub(crate) mod node;
mod old_replicas;
pub(crate) mod open_partition;
pub(crate) mod outage_history;
pub(crate) mod preferred_leaders;
pub(crate) mod producer_ids;
mod queue_index;
pub mod reach;
mod rebuild;
pub(crate) mod reconcile;
pub(crate) mod routing;
pub(crate) mod scrub;
pub(crate) mod seed;
pub mod status;
pub(crate) mod unopened;

pub use node::Node;
