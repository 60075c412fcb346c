//! Changes topics, resting queues and groups for a mirror.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{Offset, PartitionId, TopicId, TopicName};
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_proto::security::{Name, Operation, Resource};
use tidelog_raft::CoordinateError;
use tidelog_raft::coordinator::{CommittedOffset, GroupChange};
use tidelog_raft::metadata::{
    ConfigChange, CreateTopic, LimitPassed, MetadataCommand, MetadataError, MetadataLimit, MetadataState, MirrorChange,
    MirrorDefinition, MirrorPhase, Queue, QueueConfigError, QueueConfigs, QueueOwner, Schedule, ScheduleCursor, Topic,
    TopicConfigError, TopicConfigKey, TopicConfigs,
};
use tidelog_raft::queues::QueueNumber;

use crate::access::Access;
use crate::access::permission::ReadGroup;
use crate::cluster::change::propose_error;
use crate::cluster::create_topics::{assignments, new_topic_id};
use crate::consumer_groups::{Groups, coordinator_topic};
use crate::queues::calls::definition::dead_letter_queue;
use crate::queues::owner;
use crate::replicas::Node;
use crate::schedules::ticker::{new_cursor, partition_of};

/// The offsets of one command, which fit into it with the longest metadata.
const OFFSETS_PER_COMMAND: usize = 200;

/// Makes the changes of one mirror, as far as its owner is authorized.
#[derive(Clone, Debug)]
pub struct Changes {
    pub node: Arc<Node>,
    pub name: Name,
    pub definition: MirrorDefinition,
}

/// A topic as the source has it.
#[derive(Debug)]
pub struct SourceTopic {
    pub name: TopicName,
    pub id: TopicId,
    pub origins: Vec<String>,
    /// The log start offset of each partition.
    pub starts: Vec<Offset>,
    pub configs: TopicConfigs,
}

/// A queue as the source has it.
#[derive(Clone, Debug, PartialEq)]
pub struct SourceQueue {
    pub name: GroupId,
    pub topic: TopicName,
    pub dead_letter_topic: Option<TopicName>,
    pub configs: Vec<ConfigChange>,
    /// The first unsettled offset of each partition.
    pub starts: Vec<Offset>,
    pub schedules: Vec<SourceSchedule>,
    pub has_members: bool,
    pub owner: SourceOwner,
    /// The delivery state beyond `starts`, as the image stores it. Empty if there is none, and `None` if it is unknown.
    pub delivery: Option<Bytes>,
}

/// The owner of a queue or a schedule at the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceOwner {
    /// There is none, or this cluster will not have its login. The mirror's owner takes its place.
    Unknown,
    /// A user that the promotion of this standby imports.
    Copied(Name),
    /// A user that lacks a permission at the source.
    Suspended(Name),
}

#[derive(Clone, Debug, PartialEq)]
pub struct SourceSchedule {
    pub schedule: v1::Schedule,
    /// The source has submitted no tick after this time.
    pub after_ms: i64,
    pub last_ms: Option<i64>,
    pub owner: SourceOwner,
}

