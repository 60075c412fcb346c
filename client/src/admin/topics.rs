//! Creates, describes and deletes topics, and adds partitions.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tidelog_proto::api::v1::admin_client;
use tidelog_proto::api::{self, FieldError, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicName};

use super::{Admin, AdminError, ConfigEntry, Refusal, Subject, done, is_final, only, topic_name, topic_ref};
use crate::cluster::Target;

/// How many topics one call describes. With their configs and partitions, these usually fit into one message.
const DESCRIBED_TOPICS_MAX: usize = 200;

/// A topic to create.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "nothing is created before `create_topic`"]
pub struct NewTopic {
    name: String,
    partition_count: Option<u32>,
    replication_factor: Option<u32>,
    configs: Vec<v1::NewConfig>,
}

impl NewTopic {
    /// Creates a topic description with the brokers' defaults.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), partition_count: None, replication_factor: None, configs: Vec::new() }
    }

    /// Sets the number of partitions. Default: the brokers' `num_partitions`.
    pub const fn partitions(mut self, partition_count: u32) -> Self {
        self.partition_count = Some(partition_count);
        self
    }

    /// Sets the number of replicas of each partition. Default: the brokers' default.
    pub const fn replication_factor(mut self, replication_factor: u32) -> Self {
        self.replication_factor = Some(replication_factor);
        self
    }

    /// Sets a config of the topic.
    pub fn config(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.configs.push(v1::NewConfig { key: key.into(), value: value.into() });
        self
    }
}

/// The result of creating or checking a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct CreatedTopic {
    /// The id of the topic; `None` after [`Admin::check_topic`].
    pub id: Option<TopicId>,
    /// The number of partitions.
    pub partition_count: u32,
    /// The number of replicas of each partition.
    pub replication_factor: u32,
    /// The replication factor that the topic will reach once enough brokers have joined; `None` if it has reached that
    /// factor already.
    pub replicas_wanted: Option<u32>,
}

/// A summary of a topic, as returned when topics are listed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct TopicListing {
    /// The name of the topic.
    pub name: TopicName,
    /// The id of the topic.
    pub id: TopicId,
    /// Whether the topic is internal to the brokers.
    pub internal: bool,
    /// The number of partitions.
    pub partition_count: u32,
    /// The target number of replicas of each partition.
    pub replication_factor: u32,
}

/// A topic in detail.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct TopicDescription {
    /// The name of the topic.
    pub name: TopicName,
    /// The id of the topic.
    pub id: TopicId,
    /// Whether the topic is internal to the brokers.
    pub internal: bool,
    /// The target number of replicas of each partition.
    pub replication_factor: u32,
    /// The replication factor that the topic will reach once enough brokers have joined; `None` if it has reached that
    /// factor already.
    pub replicas_wanted: Option<u32>,
    /// The partitions, ordered by number.
    pub partitions: Vec<PartitionDescription>,
    /// The effective configs, ordered by key.
    pub configs: Vec<ConfigEntry>,
}

/// A partition in detail.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct PartitionDescription {
    /// The number of the partition.
    pub partition: PartitionId,
    /// The leader; `None` if there is none.
    pub leader: Option<BrokerId>,
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The assigned brokers, the preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// Whether a reassignment to the brokers in `replicas` is still in progress.
    pub is_moving: bool,
    /// The state of the answering broker's own replica; `None` if that broker holds no replica.
    pub replica: Option<ReplicaDescription>,
}

/// The state of a replica at the moment when its broker answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct ReplicaDescription {
    /// The first offset in the log, inclusive.
    pub log_start_offset: Offset,
    /// The offset after the last record that this replica knows to be committed.
    pub high_watermark: Offset,
    /// The offset that the next appended record will get.
    pub log_end_offset: Offset,
    /// The size of the replica's files on disk in bytes.
    pub log_bytes: u64,
}

impl Admin {
    /// Creates a topic.
    ///
    /// # Errors
    /// If the topic cannot be created, or no broker answers.
    pub async fn create_topic(&self, topic: NewTopic) -> Result<CreatedTopic, AdminError> {
        self.create(topic, false).await
    }

    /// Creates a topic unless it exists. Returns `None` if it exists; its partitions and configs then stay as they are.
    ///
    /// # Errors
    /// See [`Admin::create_topic`]. The caller needs the permission to create the topic in either case.
    pub async fn create_topic_if_missing(&self, topic: NewTopic) -> Result<Option<CreatedTopic>, AdminError> {
        match self.create(topic, false).await {
            Err(AdminError::Refused { error, .. }) if error.code == Some(ErrorCode::TopicAlreadyExists) => Ok(None),
            created => created.map(Some),
        }
    }

    /// Checks whether a topic can be created, without creating it.
    ///
    /// # Errors
    /// If the topic cannot be created, or no broker answers.
    pub async fn check_topic(&self, topic: NewTopic) -> Result<CreatedTopic, AdminError> {
        self.create(topic, true).await
    }

