//! Implements openraft's log store and state machine. Also defines the log that they share, and a group's Raft types.

pub(crate) mod apply_result;
#[cfg(test)]
pub(crate) mod conformance_tests;
pub(crate) mod disk_full;
pub(crate) mod entry;
pub(crate) mod entry_cache;
pub(crate) mod log_store;
pub(crate) mod membership;
pub(crate) mod repair_state;
pub(crate) mod replica_log;
pub(crate) mod responder;
pub(crate) mod state_machine;
pub(crate) mod storage_requests;
pub(crate) mod type_config;
