//! The Tidelog client: producer, consumer and administration over gRPC, in pure Rust.
//!
//! - [`Client`]: connects to a cluster, finds brokers and leaders, and shares its connections
//! - [`Producer`]: sends [`Record`]s in batches, exactly once and in order, with back-pressure. Each record has a
//!   [`Delivery`] that resolves when the record is acknowledged or has failed. [`Producer::send_all`] takes many
//!   records at once
//! - [`TransactionalProducer`]: stores records, offsets of groups and accepts of jobs in a [`Transaction`], so that they
//!   take effect together or not at all. A [`TransactionalWorker`] does so for each job of a queue
//! - [`partitioner`]: chooses the partition of a record
//! - [`Consumer`]: reads partitions as a stream and resumes when brokers stop or leaders change
//! - [`Replay`]: reads a range of a topic once, between offsets, times or a group's offsets. It can merge
//!   partitions by time, keep a pace, and resume from a [`ReplayCursor`]
//! - [`GroupWorker`]: processes the records of a consumer group concurrently, in the order of each key
//! - [`Table`]: keeps the latest value of each key of a compacted topic in memory
//! - [`Queue`]: delivers records one by one, each settled on its own, to a [`QueueConsumer`] or a [`Worker`]. A
//!   [`Task`] follows a record to its result, and [`DeadLetters`] redrives the failed ones
//! - [`Admin`]: manages topics, configs, records, consumer groups and brokers
//! - [`BrokerError`], [`CallError`]: an error that a broker returned, and a call that failed as a whole. `is_retriable`
//!   says whether the same call may succeed later
//!
//! ```no_run
//! use tidelog_client::{Client, Compression, NewTopic, Position, Record};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect("127.0.0.1:7420").await?;
//! client.admin().create_topic(NewTopic::new("orders").partitions(6)).await?;
//!
//! let producer = client.producer().compression(Compression::Lz4).build().await?;
//! // `send` waits for room in the buffer. Awaiting the delivery waits for the acknowledgement.
//! let delivery = producer.send(Record::to("orders").key("k1").value("...").header("a", "b")).await?;
//! let stored = delivery.await?;
//! producer.close().await?;
//!
//! let partition = stored.partition.get();
//! let mut consumer = client.consumer().assign([("orders", partition, Position::Start)]).build().await?;
//! while let Some(record) = consumer.next().await.transpose()? {
//!     println!("{}: {:?}", record.offset, record.value);
//! }
//! consumer.close().await?;
//! # Ok(())
//! # }
//! ```

#![forbid(unsafe_code)]
// An exhaustive type cannot grow without breaking programs: see tests/compat/README.md.
#![deny(clippy::exhaustive_enums, clippy::exhaustive_structs)]

mod aborts;
mod address;
mod admin;
mod client;
mod cluster;
mod connection;
mod consumer;
#[doc(hidden)]
pub mod embedded;
mod error;
mod events;
mod handler_gate;
#[cfg(feature = "encryption")]
mod keyring;
mod metadata;
pub mod partitioner;
mod producer;
mod queue;
mod record;
mod replay;
#[cfg(test)]
mod scripted_broker_tests;
mod security;
mod session_thread;
mod setters;
mod table;
mod transaction;
#[cfg(test)]
mod user_tests;