    async fn create(&self, topic: NewTopic, validate_only: bool) -> Result<CreatedTopic, AdminError> {
        let subject = Subject::Topic(topic_name(&topic.name)?);
        let topic = v1::NewTopic {
            name: topic.name,
            partition_count: topic.partition_count,
            replication_factor: topic.replication_factor,
            configs: topic.configs,
            creation_id: Some(fastrand::u64(..)),
        };
        let request = v1::CreateTopicsRequest { topics: vec![topic], validate_only };
        let read = |answer: v1::CreateTopicsResponse| match only(answer.results)?.result {
            None => Err(FieldError::Missing { field: "results.result" }.into()),
            Some(v1::create_topics_result::Result::Error(error)) => Err((*error).into()),
            Some(v1::create_topics_result::Result::Created(created)) => {
                let id = (!created.topic_id.is_empty()).then(|| api::topic_id("topic_id", &created.topic_id));
                let v1::CreatedTopic { partition_count, replication_factor, replicas_wanted, .. } = created;
                Ok(CreatedTopic { id: id.transpose()?, partition_count, replication_factor, replicas_wanted })
            }
        };
        self.about(subject, Target::Any, admin_client::CREATE_TOPICS, request, read).await
    }

    /// Lists all topics, ordered by name, optionally with the internal ones.
    ///
    /// # Errors
    /// If no broker answers.
    pub async fn list_topics(&self, include_internal: bool) -> Result<Vec<TopicListing>, AdminError> {
        let request = v1::ListTopicsRequest { include_internal };
        self.about(Subject::Cluster, Target::Any, admin_client::LIST_TOPICS, request, |answer| {
            let listed = answer.topics.into_iter().map(|topic| {
                let name = name_of(&topic.name)?;
                let id = api::topic_id("topics.topic_id", &topic.topic_id)?;
                let v1::TopicListing { internal, partition_count, replication_factor, .. } = topic;
                Ok(TopicListing { name, id, internal, partition_count, replication_factor })
            });
            Ok(listed.collect::<Result<_, FieldError>>()?)
        })
        .await
    }

    /// Describes a topic.
    ///
    /// # Errors
    /// If the topic does not exist, or no broker answers.
    pub async fn describe_topic(&self, topic: &str) -> Result<TopicDescription, AdminError> {
        self.describe(topic, Target::Any).await
    }

    /// Describes many topics, with one call for every 200. Returns the results in order.
    pub async fn describe_topics(&self, topics: &[&str]) -> Vec<Result<TopicDescription, AdminError>> {
        let mut results = Vec::with_capacity(topics.len());
        for chunk in topics.chunks(DESCRIBED_TOPICS_MAX) {
            match self.describe_together(chunk).await {
                Ok(described) => results.extend(described),
                Err(error) if error.is_retriable() => {
                    results.resize(topics.len(), Err(error));
                    break;
                }
                // A name is invalid, or the answer is too large.
                Err(_) => {
                    for topic in chunk {
                        results.push(self.describe_topic(topic).await);
                    }
                }
            }
        }
        results
    }

    async fn describe_together(
        &self,
        topics: &[&str],
    ) -> Result<Vec<Result<TopicDescription, AdminError>>, AdminError> {
        let names = topics.iter().copied().map(topic_name).collect::<Result<Vec<_>, _>>()?;
        let request = v1::DescribeTopicsRequest { topics: names.iter().map(topic_ref).collect() };
        let read = |answer: v1::DescribeTopicsResponse| {
            if answer.results.len() != names.len() {
                return Err(FieldError::Missing { field: "results" }.into());
            }
            let results = names.iter().zip(answer.results).map(|(name, result)| match read_described(result) {
                Err(Refusal::Broker(error)) if is_final(&error) => {
                    Ok(Err(AdminError::Refused { subject: Subject::Topic(name.clone()), error }))
                }
                described => described.map(Ok),
            });
            results.collect::<Result<Vec<_>, Refusal>>()
        };
        self.about(Subject::Cluster, Target::Any, admin_client::DESCRIBE_TOPICS, request, read).await
    }

    /// Describes a topic as `broker` sees it, with that broker's own replicas and the leaders that it knows of.
    ///
    /// # Errors
    /// See [`Admin::describe_topic`]; also if the broker does not exist.
    pub async fn describe_topic_at(&self, topic: &str, broker: BrokerId) -> Result<TopicDescription, AdminError> {
        self.describe(topic, Target::Broker(broker)).await
    }

