//! Mirrors, their topics and their resting queues.

mod promotion;

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{Offset, PartitionId, TopicId};
use tidelog_proto::security::Name;

use super::{Applied, MetadataError, MetadataLimit, MetadataOutcome, MetadataState};
use crate::metadata::state::Cluster;
use crate::metadata::{
    ClusterVersion, ConfigChange, CreateTopic, Mirror, MirrorChange, MirrorDefinition, MirrorError, MirrorPhase,
    MirroredTopic, Mirrors, Queue, QueueOwner, Stop, StopCause, TopicConfigKey, TopicConfigs,
};

/// Lets the first copy of each partition pass what the source's retention deletes meanwhile, until it has caught up. A
/// compacted topic gets no such leave, because its copy could then keep deleted keys.
fn first_stops(cluster: Cluster, starts: &[Offset], source_configs: &TopicConfigs) -> BTreeMap<PartitionId, Stop> {
    let policy = source_configs.get(TopicConfigKey::CleanupPolicy);
    if cluster.require(ClusterVersion::FIFTH).is_err() || policy.is_some_and(|it| it.to_string().contains("compact")) {
        return BTreeMap::new();
    }
    let accepted = |offset: &Offset| Stop { cause: StopCause::RecordsDeleted, offset: *offset, is_accepted: true };
    (0..).map(PartitionId::new).zip(starts.iter().map(accepted)).collect()
}

impl MetadataState {
    pub(super) fn change_mirror(&mut self, cluster: Cluster, name: &Name, change: &MirrorChange) -> Applied {
        cluster.require(change.cluster_version())?;
        // The steps work on a copy, because a later one can fail.
        let mut next = self.clone();
        next.apply_to_mirror(cluster, name, change)?;
        *self = next;
        Ok(MetadataOutcome::MirrorChanged)
    }

    fn apply_to_mirror(&mut self, cluster: Cluster, name: &Name, change: &MirrorChange) -> Result<(), MetadataError> {
        let require = |holds: bool| if holds { Ok(()) } else { Err(MirrorError::Outdated(name.clone())) };
        match change {
            MirrorChange::PutMirror { definition, is_new } => self.put_mirror(cluster, name, definition, *is_new)?,
            MirrorChange::PauseMirror { is_paused, accepts_loss } => {
                self.mirror_mut(name)?.is_paused = *is_paused;
                if !is_paused {
                    self.lift_stops(name, *accepts_loss);
                }
            }
            MirrorChange::DeleteMirror { source_cluster } => {
                require(self.mirror_mut(name)?.definition.source_cluster == *source_cluster)?;
                self.delete_mirror(name)?;
            }
            MirrorChange::CopyTopic { topic, source_id, origins, starts, source_configs } => {
                let mirrored = MirroredTopic {
                    mirror: name.clone(),
                    source_id: *source_id,
                    origins: origins.clone(),
                    starts: starts.clone(),
                    source_configs: source_configs.clone(),
                    stops: first_stops(cluster, starts, source_configs),
                    phase: MirrorPhase::Copying,
                    ends: Vec::new(),
                    is_removed: false,
                };
                self.copy_topic(cluster, topic, mirrored)?;
            }
            MirrorChange::CopyPartitions { topic_id, first_partition, assignments } => {
                let starts = assignments.iter().map(|_| Offset::ZERO);
                self.in_phase(name, *topic_id, MirrorPhase::Copying)?.starts.extend(starts);
                self.create_partitions(*topic_id, *first_partition, assignments)?;
            }
            MirrorChange::CopyConfigs { topic_id, source_configs } => {
                self.copy_configs(cluster, name, *topic_id, source_configs)?;
            }
            MirrorChange::CopyQueue { queue } => self.copy_queue(name, queue)?,
            MirrorChange::ForgetQueue { name: queue } => self.forget_queue(name, queue)?,
            MirrorChange::SetStop { topic_id, partition, stop } => {
                let topic = self.in_phase(name, *topic_id, MirrorPhase::Copying)?;
                require((partition.get() as usize) < topic.starts.len())?;
                match stop {
                    Some(stop) => drop(topic.stops.insert(*partition, *stop)),
                    None => topic.stops.retain(|other, stop| other != partition || !stop.is_accepted),
                }
            }
            MirrorChange::BeginPromotion { topic_ids, promoter } => {
                self.begin_promotion(name, topic_ids, promoter.as_ref())?;
            }
            MirrorChange::FinishPromotion { topic_id, ends } => self.finish_promotion(name, *topic_id, ends)?,
            MirrorChange::BeginImport { topic_id, ends, positions } => {
                self.begin_import(name, *topic_id, ends, positions)?;
            }
            MirrorChange::FinishImport { topic_ids, has_bindings, omissions } => {
                self.finish_import(name, topic_ids, *has_bindings, omissions)?;
            }
            MirrorChange::CopyLogins { part } => self.import_logins(name, self.security.replaced(part)?)?,
            MirrorChange::WithdrawLogins { part } => self.import_logins(name, self.security.withdrawn(part)?)?,
            MirrorChange::MarkRemoved { topic_id } => {
                self.in_phase(name, *topic_id, MirrorPhase::Copying)?.is_removed = true;
            }
            MirrorChange::DropTopic { topic_id } => {
                require(self.in_phase(name, *topic_id, MirrorPhase::Copying)?.is_removed)?;
                self.delete_topic(*topic_id)?;
            }
        }
        Ok(())
    }

