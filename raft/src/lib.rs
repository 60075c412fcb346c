//! Replication of partitions by Raft. Each partition is a Raft group, and its log is the Raft log.
//!
//! - [`Host`]: a data directory with its storage threads; opens groups
//! - [`Group`]: a replica of a partition's Raft group
//! - [`ReplicatedLog`]: the interface of a partition for the rest of a broker
//! - [`MetadataGroup`]: a replica of the metadata group
//! - [`Coordinator`]: the consumer groups of a partition that stores them
//! - [`Producers`]: the state of a partition's idempotent producers
//! - [`ReplicaId`]: the identity of a voter or learner
//! - [`HardState`], [`Vote`], [`PurgeMark`]: the durable Raft state of a group
//! - [`journal`]: stores the hard states of all groups, with shared syncs
//! - [`metadata`]: the replicated state of the cluster: topics, brokers, configs
//! - [`coordinator`]: the replicated state of consumer groups: members, assignments, committed offsets
//! - [`queues`]: the replicated delivery state of queues
//! - [`peers`]: connections to other brokers, shared by all groups
//! - [`Stage`]: a stage of a batch on its path through the group, for latency measurements
//!
//! Layers, each of which imports only from itself and those below:
//!
//! ```text
//! host                                                    opens the replicas of a broker
//! partition::group, metadata::group, coordinator::handle  a group, by what it stores
//! replica                                                 opening, proposals, members, repair
//! peers, election, host::directory                        other brokers, leaders, identity of this broker
//! consensus, partition, metadata, coordinator, snapshot   what openraft calls: logs and state machines
//! journal                                                 votes and purge marks
//! ```
//!
//! ```
//! use std::path::Path;
//! use std::sync::Arc;
//!
//! use tidelog_log::LogIdentity;
//! use tidelog_log::data_dir::DataDir;
//! use tidelog_log::environment::RealEnvironment;
//! use tidelog_log::storage::outcome;
//! use tidelog_proto::ids::{BrokerId, PartitionId, RaftTerm, TopicId};
//! use tidelog_raft::journal::{Journal, create};
//! use tidelog_raft::{ReplicaId, Vote};
//!
//! let scratch = tempfile::tempdir()?;
//! let environment = Arc::new(RealEnvironment::new());
//! let dir = DataDir::open(environment.as_ref(), scratch.path())?;
//! create(environment.as_ref(), dir.path())?; // once in the life of a data directory
//!
//! let (journal, _) = Journal::open(environment.clone(), dir.path())?;
//! let group = LogIdentity { topic_id: TopicId::new([7; 16]), partition: PartitionId::new(0) };
//! let vote = Vote { term: RaftTerm::new(1), replica: ReplicaId::new(BrokerId::new(1), 1), committed: false };
//! let (completion, saved) = outcome();
//! journal.handle().save_vote(group, vote, completion)?;
//! saved.wait().expect("the journal runs")?; // only now may the vote be sent
//! journal.shutdown()?;
//!
//! let (_, groups) = Journal::open(environment, dir.path())?;
//! assert_eq!(groups[&group].vote, Some(vote));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

mod blocking;
mod consensus;
pub mod coordinator;
mod election;
mod host;
pub mod journal;
pub mod metadata;
mod metrics;
mod partition;
pub mod peers;
pub mod queues;
mod replica;
mod replica_id;
mod replicated_log;
mod snapshot;

#[cfg(test)]
mod cluster_tests;

pub use blocking::blocking;
pub use consensus::membership::MembershipError;
pub use coordinator::handle::{CoordinateError, Coordinator};
pub use election::history::Election;
pub use host::directory::{DirectoryError, DirectoryIdentity};
pub use host::{Host, HostConfig, HostError, lone_founder};
pub use journal::hard_state::{HardState, PurgeMark, Vote};
pub use metadata::group::{MetadataGroup, ProposeError};
pub use metadata::topic::METADATA_LOG;
pub use metrics::ReplicationMetrics;
pub use partition::batch_observer::{BatchObserver, ObserveStages, Stage};
pub use partition::group::{CleanUpError, Group, GroupKind, Hold};
pub use partition::producer_state::{
    BATCHES_MAX, ProducedBatch, Producer, Producers, ProducersConfig, SequenceError, Verdict,
};
pub use replica::health::GroupHealth;
pub use replica::leadership_transfer::{TransferDelay, TransferError};
pub use replica::reconfiguration::{MembershipChangeError, Reconfiguration};
pub use replica::{Bootstrap, OpenGroupError};
pub use replica_id::ReplicaId;
pub use replicated_log::{AppendedBatch, Leadership, Pending, ProduceError, ReplicatedLog};
pub use snapshot::format::StateError;
