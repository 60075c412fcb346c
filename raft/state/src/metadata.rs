//! The metadata of a cluster: topics, partition replicas, brokers, configs, producer IDs.
//!
//! A state machine without I/O. The metadata group replicates [`MetadataCommand`]s. Every broker applies them in order
//! to its own [`MetadataState`] and serves reads from it. The result of a command depends only on the state and the
//! command.
//!
//! | File | Responsibility |
//! |---|---|
//! | `command`, `outcome`, `error` | commands, their outcomes and errors |
//! | `state` | state and queries |
//! | `apply` and its folder | application of each command |
//! | `limits` | size limits |
//! | `topic`, `broker`, `identity`, `address` | data types |
//! | `topic_configs` and its folder | topic configs: keys, values, defaults, suggestions for misspelled names |
//! | `queue` and its folder | queues and their configs |
//! | `mirror` | mirrors, their topics and their resting queues |
//! | [`security`] and its folder | users, roles, tokens and access settings |
//! | `placement` and its folder | replica placement and rebalancing |
//! | `stored` and its folder | encoding, by the messages of `raft/state/proto` |
//! | `reply` | errors and configs in API replies |
//!
//! ```
//! use tidelog_proto::ids::{BrokerId, RaftIndex, TopicId, TopicName};
//! use tidelog_state::metadata::{
//!     Address, BootId, ClusterId, ClusterVersion, CreateTopic, DirectoryId, MetadataCommand, MetadataState,
//!     RegisterBroker, place,
//! };
//!
//! let mut state = MetadataState::new();
//! let cluster_id = ClusterId::new([1; 16]);
//! let cluster_version = ClusterVersion::FIRST;
//! state.apply(RaftIndex::new(1), &MetadataCommand::FormatCluster { cluster_id, cluster_version })?;
//! let broker = RegisterBroker {
//!     broker_id: BrokerId::new(1),
//!     address: Address::new("127.0.0.1:7420")?,
//!     rack: None,
//!     directory_id: DirectoryId::new([2; 16]),
//!     boot_counter: 1,
//!     boot_id: BootId::new([3; 16]),
//!     cluster_version_max: ClusterVersion::NEWEST,
//! };
//! state.apply(RaftIndex::new(2), &MetadataCommand::RegisterBroker(broker))?;
//!
//! let topic = CreateTopic {
//!     topic_id: TopicId::new([4; 16]),
//!     name: TopicName::new("orders")?,
//!     internal: false,
//!     assignments: place(&state.broker_loads(), 6, 1)?,
//!     configs: Vec::new(),
//!     replicas_wanted: None,
//! };
//! let command = MetadataCommand::CreateTopic(topic);
//! state.validate(&command)?; // a dry run
//! let entry = command.encode()?; // what the group replicates
//! state.apply(RaftIndex::new(3), &MetadataCommand::decode(&entry)?)?;
//!
//! assert_eq!(state.metadata_version(), RaftIndex::new(3));
//! assert_eq!(state.replicas_on(BrokerId::new(1)).count(), 6);
//! assert_eq!(MetadataState::decode(state.encode())?, state);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod address;
mod apply;
mod broker;
mod changes;
mod cluster_configs;
mod command;
mod error;
mod identity;
mod limits;
mod mirror;
mod outcome;
mod placement;
mod queue;
mod reply;
pub mod security;
mod shared_map;
mod state;
mod stored;
mod tier;
mod topic;
mod topic_configs;

pub use address::{Address, AddressError, ListenerAddresses, ListenerName, Rack, RackError};
pub use broker::{Broker, FIRST_INCARNATION, RemovedBroker, first_boot, is_same_fork};
pub use cluster_configs::{ClusterConfigs, HealConfigKey, OFFSETS_RETENTION, QUEUES_FROZEN};
pub use command::{
    Assignment, ChangeShareGroup, ConfigChange, CreateTopic, MetadataCommand, PutQueue, RegisterBroker, ReplicaMove,
    RestoreTopic,
};
pub use error::{AssignmentError, MetadataError};
pub use identity::{BootId, ClusterId, ClusterVersion, DirectoryId, StoreId};
pub use limits::{LimitPassed, MetadataLimit};
pub use mirror::{
    Mirror, MirrorChange, MirrorDefinition, MirrorError, MirrorPhase, MirroredTopic, Mirrors, Stop, StopCause,
};
pub use outcome::{MetadataOutcome, ProducerIdBlock};
pub use placement::balance::Move;
pub use placement::{BrokerLoad, PlacementError, place};
pub use queue::{
    QUEUE_CONFIGS, Queue, QueueConfigError, QueueConfigKey, QueueConfigKind, QueueConfigs, QueueOwner, QueuePolicy,
    Schedule, ScheduleCursor, ShareGroup, ShareHandover, ShareQueue, canonical_queue_config,
};
pub use shared_map::SharedMap;
pub use state::MetadataState;
pub use stored::command::COMMAND_BYTES_MAX;
pub use stored::contradiction::Contradiction;
pub use stored::snapshot::{SNAPSHOT_BYTES_MAX, SnapshotError};
pub use tier::{Grace, Home, Lease, Origin, Remains, Renumbering, Retention, StoredTopic, Tier, TierError};
pub use topic::{DeletedTopic, INTERNAL_PREFIX, METADATA_LOG, METADATA_TOPIC_ID, Partition, Topic};
pub use topic_configs::{
    ConfigInForce, ConfigKind, ConfigSource, ConfigValue, FlushMode, KafkaConfig, KafkaName, KafkaValues,
    ORDINARY_BATCH_BYTES_MAX, QuantityRule, RESTORING, SizeError, TOPIC_BATCH_BYTES_MAX, TopicConfigError,
    TopicConfigKey, TopicConfigs, TopicSettings, annotated_quantity, canonical_config, dead_letter_configs,
    is_restoring, nearest, parse_quantity, parse_size,
};

pub use crate::stored::StoredError;
