//! Leader election. Elections start in `failure_detector`.
//!
//! - `failure_detector`: detects failed leaders and starts elections
//! - `situation`: why a replica lacks a leader, and how long it waits before it acts
//! - `schedule`: the order of elections, their number at a time, and their back-off
//! - `pre_vote`: asks the voters before an election
//! - `progress`: detects lagging followers, and a leader that cannot commit
//! - `leader_lease`: renews the leader's lease before a write
//! - `removed_leader`: deposes a leader that is no longer a member
//! - `leadership`: publishes the leader of a group, as a replica knows it

pub(crate) mod failure_detector;
pub(crate) mod leader_lease;
pub(crate) mod leadership;
mod pre_vote;
pub(crate) mod progress;
pub(crate) mod removed_leader;
pub(crate) mod role_changes;
mod schedule;
pub(crate) mod situation;
