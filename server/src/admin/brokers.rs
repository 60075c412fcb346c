//! Calls that describe, replace and remove brokers.

pub(crate) mod cluster_configs;
mod departure;
pub(crate) mod describe;
pub(crate) mod remove;
pub(crate) mod replace;
pub(crate) mod set_link_cuts;
pub(crate) mod upgrade_cluster;