    /// Describes a topic, and asks each partition's leader for offsets and sizes. If a leader does not answer, the
    /// values for its partitions come from an arbitrary broker.
    ///
    /// # Errors
    /// See [`Admin::describe_topic`].
    pub async fn describe_topic_at_leaders(&self, topic: &str) -> Result<TopicDescription, AdminError> {
        let mut described = self.describe_topic(topic).await?;
        let leaders: BTreeSet<BrokerId> =
            described.partitions.iter().filter_map(|partition| partition.leader).collect();
        let answers =
            leaders.into_iter().map(|leader| async move { (leader, self.describe_topic_at(topic, leader).await) });
        for (leader, answer) in join_all(answers).await {
            let Ok(answer) = answer else { continue };
            for (partition, there) in described.partitions.iter_mut().zip(answer.partitions) {
                if partition.leader == Some(leader) {
                    partition.replica = there.replica.or(partition.replica);
                }
            }
        }
        Ok(described)
    }

    async fn describe(&self, topic: &str, target: Target<'_>) -> Result<TopicDescription, AdminError> {
        let name = topic_name(topic)?;
        let request = v1::DescribeTopicsRequest { topics: vec![topic_ref(&name)] };
        let read = |answer: v1::DescribeTopicsResponse| read_described(only(answer.results)?);
        self.about(Subject::Topic(name), target, admin_client::DESCRIBE_TOPICS, request, read).await
    }

    /// Adds partitions up to a total of `partition_count`. Afterwards, a key may hash to a different partition than
    /// before.
    ///
    /// # Errors
    /// If the topic does not exist or already has at least `partition_count` partitions, or no broker answers.
    pub async fn create_partitions(&self, topic: &str, partition_count: u32) -> Result<(), AdminError> {
        self.grow(topic, partition_count, false).await
    }

    /// Checks whether partitions can be added, without adding them.
    ///
    /// # Errors
    /// See [`Admin::create_partitions`].
    pub async fn check_partitions(&self, topic: &str, partition_count: u32) -> Result<(), AdminError> {
        self.grow(topic, partition_count, true).await
    }

    async fn grow(&self, topic: &str, partition_count: u32, validate_only: bool) -> Result<(), AdminError> {
        let name = topic_name(topic)?;
        let topics = vec![v1::TopicPartitionCount { topic: Some(topic_ref(&name)), partition_count }];
        let request = v1::CreatePartitionsRequest { topics, validate_only };
        let read = |answer: v1::CreatePartitionsResponse| done(only(answer.results)?.error);
        self.about(Subject::Topic(name), Target::Any, admin_client::CREATE_PARTITIONS, request, read).await
    }

    /// Deletes a topic and its records for good.
    ///
    /// # Errors
    /// If the topic does not exist, or no broker answers.
    pub async fn delete_topic(&self, topic: &str) -> Result<(), AdminError> {
        let name = topic_name(topic)?;
        let request = v1::DeleteTopicsRequest { topics: vec![topic_ref(&name)] };
        let read = |answer: v1::DeleteTopicsResponse| done(only(answer.results)?.error);
        self.about(Subject::Topic(name), Target::Any, admin_client::DELETE_TOPICS, request, read).await
    }
}

fn read_described(result: v1::DescribeTopicsResult) -> Result<TopicDescription, Refusal> {
    match result.result {
        None => Err(FieldError::Missing { field: "results.result" }.into()),
        Some(v1::describe_topics_result::Result::Error(error)) => Err((*error).into()),
        Some(v1::describe_topics_result::Result::Topic(topic)) => Ok(described(topic)?),
    }
}

fn name_of(name: &str) -> Result<TopicName, FieldError> {
    TopicName::new(name).map_err(|error| FieldError::TopicName { field: "topics.name", error })
}

fn described(topic: v1::TopicDescription) -> Result<TopicDescription, FieldError> {
    let partitions = topic.partitions.into_iter().map(|partition| {
        let metadata = partition.metadata.ok_or(FieldError::Missing { field: "partitions.metadata" })?;
        Ok(PartitionDescription {
            partition: PartitionId::new(metadata.partition),
            leader: metadata.leader_id.map(BrokerId::new),
            leader_epoch: api::leader_epoch("partitions.metadata.leader_epoch", metadata.leader_epoch)?,
            replicas: metadata.replica_ids.into_iter().map(BrokerId::new).collect(),
            is_moving: metadata.moving,
            replica: partition.replica.map(replica).transpose()?,
        })
    });
    Ok(TopicDescription {
        name: name_of(&topic.name)?,
        id: api::topic_id("topic_id", &topic.topic_id)?,
        internal: topic.internal,
        replication_factor: topic.replication_factor,
        replicas_wanted: topic.replicas_wanted,
        partitions: partitions.collect::<Result<_, FieldError>>()?,
        configs: topic.configs.into_iter().map(ConfigEntry::from).collect(),
    })
}

fn replica(replica: v1::ReplicaDescription) -> Result<ReplicaDescription, FieldError> {
    Ok(ReplicaDescription {
        log_start_offset: api::offset("replica.log_start_offset", replica.log_start_offset)?,
        high_watermark: api::offset("replica.high_watermark", replica.high_watermark)?,
        log_end_offset: api::offset("replica.log_end_offset", replica.log_end_offset)?,
        log_bytes: replica.log_bytes,
    })
}
