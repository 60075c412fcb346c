//! Calls that describe, replace and remove brokers.

pub mod cluster_configs;
mod departure;
pub mod describe;
pub mod remove;
pub mod replace;
pub mod set_link_cuts;
pub mod upgrade_cluster;
