//! Queues: deliver the records of a topic one by one to the members of a queue, and commit the outcome of each record.
//!
//! Every broker runs one task per queue. That task serves the partitions that the broker leads. The replicated state
//! (`tidelog_raft::queues`) lists the unsettled records; everything else is rebuilt by each new leader.
//!
//! - `dispatcher`: decides which records of a partition are delivered, and what to commit. Pure
//! - `task`: does the I/O for the dispatchers of a queue, and writes its dead letters
//! - `partition`, `members`: the state of a task; `commands`: its interface
//! - `record`, `reader`, `first_seen`, `history`: records, failures and results, as read from the log
//! - `budget`, `retention`, `overdue`: the limits of memory, and of how long records are held
//! - `owner`, `holds`: the permissions with which a queue writes dead letters and holds records
//! - `starts`: where unused queues begin after a forced recovery
//! - `transactions`: passes the end of a transaction to the queues whose records it has accepted
//! - `monitor`: collects reports for metrics and alerts
//! - `calls`: the calls of members and administrators
//! - `share`: the queues of Kafka's share groups

mod budget;
pub mod calls;
mod commands;
mod dispatcher;
mod first_seen;
mod history;
pub mod holds;
mod members;
mod monitor;
mod overdue;
pub mod owner;
mod partition;
mod reader;
mod record;
pub mod retention;
pub mod share;
mod starts;
mod task;
mod transactions;

pub(crate) use commands::Report;
pub use commands::{QueueTasks, SpareHistory};
pub(crate) use task::supervisor;
pub(crate) use transactions::end_transaction;
