//! Test support: in-process clusters, servers and logs, and shared helpers.

#[cfg(feature = "test-cluster")]
pub(crate) mod cluster;
#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod core_only_tests;
#[cfg(test)]
mod deadline_tests;
#[cfg(test)]
mod fetch_tests;
#[cfg(test)]
mod log_append_time_tests;
#[cfg(test)]
pub(crate) mod logs;
#[cfg(test)]
#[expect(dead_code, reason = "the tests of the core use the rest")]
#[path = "../broker/src/testing.rs"]
pub(crate) mod metadata;
#[cfg(test)]
mod process_tests;
#[cfg(test)]
mod produce_tests;
#[cfg(test)]
mod reconcile_tests;
#[cfg(test)]
mod replace_tests;
#[cfg(test)]
mod retention_tests;
#[cfg(test)]
pub(crate) mod server;
#[cfg(test)]
pub(crate) mod streams;
#[cfg(test)]
mod table_tests;
#[cfg(test)]
mod unary_tests;
#[cfg(test)]
mod upgrade_tests;
