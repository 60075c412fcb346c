//! Replication of partitions by Raft. Each partition is a Raft group, and its log is the Raft log.
//!
//! - [`Host`]: a data directory with its storage threads; opens groups
//! - [`Group`]: a replica of a partition's Raft group
//! - [`ReplicatedLog`]: the interface of a partition for the rest of a broker
//! - [`MetadataGroup`]: a replica of the metadata group
//! - [`Coordinator`]: the consumer groups of a partition that stores them
//! - [`Producers`]: the state of a partition's idempotent producers
//! - [`ClusterClock`]: the time that a majority of the brokers confirms
//! - [`ReplicaId`]: the identity of a voter or learner
//! - [`HardState`], [`Vote`], [`PurgeMark`]: the durable Raft state of a group
//! - [`journal`]: stores the hard states of all groups, with shared syncs
//! - [`metadata`]: the replicated state of the cluster: topics, brokers, configs
//! - [`coordinator`]: the replicated state of consumer groups: members, assignments, committed offsets
//! - [`queues`]: the replicated delivery state of queues
//! - [`transactions`]: the replicated state of transactions
//! - [`tier`], [`WholeLog`]: the objects of a tiered partition, and its log together with them
//! - [`peers`]: connections to other brokers, shared by all groups
//! - [`Stage`]: a stage of a batch on its path through the group, for latency measurements
//!
//! Layers, each of which imports only from those below, and from `tidelog-state`:
//!
//! ```text
//! host                          opens the replicas of a broker
//! partition, metadata_group     a group, by what it stores
//! replica                       opening, proposals, members, repair
//! election                      detects failed leaders, and starts elections
//! peers                         connections to other brokers
//! state_machine                 applies the entries of each kind of group
//! snapshot                      the applied state, as bytes and as files
//! consensus                     openraft's types, and its log store
//! replicated_log, whole_log     the interface of a partition
//! journal, directory, metrics   votes and purge marks; the identity of this broker; counters
//! producers, clock, tasks       the state of idempotent producers; the guarded clock; boxed tasks and blocking work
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

mod clock;
mod consensus;
mod directory;
mod election;
mod host;
pub mod journal;
mod metadata_group;
mod metrics;
mod partition;
pub mod peers;
mod producers;
mod replica;
mod replicated_log;
mod snapshot;
mod state_machine;
pub mod tasks;
mod whole_log;

#[cfg(test)]
mod cluster_tests;

pub use clock::{ClockDoubt, ClusterClock, ConfirmedTime, Periods, RunningTime};
pub use consensus::membership::MembershipError;
pub use directory::fork::Fork;
pub use directory::{DirectoryError, DirectoryIdentity};
pub use host::{
    Host, HostConfig, HostError, OldReplica, Survey, adjust_ballast, advertised_address, discard_votes, fork_directory,
    lone_founder, survey,
};
pub use journal::hard_state::{HardState, PurgeMark, Vote};
pub use metadata_group::{MetadataGroup, ProposeError};
pub use metrics::ReplicationMetrics;
pub use metrics::elections::Election;
pub use partition::coordinator::{CoordinateError, Coordinator};
pub use partition::group::{CleanUpError, Group, GroupKind, Hold, Removed};
pub use producers::{BATCHES_MAX, ProducedBatch, Producer, Producers, ProducersConfig, SequenceError, Verdict};
pub use replica::health::GroupHealth;
pub use replica::leadership_transfer::{TransferDelay, TransferError};
pub use replica::reconfiguration::{MembershipChangeError, Reconfiguration};
pub use replica::{Bootstrap, OpenGroupError};
pub use replicated_log::batch_observer::{BatchObserver, ObserveStages, Stage};
pub use replicated_log::{
    AppendCondition, AppendedBatch, DamagedRecords, Leadership, Pending, ProduceError, ReplicatedLog,
};
pub use snapshot::format::StateError;
pub use tasks::{Supervisor, TaskPanic, block_in_place_on_this_thread, blocking};
pub use tidelog_state::metadata::METADATA_LOG;
pub use tidelog_state::{ReplicaId, coordinator, metadata, queues, tier, transactions};
pub use whole_log::WholeLog;