    fn put_mirror(
        &mut self,
        cluster: Cluster,
        name: &Name,
        definition: &MirrorDefinition,
        is_new: bool,
    ) -> Result<(), MetadataError> {
        self.check_owner(cluster, definition.owner.as_ref())?;
        let standby = self.mirrors.standby().filter(|(other, _)| *other != name && definition.standby_id.is_some());
        if let Some((other, _)) = standby {
            return Err(MirrorError::OtherStandby(other.clone()).into());
        }
        let has_begun = self.mirrors.topics_of(name).any(|(_, topic)| topic.phase != MirrorPhase::Copying);
        if is_new && self.mirrors.get(name).is_none() {
            MetadataLimit::Mirrors.check(self.mirrors.by_name.len() + 1)?;
            let mirror = Mirror { definition: definition.clone(), ..Mirror::default() };
            self.mirrors_mut().by_name.insert(name.clone(), mirror);
        }
        let mirror = self.mirror_mut(name)?;
        if is_new && (mirror.definition != *definition || mirror.is_promoted) {
            return Err(MirrorError::Exists(name.clone()).into());
        }
        if mirror.definition.source_cluster != definition.source_cluster {
            return Err(MirrorError::OtherCluster(name.clone()).into());
        }
        if mirror.definition.standby_id != definition.standby_id && (has_begun || mirror.is_promoted) {
            return Err(MirrorError::Promoted(name.clone()).into());
        }
        mirror.definition = definition.clone();
        Ok(())
    }

    fn delete_mirror(&mut self, name: &Name) -> Result<(), MirrorError> {
        let mirror = self.mirror_mut(name)?;
        let is_importing = mirror.is_promoted && mirror.standby_id().is_some();
        if is_importing || self.mirrors.topics_of(name).any(|(_, topic)| topic.phase != MirrorPhase::Promoted) {
            return Err(MirrorError::InUse(name.clone()));
        }
        self.mirrors_mut().topics.retain(|_, topic| topic.mirror != *name);
        self.mirrors_mut().by_name.remove(name);
        Ok(())
    }

    fn copy_topic(
        &mut self,
        cluster: Cluster,
        topic: &CreateTopic,
        mirrored: MirroredTopic,
    ) -> Result<(), MetadataError> {
        let mirror = self.mirror_mut(&mirrored.mirror)?;
        if mirror.is_promoted || mirror.is_paused || mirrored.starts.len() != topic.assignments.len() {
            return Err(MirrorError::Outdated(mirrored.mirror).into());
        }
        self.create_topic(cluster, topic)?;
        self.mirrors_mut().topics.insert(topic.topic_id, mirrored);
        Ok(())
    }

    fn forget_queue(&mut self, name: &Name, queue: &GroupId) -> Result<(), MirrorError> {
        if let Some(topic_id) = self.mirrors.resting_queue(queue).map(|queue| queue.topic_id) {
            self.in_phase(name, topic_id, MirrorPhase::Copying)?;
            self.mirrors_mut().resting.remove(queue);
        }
        Ok(())
    }

    /// Removes the stops whose cause a leader would find again. A loss needs the operator's word.
    fn lift_stops(&mut self, name: &Name, accepts_loss: bool) {
        for topic in self.mirrors_mut().topics.values_mut().filter(|topic| topic.mirror == *name) {
            topic.stops.retain(|_, stop| stop.cause != StopCause::Diverged);
            topic.stops.values_mut().for_each(|stop| stop.is_accepted |= accepts_loss);
        }
    }

