//! Test support: in-process clusters, servers and logs, and shared helpers.

#[cfg(feature = "test-cluster")]
pub(crate) mod cluster;
#[cfg(test)]
mod log_append_time_tests;
#[cfg(test)]
pub(crate) mod logs;
#[cfg(test)]
pub(crate) mod metadata;
#[cfg(test)]
mod process_tests;
#[cfg(test)]
pub(crate) mod server;
#[cfg(test)]
pub(crate) mod streams;
#[cfg(test)]
mod unary_tests;
