//! The topic `__coordinator`, which stores consumer groups. It is created on first use, and gets more replicas as
//! brokers join.

use std::sync::Arc;

use tidelog_log::LogIdentity;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::{COORDINATOR_TOPIC, GroupId};
use tidelog_proto::ids::{BrokerId, LeaderEpoch, TopicName};
use tidelog_raft::coordinator::ConsumerGroup;
use tidelog_raft::metadata::{MetadataCommand, MetadataState, MirrorError, ShareGroup, Topic, TopicConfigKey};
use tidelog_raft::{Leadership, ProduceError, ReplicatedLog as _};

use crate::access::Access;
use crate::access::permission::{DescribeGroup, Permission};
use crate::access::permit::Permit;
use crate::cluster::create_topics::{TopicPlan, create_planned};
use crate::cluster::describe;
use crate::consumer_groups::{Coordination, Groups};
use crate::replicas::Node;
use crate::replicas::open_partition::OpenPartition;
use crate::reply_error;

/// The number of partitions, which must never change: it determines the partition of each group.
const PARTITIONS: u32 = 8;

/// Replicas per partition, capped by the number of brokers.
const REPLICAS: u32 = 3;

/// The segment size of `__coordinator`. Each new segment starts with a snapshot of the groups, so a restarting broker
/// replays at most one segment.
const SEGMENT_BYTES: u32 = 16 * 1024 * 1024;

/// Creates the topic if it does not exist.
pub(crate) async fn create(node: &Node) -> Result<(), v1::Error> {
    let Ok(name) = TopicName::new(COORDINATOR_TOPIC) else { return Ok(()) };
    let brokers = u32::try_from(node.metadata.state().borrow().brokers().len()).unwrap_or(u32::MAX);
    let configs =
        vec![v1::NewConfig { key: TopicConfigKey::SegmentBytes.to_string(), value: SEGMENT_BYTES.to_string() }];
    let plan = TopicPlan {
        permit: &Access::own(&node.plane.gate).topic(&TopicSelector::Name(name), None)?,
        internal: true,
        partition_count: PARTITIONS,
        replication_factor: REPLICAS.min(brokers),
        // Not needed for this topic: the function `grow` adds replicas as brokers join.
        replicas_wanted: None,
        configs: &configs,
        assigned: &[],
        validate_only: false,
    };
    create_planned(node, plan).await.map(drop)
}

/// Adds replicas if brokers have joined since the topic was created. Only the metadata leader does so.
pub(crate) async fn grow(node: &Node) {
    if !node.metadata.leadership().borrow().is_serving {
        return;
    }
    let state = node.metadata.state().borrow().clone();
    let Some(topic) = topic(&state) else { return };
    let moves = state.missing_replicas(&[(topic.id, REPLICAS)].into(), |_| true);
    for (LogIdentity { topic_id, partition }, assignment) in moves {
        node.propose_or_log(&MetadataCommand::AssignReplicas { topic_id, partition, assignment }).await;
    }
}

fn topic(state: &MetadataState) -> Option<&Arc<Topic>> {
    state.topic_by_name(&TopicName::new(COORDINATOR_TOPIC).ok()?)
}

impl Node {
    /// Returns the coordinator of a group.
    ///
    /// # Errors
    /// Another broker coordinates the group, or none does now.
    pub fn groups_of(&self, permit: &Permit<impl Permission<Target = GroupId>>) -> Result<Arc<Groups>, v1::Error> {
        self.coordinating(permit.target(), |coordination: &Coordination| Arc::clone(&coordination.groups))
    }

    /// Returns the partition of `__coordinator` that stores a group or a transactional id, if the topic exists.
    pub fn coordinator_log(&self, name: &GroupId) -> Option<LogIdentity> {
        let state = self.metadata.state().borrow().clone();
        topic(&state)
            .map(|topic| LogIdentity { topic_id: topic.id, partition: name.coordinator(topic.partition_count()) })
    }

