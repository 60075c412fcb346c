//! The replicated state of a cluster, as state machines without I/O, clocks or random numbers. Every replica applies
//! the same commands in the same order, and reaches the same state. `tidelog-raft` replicates the commands.
//!
//! - [`metadata`]: topics, brokers, configs, users and their rules
//! - [`coordinator`]: consumer groups: members, assignments, committed offsets
//! - [`transactions`]: transactional ids at their coordinator, and the open and aborted transactions of a partition
//! - [`queues`]: the delivery state of queues
//! - [`tier`]: the objects of a tiered partition
//! - [`ReplicaId`]: the identity of a voter or learner
//!
//! Commands and states are stored as the messages of `raft/state/proto`. The enums grow with these formats.

#![forbid(unsafe_code)]

pub mod coordinator;
pub mod metadata;
pub mod queues;
mod replica_id;
mod stored;
pub mod tier;
pub mod transactions;

/// The messages of `raft/state/proto/snapshot.proto`, which wrap the state of any kind of Raft group.
#[allow(missing_docs, reason = "generated code")]
pub mod snapshot {
    include!("generated/tidelog.snapshot.rs");
}

pub use replica_id::ReplicaId;
