//! Implements openraft's log store. Also defines a group's Raft types, and the state that the parts of a replica share.

pub(crate) mod apply_result;
#[cfg(test)]
pub(crate) mod conformance_tests;
pub(crate) mod disk_full;
pub(crate) mod entry;
pub(crate) mod entry_cache;
pub(crate) mod group_queue;
pub(crate) mod history;
pub(crate) mod log_store;
pub(crate) mod membership;
pub(crate) mod progress;
pub(crate) mod repair_state;
pub(crate) mod replica_log;
pub(crate) mod responder;
mod runtime;
pub(crate) mod storage_requests;
pub(crate) mod term_starts;
pub(crate) mod type_config;