pub use admin::access::{AccessDescription, Caller, NewToken, TokenListing, UnauthorizedCaller};
pub use admin::difference::Difference;
pub use admin::holds::RetentionHold;
pub use admin::mirrors::description::{
    MirrorDescription, MirrorListing, MirrorSettings, MirrorState, MirroredGroup, MirroredPartition, MirroredTopic,
    RestingQueue,
};
pub use admin::mirrors::{MirrorVerification, Promotion, PromotionStep, Replacement};
pub use admin::moves::PartitionMove;
pub use admin::offset_check::OffsetCheck;
pub use admin::tier::restore::{RestoreReport, RestoredGroup, RestoredTopic, TierRestore};
pub use admin::tier::{SavedCluster, SavedPartition, SavedTopic, TierFault, TierVerification};
pub use admin::transactions::{OpenTransaction, TransactionDescription, TransactionState};
pub use admin::uploads::TierDescription;
pub use admin::users::{NewPassword, RoleListing, UserChange, UserList, UserListing};
pub use admin::{
    Admin, AdminError, Alert, BrokerDescription, BrokerRemoval, BrokerStatus, CheckedOffset, ClusterConfig,
    ClusterDescription, ClusterUpgrade, CommittedOffset, ConfigChange, ConfigEntry, ConfigSource, CreatedTopic,
    DataDirStatus, DiskCheck, Election, GroupDescription, GroupLag, GroupListing, GroupMember, GroupPartition, Lag,
    ListedOffset, NewTopic, OffsetCommit, OffsetSpec, PartitionDescription, ReaderPlace, ReplicaDamage,
    ReplicaDescription, ReplicaState, Subject, TopicDescription, TopicListing, Traffic, TroubledPartition,
};
pub use client::{Client, ClientBuilder};
pub use connection::backoff::Backoff;
pub use consumer::worker::{GroupWorker, GroupWorkerError, WorkerStatus};
pub use consumer::{
    AssignedPartition, AutoCommit, CommitError, ConsumeError, ConsumedBatch, ConsumedRecord, ConsumedRecords, Consumer,
    ConsumerBatches, ConsumerBuilder, ConsumerConfigError, ConsumerState, NotAssigned, OutOfRange, Position, Rebalance,
    Rebalances, Revocation,
};
pub use error::broker::{BrokerError, ExceededLimit, InvalidConfig, Leader, OffsetRange};
pub use error::call::CallError;
pub use error::produce::{FailedRecords, ProduceError, ProducerConfigError, SendError};
#[cfg(feature = "encryption")]
pub use keyring::{Keyring, KeyringError};
pub use producer::{
    AppendError, Deliveries, Delivery, Partitioning, Producer, ProducerBuilder, RecordMetadata, SendAllError,
};
pub use queue::{
    ChangeSummary, ChangedRecords, DeadLetter, DeadLetterSource, DeadLetters, DeliveryState, FailedAttempt, Failure,
    Interruption, Job, JobBatch, JobContext, OpenedQueue, Pace, Queue, QueueBuilder, QueueConsumer,
    QueueConsumerBuilder, QueueDescription, QueueDetails, QueueError, QueueListing, QueueMember, QueueOwner,
    QueuePartition, QueueReading, QueueRecord, QueueStart, RecordAction, RecordPages, RecordSelection, RecordState,
    RecordStatus, SavedRecord, Schedule, ScheduleListing, SettleError, Task, TaskId, TaskIdError, TaskResult,
    TaskStatus, Worker,
};
pub use record::{Record, RecordRef};
pub use replay::{Replay, ReplayBound, ReplayBuilder, ReplayCursor, ReplayCursorError, ReplayError, ReplayProgress};
pub use security::credentials::Credentials;
#[cfg(feature = "tls")]
pub use security::tls::{Tls, TlsError};
pub use table::{Table, TableChange, TableChanges, TableError};
pub use tidelog_proto::api::{Acks, Assignor, IsolationLevel, TraceContext};
pub use tidelog_proto::batch::{Compression, DecodeLimits, Headers, RecordHeader, RecordView, TimestampType};
pub use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
pub use tidelog_proto::filter::{Filter, FilterError};
pub use tidelog_proto::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicName};
pub use tidelog_proto::security::{
    AccessMode, Effect, Grantee, Name, Operation, Quota, Resource, ResourcePattern, Rule, Secret,
};
pub use tidelog_proto::value::ValueError;
pub use transaction::Transaction;
pub use transaction::error::{AbortCause, TransactionError};
pub use transaction::producer::{TransactionalProducer, TransactionalProducerBuilder};
pub use transaction::worker::{TransactionalWorker, TransactionalWorkerError};

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;

/// Compiles the examples of the guide.
#[cfg(doctest)]
#[doc = include_str!("../../docs/reference/rust-client.md")]
struct Guide;

/// Compiles the examples of the guide to replays.
#[cfg(doctest)]
#[doc = include_str!("../../docs/develop/rust/replay.md")]
struct Replays;

/// Compiles the example of the manual for queues.
#[cfg(doctest)]
#[doc = include_str!("../../docs/develop/queues.md")]
struct Queues;

/// Compiles the examples of the manual for transactions.
#[cfg(doctest)]
#[doc = include_str!("../../docs/develop/transactions.md")]
struct Transactions;
