//! The steps of a promotion.
//!
//! A topic without state to import goes from `Promoting` straight to `Promoted`. Any other passes through `Importing`,
//! in which its queues exist, but neither they nor the topic serve clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{Offset, TopicId};
use tidelog_proto::security::Name;

use crate::metadata::security::Security;
use crate::metadata::{ConfigChange, MetadataError, MetadataLimit, MetadataState, MirrorError, MirrorPhase, Queue};
use crate::queues::QueueNumber;

/// The most omissions that a mirror keeps.
const OMISSIONS_MAX: usize = 50;

impl MetadataState {
    pub(super) fn begin_promotion(
        &mut self,
        name: &Name,
        topic_ids: &[TopicId],
        promoter: Option<&Name>,
    ) -> Result<(), MirrorError> {
        let mirror = self.mirror_mut(name)?;
        if mirror.standby_id().is_some() && !topic_ids.is_empty() {
            return Err(MirrorError::PartOfStandby(name.clone()));
        }
        if topic_ids.is_empty() && !mirror.is_promoted {
            mirror.is_promoted = true;
            mirror.promoter = promoter.cloned();
        }
        let chosen = if topic_ids.is_empty() { self.topic_ids_of(name) } else { topic_ids.to_vec() };
        for topic_id in chosen {
            if let Ok(topic) = self.in_phase(name, topic_id, MirrorPhase::Copying) {
                topic.phase = MirrorPhase::Promoting;
                topic.stops.clear();
            }
        }
        Ok(())
    }

    pub(super) fn finish_promotion(
        &mut self,
        name: &Name,
        topic_id: TopicId,
        ends: &[Offset],
    ) -> Result<(), MetadataError> {
        if self.mirror_mut(name)?.standby_id().is_some() {
            return Err(MirrorError::Outdated(name.clone()).into());
        }
        self.end_copy(name, topic_id, ends, MirrorPhase::Promoted)?;
        for queue in self.take_resting(topic_id) {
            self.start_queue(Queue::clone(&queue), ends)?;
        }
        Ok(())
    }

    pub(super) fn begin_import(
        &mut self,
        name: &Name,
        topic_id: TopicId,
        ends: &[Offset],
        positions: &BTreeMap<GroupId, Vec<Offset>>,
    ) -> Result<(), MetadataError> {
        self.end_copy(name, topic_id, ends, MirrorPhase::Importing)?;
        let restoring = [ConfigChange { key: "paused".to_owned(), value: Some("restoring".to_owned()) }];
        for resting in self.take_resting(topic_id) {
            let queue = Queue {
                starts: positions.get(&resting.name).unwrap_or(&resting.starts).clone(),
                configs: resting.configs.altered(&restoring)?,
                schedules: BTreeMap::new(),
                ..Queue::clone(&resting)
            };
            self.start_queue(queue, ends)?;
            // It holds the unsettled records until they are imported, and remembers the configs and the schedules.
            self.mirrors_mut().resting.insert(resting.name.clone(), resting);
        }
        Ok(())
    }

    pub(super) fn finish_import(
        &mut self,
        name: &Name,
        topic_ids: &[TopicId],
        has_bindings: bool,
        omissions: &[String],
    ) -> Result<(), MetadataError> {
        let mirror = self.mirror_mut(name)?;
        let is_standby = mirror.standby_id().is_some();
        if is_standby != topic_ids.is_empty() || is_standby && !mirror.is_promoted {
            return Err(MirrorError::Outdated(name.clone()).into());
        }
        mirror.is_imported |= is_standby;
        mirror.has_bindings |= has_bindings;
        mirror.omissions.extend_from_slice(omissions);
        mirror.omissions.truncate(OMISSIONS_MAX);

        let chosen = if is_standby { self.topic_ids_of(name) } else { topic_ids.to_vec() };
        for topic_id in chosen {
            self.in_phase(name, topic_id, MirrorPhase::Importing)?.phase = MirrorPhase::Promoted;
            for resting in self.take_resting(topic_id) {
                // An operator may have deleted the queue during the import.
                let Some(queue) = self.queue(&resting.name) else { continue };
                let configs = resting.configs.clone();
                self.store_queue(Queue { configs, schedules: resting.schedules.clone(), ..Queue::clone(queue) });
            }
        }
        Ok(())
    }

    /// Stores changed logins, unless the import is over. A deposed leader must not undo later changes.
    pub(super) fn import_logins(&mut self, name: &Name, changed: Security) -> Result<(), MirrorError> {
        let mirror = self.mirror_mut(name)?;
        if !mirror.is_promoted || mirror.standby_id().is_none() {
            return Err(MirrorError::Outdated(name.clone()));
        }
        self.security = Arc::new(changed);
        Ok(())
    }

    fn end_copy(&mut self, name: &Name, id: TopicId, ends: &[Offset], next: MirrorPhase) -> Result<(), MirrorError> {
        let topic = self.in_phase(name, id, MirrorPhase::Promoting)?;
        if ends.len() != topic.starts.len() {
            return Err(MirrorError::Outdated(name.clone()));
        }
        topic.phase = next;
        topic.ends = ends.to_vec();
        Ok(())
    }

    fn start_queue(&mut self, queue: Queue, ends: &[Offset]) -> Result<(), MetadataError> {
        let number = self.last_queue.checked_add(1).ok_or(MetadataError::QueuesUsedUp)?;
        // New records follow the copy, and the queue must not take them for those that the source has settled.
        let starts = queue.starts.iter().zip(ends).map(|(start, end)| *start.min(end)).collect();
        let has_schedules = !queue.schedules.is_empty();
        self.restore_queue(Queue { number: QueueNumber::new(number), starts, ..queue })?;
        if has_schedules {
            MetadataLimit::Schedules.check(self.queues().map(|queue| queue.schedules.len()).sum())?;
        }
        Ok(())
    }

    fn topic_ids_of(&self, name: &Name) -> Vec<TopicId> {
        self.mirrors.topics_of(name).map(|(topic_id, _)| topic_id).collect()
    }
}