/// Why a mirror cannot make a change in this cluster. The mirror shows it to the operator, and tries again.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The mirror's owner lacks a permission, or can no longer log in.
    #[error("{reason}")]
    Unauthorized { reason: String },
    #[error("the cluster is not initialized yet")]
    NotInitialized,
    #[error("topic {0} is not copied yet")]
    TopicMissing(TopicName),
    #[error("a group or a queue with this name exists here; delete it, or leave it out by --groups")]
    NameTaken,
    #[error(transparent)]
    TopicConfig(#[from] TopicConfigError),
    #[error(transparent)]
    QueueConfig(#[from] QueueConfigError),
    #[error(transparent)]
    Limit(#[from] LimitPassed),
    /// This broker's metadata rejects the change, so it was not proposed.
    #[error(transparent)]
    Rejected(#[from] MetadataError),
    #[error(transparent)]
    Coordinator(#[from] CoordinateError),
    /// A step that the broker also takes for clients, such as a proposal, has failed with this reply.
    #[error("{}", .0.message)]
    Reply(Box<v1::Error>),
}

impl From<v1::Error> for ChangeError {
    fn from(error: v1::Error) -> Self {
        Self::Reply(Box::new(error))
    }
}

impl Changes {
    pub fn state(&self) -> MetadataState {
        self.node.metadata.state().borrow().clone()
    }

    /// Checks that the owner may run a mirror at all, and has this permission.
    pub fn authorize(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ChangeError> {
        let metadata = self.node.metadata.state();
        let state = metadata.borrow();
        let check = |operation, resource| owner::check(&state, self.definition.owner.as_ref(), operation, resource);
        check(Operation::Alter, Resource::Cluster)
            .and_then(|()| check(operation, resource))
            .map_err(|reason| ChangeError::Unauthorized { reason })
    }

    /// Checks that the owner may continue the copy of the mirror's present topics and queues.
    pub fn authorize_present_work(&self) -> Result<(), ChangeError> {
        let state = self.state();
        let copying = state.mirrors().topics_of(&self.name).filter(|(_, it)| it.phase == MirrorPhase::Copying);
        let topics: BTreeMap<_, _> = copying.filter_map(|(id, _)| Some((id, &state.topic(id)?.name))).collect();
        for topic in topics.values() {
            self.authorize(Operation::Write, Resource::Topic(topic.as_str()))?;
        }
        for queue in state.mirrors().resting_queues() {
            if let Some(topic) = topics.get(&queue.topic_id) {
                self.authorize_queue(&queue.name, topic)?;
            }
        }
        Ok(())
    }

    fn authorize_queue(&self, queue: &GroupId, topic: &TopicName) -> Result<(), ChangeError> {
        self.authorize(Operation::Alter, Resource::Group(queue.as_str()))?;
        self.authorize(Operation::Read, Resource::Topic(topic.as_str()))
    }

    fn authorize_creation(&self, topic: &TopicName) -> Result<(), ChangeError> {
        self.authorize(Operation::Create, Resource::Cluster)
            .or_else(|_| self.authorize(Operation::Create, Resource::Topic(topic.as_str())))
    }

    /// Proposes a change, unless this broker's metadata rejects it.
    pub async fn propose(&self, change: MirrorChange) -> Result<(), ChangeError> {
        let command = MetadataCommand::ChangeMirror { name: self.name.clone(), change };
        self.state().validate(&command)?;
        self.commit(&command).await
    }

    async fn commit(&self, command: &MetadataCommand) -> Result<(), ChangeError> {
        self.node.metadata.propose(command).await.map(drop).map_err(|error| propose_error(&error).into())
    }

    /// Waits until this broker's metadata has every change that was committed before the call.
    pub async fn catch_up(&self) -> Result<(), ChangeError> {
        let cluster_version = self.state().cluster_version().ok_or(ChangeError::NotInitialized)?;
        self.commit(&MetadataCommand::SetClusterVersion { cluster_version }).await
    }

    /// Returns the change that creates a topic.
    pub fn new_topic(&self, source: SourceTopic) -> Result<MirrorChange, ChangeError> {
        let SourceTopic { name, id, origins, starts, configs: source_configs } = source;
        let node = &self.node;
        self.authorize_creation(&name)?;
        self.authorize(Operation::Write, Resource::Topic(name.as_str()))?;
        let state = self.state();
        let wanted = self.definition.replication_factor.unwrap_or(node.config.default_replication_factor);
        let brokers = u32::try_from(state.brokers().len()).unwrap_or(u32::MAX);
        let replicas = self.definition.replication_factor.unwrap_or(wanted.min(brokers));
        let placed = assignments(node, state.broker_loads(), &[], partition_count(&starts)?, replicas);

        let mut configs = source_configs.clone();
        if node.defaults().topic.is_tiered() {
            configs.copy_from(&node.defaults().topic, TopicConfigKey::Tiered);
        }
        let configs = configs.altered(&self.definition.configs.as_changes())?;
        let topic = CreateTopic {
            topic_id: new_topic_id(node, None),
            name,
            internal: false,
            assignments: placed?,
            configs: configs.as_changes(),
            replicas_wanted: (wanted > replicas).then_some(wanted),
        };
        Ok(MirrorChange::CopyTopic { topic, source_id: id, origins, starts, source_configs })
    }

    pub async fn add_partitions(&self, topic: &Arc<Topic>, count: u32) -> Result<(), ChangeError> {
        self.authorize(Operation::Write, Resource::Topic(topic.name.as_str()))?;
        let loads = self.state().broker_loads_of([topic]);
        let placed = assignments(&self.node, loads, &[], count, topic.replicas_each());
        let assignments = placed?;
        let first_partition = PartitionId::new(topic.partition_count());
        self.propose(MirrorChange::CopyPartitions { topic_id: topic.id, first_partition, assignments }).await
    }

    /// Stores a resting queue, unless it is unchanged.
    pub async fn put_queue(&self, source: &SourceQueue) -> Result<(), ChangeError> {
        self.authorize_queue(&source.name, &source.topic)?;
        let configs = QueueConfigs::default().altered(&source.configs)?;
        if let Some(group) = configs.share_group() {
            self.authorize(Operation::Alter, Resource::Group(group))?;
        }
        let state = self.state();
        let find = |name: &TopicName| state.topic_by_name(name).ok_or_else(|| ChangeError::TopicMissing(name.clone()));
        let topic = find(&source.topic)?;
        let before = state.mirrors().resting_queue(&source.name);
        let is_group = before.is_none() && self.node.has_group(&source.name).await?;
        if is_group || state.queue(&source.name).is_some() {
            return Err(ChangeError::NameTaken);
        }
        let mut schedules = BTreeMap::new();
        for SourceSchedule { schedule, after_ms, last_ms, owner } in source.schedules.clone() {
            let v1::Schedule { name, cron, time_zone, task } = schedule;
            let task = task.unwrap_or_default();
            let partition = partition_of(&name, &task, topic);
            // The ticker takes a cursor in the future for the work of a wrong clock.
            let after_ms = after_ms.min(self.node.clock().now_ms().max(last_ms.unwrap_or(i64::MIN)));
            let cursor = match before.and_then(|queue| queue.schedules.get(&name)) {
                Some(known) => ScheduleCursor { after_ms, last_ms, partition, ..known.cursor },
                None => new_cursor(&self.node, partition, after_ms, last_ms).await?,
            };
            let owner = self.owner_of_copy(owner);
            schedules
                .insert(name, Arc::new(Schedule { cron, time_zone, task: task.encode_to_vec().into(), owner, cursor }));
        }
        let firsts = state.mirrors().topic(topic.id).map_or(&[][..], |mirrored| &mirrored.starts);
        let queue = Queue {
            number: QueueNumber::new(0),
            name: source.name.clone(),
            topic_id: topic.id,
            starts: firsts.iter().zip(&source.starts).map(|(first, start)| *first.max(start)).collect(),
            dead_letter_topic: source.dead_letter_topic.as_ref().map(find).transpose()?.map(|topic| topic.id),
            configs,
            owner: self.owner_of_copy(source.owner.clone()),
            schedules,
        };
        if before.is_some_and(|before| **before == queue) {
            return Ok(());
        }
        self.propose(MirrorChange::CopyQueue { queue }).await
    }

    /// Creates the dead-letter topic of a queue and the queue on it, if the mirror does not copy them. Without them,
    /// the queue would drop its dead letters after the promotion.
    pub async fn create_dead_letters(&self, source: &SourceQueue, dead_letters: &TopicName) -> Result<(), ChangeError> {
        let state = self.state();
        let existing = state.topic_by_name(dead_letters);
        let has_queue = GroupId::new(format!("{}{DLQ_SUFFIX}", source.name)).is_ok_and(|it| state.queue(&it).is_some());
        let is_ready = existing.is_some_and(|topic| has_queue || state.mirrors().topic(topic.id).is_some());
        // Storing the queue reports a missing topic and a taken name.
        let topic = state.topic_by_name(&source.topic).filter(|_| !is_ready && state.queue(&source.name).is_none());
        let Some(topic) = topic else { return Ok(()) };
        self.authorize(Operation::Alter, Resource::Group(source.name.as_str()))?;
        if existing.is_none() {
            self.authorize_creation(dead_letters)?;
        }
        self.authorize(Operation::Write, Resource::Topic(dead_letters.as_str()))?;
        let access = Access::own(&self.node.plane.gate);
        let queue = dead_letter_queue(&self.node, &access, &source.name, dead_letters.as_str(), topic).await;
        self.commit(&MetadataCommand::PutQueue(queue?)).await
    }

    /// Returns the owner of a copied queue or schedule. What the source has suspended must not resume with the
    /// permissions of the mirror's owner, or with those of a user that has the same name here.
    fn owner_of_copy(&self, owner: SourceOwner) -> Option<QueueOwner> {
        let is_deleted = matches!(owner, SourceOwner::Suspended(_));
        let (SourceOwner::Copied(user) | SourceOwner::Suspended(user)) = owner else {
            return self.definition.owner.clone();
        };
        Some(QueueOwner { user, jwt_subject: None, is_linked: false, jwt_roles: [].into(), is_deleted })
    }

    /// Changes configs of the cluster.
    pub async fn alter_cluster_configs(&self, changes: Vec<ConfigChange>) -> Result<(), ChangeError> {
        self.commit(&MetadataCommand::AlterClusterConfigs { changes }).await
    }

    /// Creates `__coordinator`, which no client of a standby may have asked for.
    pub async fn create_coordinators(&self) -> Result<(), ChangeError> {
        coordinator_topic::create(&self.node).await.map_err(ChangeError::from)
    }

    /// Returns the coordinator of a group, if that is this broker.
    pub fn coordinator(&self, group_id: &GroupId) -> Option<Arc<Groups>> {
        self.node.groups_of(&Access::own(&self.node.plane.gate).permit::<ReadGroup>(group_id.clone()).ok()?).ok()
    }

    /// Tells this broker's coordinators which of their groups the source has; `None` if that is unknown.
    pub fn note_source_groups(&self, found: Option<BTreeSet<GroupId>>) {
        let found = found.map(Arc::new);
        for groups in self.node.all_groups() {
            groups.at_sources.lock().note(&self.name, found.clone());
        }
    }

    /// Sets offsets of a group that this broker coordinates, except those that clients have committed here.
    pub async fn copy_offsets(
        &self,
        groups: &Groups,
        group_id: &GroupId,
        offsets: &[(LogIdentity, CommittedOffset)],
    ) -> Result<(), ChangeError> {
        self.authorize(Operation::Read, Resource::Group(group_id.as_str()))?;
        self.node.check_not_queue(groups, group_id)?;
        for offsets in offsets.chunks(OFFSETS_PER_COMMAND) {
            let offsets: BTreeMap<_, _> = offsets.iter().cloned().collect();
            groups.change(group_id, GroupChange::CopyOffsets { offsets }).await?;
        }
        Ok(())
    }
}

fn partition_count(starts: &[Offset]) -> Result<u32, ChangeError> {
    MetadataLimit::PartitionsPerTopic.check(starts.len())?;
    Ok(u32::try_from(starts.len()).unwrap_or(u32::MAX))
}