    fn copy_configs(
        &mut self,
        cluster: Cluster,
        name: &Name,
        topic_id: TopicId,
        source_configs: &TopicConfigs,
    ) -> Result<(), MetadataError> {
        let own = self.mirror_mut(name)?.definition.configs.as_changes();
        let topic = self.in_phase(name, topic_id, MirrorPhase::Copying)?;
        let before = std::mem::replace(&mut topic.source_configs, source_configs.clone()).as_changes();
        let after = source_configs.as_changes();
        let lacks = |list: &[ConfigChange], change: &ConfigChange| list.iter().all(|other| other.key != change.key);
        let reset =
            before.iter().filter(|old| lacks(&after, old)).map(|old| ConfigChange { value: None, ..old.clone() });
        let set = after.iter().filter(|new| !before.contains(new)).cloned();
        let changes: Vec<_> = reset.chain(set).filter(|change| lacks(&own, change)).collect();
        if !changes.is_empty() {
            self.alter_topic_configs(cluster, topic_id, &changes)?;
        }
        Ok(())
    }

    fn copy_queue(&mut self, name: &Name, queue: &Queue) -> Result<(), MetadataError> {
        if self.in_phase(name, queue.topic_id, MirrorPhase::Copying)?.starts.len() < queue.starts.len() {
            return Err(MirrorError::Outdated(name.clone()).into());
        }
        let before = self.mirrors.resting_queue(&queue.name).cloned();
        if self.queues.contains_key(&queue.name) || before.as_ref().is_some_and(|it| it.topic_id != queue.topic_id) {
            return Err(MetadataError::QueueExists { name: queue.name.clone() });
        }
        self.check_share_group(&queue.name, queue.topic_id, &queue.configs)?;
        queue.schedules.values().try_for_each(|it| MetadataLimit::ScheduleTaskBytes.check(it.task.len()))?;
        self.mirrors_mut().resting.insert(queue.name.clone(), Arc::new(queue.clone()));
        if before.is_none_or(|it| it.starts.len() < queue.starts.len() || it.schedules.len() < queue.schedules.len()) {
            let all = || self.queues().chain(self.mirrors.resting_queues());
            MetadataLimit::Queues.check(all().count())?;
            MetadataLimit::QueuePartitions.check(all().map(|queue| queue.starts.len()).sum())?;
            MetadataLimit::Schedules.check(all().map(|queue| queue.schedules.len()).sum())?;
        }
        Ok(())
    }

    /// Checks that clients may change the records and the partitions of a topic.
    ///
    /// # Errors
    /// [`MirrorError::ReadOnly`] if the topic belongs to a mirror, and is not promoted.
    pub fn check_not_mirrored(&self, topic_id: TopicId) -> Result<(), MirrorError> {
        match self.mirrors.read_only(topic_id).zip(self.topic(topic_id)) {
            Some((mirrored, topic)) => {
                Err(MirrorError::ReadOnly { mirror: mirrored.mirror.clone(), topic: topic.name.clone() })
            }
            None => Ok(()),
        }
    }

    /// Removes a deleted topic from its mirror, which will copy it again.
    pub(super) fn forget_mirrored(&mut self, topic_id: TopicId) {
        if self.mirrors.topic(topic_id).is_some() {
            self.take_resting(topic_id);
            self.mirrors_mut().topics.remove(&topic_id);
        }
    }

    /// Marks a deleted user in the mirrors and the resting queues that it owns.
    pub(super) fn disown_mirrors(&mut self, user: &Name) {
        let disown = |owner: &mut Option<QueueOwner>| {
            owner.iter_mut().filter(|owner| owner.user == *user).for_each(|owner| owner.is_deleted = true);
        };
        let mirrors = self.mirrors_mut();
        mirrors.by_name.values_mut().for_each(|mirror| disown(&mut mirror.definition.owner));
        for queue in mirrors.resting.values_mut().map(Arc::make_mut) {
            disown(&mut queue.owner);
            queue.schedules.values_mut().for_each(|schedule| disown(&mut Arc::make_mut(schedule).owner));
        }
    }

    fn take_resting(&mut self, topic_id: TopicId) -> Vec<Arc<Queue>> {
        let queues: Vec<_> = self.mirrors.resting_queues().filter(|it| it.topic_id == topic_id).cloned().collect();
        queues.iter().for_each(|queue| self.mirrors_mut().resting.remove(&queue.name));
        queues
    }

    fn in_phase(&mut self, name: &Name, id: TopicId, phase: MirrorPhase) -> Result<&mut MirroredTopic, MirrorError> {
        let topic = self.mirrors_mut().topics.get_mut(&id).filter(|it| it.mirror == *name && it.phase == phase);
        topic.ok_or_else(|| MirrorError::Outdated(name.clone()))
    }

    fn mirror_mut(&mut self, name: &Name) -> Result<&mut Mirror, MirrorError> {
        self.mirrors_mut().by_name.get_mut(name).ok_or_else(|| MirrorError::Unknown(name.clone()))
    }

    fn mirrors_mut(&mut self) -> &mut Mirrors {
        Arc::make_mut(&mut self.mirrors)
    }
}