    /// Looks at what a feature has attached to the partition that stores `name`, if this broker leads it.
    pub(crate) fn coordinating<A: 'static, T>(&self, name: &GroupId, look: fn(&A) -> T) -> Result<T, v1::Error> {
        let missing = || v1::Error::new(ErrorCode::CoordinatorNotAvailable, "there are no consumer groups yet");
        let identity = self.coordinator_log(name).ok_or_else(missing)?;
        let open = self.partitions().get(&identity).cloned();
        match (open.as_ref().and_then(|open| open.attached()), self.leadership(identity)) {
            (Some(attached), Some(leadership)) if leadership.is_serving => Ok(look(attached)),
            (_, Some(leadership)) => Err(self.coordination_error(&ProduceError::NotLeader(leadership))),
            (_, None) => {
                Err(v1::Error::new(ErrorCode::LeaderNotAvailable, "the group's coordinator has no leader now"))
            }
        }
    }

    /// Returns the replicas of `__coordinator` that this broker leads.
    pub(crate) fn led_coordinators(&self) -> Vec<Arc<OpenPartition>> {
        let state = self.metadata.state().borrow().clone();
        let open = self.partitions();
        let all = topic(&state).into_iter().flat_map(|topic| topic.partitions());
        let here = all.filter_map(|(identity, _)| open.get(&identity));
        here.filter(|open| open.group.leadership().borrow().is_serving).cloned().collect()
    }

    /// Asks the coordinator, here or on another broker, whether a consumer group exists.
    ///
    /// # Errors
    /// The coordinator is not available now.
    pub(crate) async fn has_group(&self, group_id: &GroupId) -> Result<bool, v1::Error> {
        if topic(&self.metadata.state().borrow()).is_none() {
            return Ok(false);
        }
        let unavailable =
            || v1::Error::new(ErrorCode::CoordinatorNotAvailable, "the group coordinator is not available");
        let leader = match self.groups_of(&Access::own(&self.plane.gate).permit::<DescribeGroup>(group_id.clone())?) {
            Ok(groups) => return Ok(groups.coordinator.look(|state| state.group(group_id).is_some())),
            Err(error) => BrokerId::new(error.leader.ok_or_else(unavailable)?.broker_id),
        };
        let others = self.plane.other_brokers().map_err(|_| unavailable())?;
        others.has_group(self.peers(), leader, group_id).await.map_err(|_| unavailable())
    }

    /// Checks that clients may join a consumer group, and commit its offsets.
    ///
    /// A standby refuses that for the groups of its source. Their offsets would no longer be copied.
    pub fn check_usable(&self, groups: &Groups, group_id: &GroupId) -> Result<(), v1::Error> {
        self.check_not_queue(groups, group_id)?;
        let mirrors = Arc::clone(self.metadata.state().borrow().mirrors());
        let Some((standby, _)) = mirrors.standby() else { return Ok(()) };
        let is_copied = |group: &ConsumerGroup| {
            let mut copied = group.offsets().filter(|(log, _)| !group.has_own_offset(*log));
            copied.any(|(log, _)| mirrors.topic(log.topic_id).is_some_and(|topic| topic.mirror == *standby))
        };
        if !groups.coordinator.look(|state| state.group(group_id).is_some_and(is_copied)) {
            return Ok(());
        }
        let reason = MirrorError::Standby(standby.clone());
        let message = format!("{reason}, and copies group {group_id}; to read here, choose another name");
        Err(v1::Error::new(ErrorCode::InvalidGroupId, message))
    }

    /// Rejects a new consumer group if a queue or a share group already has the same name.
    pub(crate) fn check_not_queue(&self, groups: &Groups, group_id: &GroupId) -> Result<(), v1::Error> {
        let resting = self.metadata.state().borrow().mirrors().check_not_resting(group_id);
        resting.map_err(|error| v1::Error::new(ErrorCode::InvalidGroupId, error.to_string()))?;
        let is_queue = self.metadata.state().borrow().queue(group_id).is_some();
        let has_position = |group: &ShareGroup| !group.queues.is_empty() || !group.handovers.is_empty();
        let has_topics = self.metadata.state().borrow().share_group(group_id).is_some_and(has_position);
        let is_shared = has_topics || groups.share.has_any(group_id);
        if (is_queue || is_shared) && groups.coordinator.look(|state| state.group(group_id).is_none()) {
            let kind = if is_shared { "share group" } else { "queue" };
            let message = format!("{group_id} is the name of a {kind}; choose another name for the consumer group");
            return Err(v1::Error::new(ErrorCode::InvalidGroupId, message));
        }
        Ok(())
    }

    /// Returns the coordinator of each `__coordinator` partition that this broker leads.
    pub fn all_groups(&self) -> Vec<Arc<Groups>> {
        let led = self.led_coordinators().into_iter();
        led.filter_map(|open| Some(Arc::clone(&open.attached::<Coordination>()?.groups))).collect()
    }

    /// Checks that every coordinator is on another broker that is online, or one of the `active` ones of this broker.
    /// Otherwise the lists of all brokers together would lack groups.
    pub fn knows_all_coordinators(&self, active: usize) -> bool {
        let state = self.metadata.state().borrow().clone();
        let partitions = topic(&state).into_iter().flat_map(|topic| topic.partitions());
        let leaders = partitions.map(|(identity, held)| describe::partition(self, identity, held).leader_id);
        let is_elsewhere = |leader: BrokerId| leader != self.config.node_id && self.is_up(leader);
        leaders.filter(|leader| !leader.map(BrokerId::new).is_some_and(is_elsewhere)).count() <= active
    }

    /// Converts a coordinator's error to an API error, which names the leader if it is known.
    pub(crate) fn coordination_error(&self, error: &ProduceError) -> v1::Error {
        let unled = Leadership { leader: None, epoch: LeaderEpoch::new(0), is_serving: false };
        reply_error::produce_error(&self.plane.table.load(), unled, None, error)
    }
}
