//! Membership in a consumer group: assignments, heartbeats and commits.

pub(crate) mod commands;
pub(crate) mod ends;
pub(crate) mod member;
pub(crate) mod membership;
pub(crate) mod rebalance_events;
pub(crate) mod session;
pub(crate) mod staged;
pub(crate) mod task;
