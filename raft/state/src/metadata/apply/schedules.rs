//! Creation, progress and deletion of schedules.

use std::sync::Arc;

use tidelog_proto::group::GroupId;

use super::{MetadataError, MetadataLimit, MetadataOutcome, MetadataState};
use crate::metadata::state::Cluster;
use crate::metadata::{ClusterVersion, Queue, Schedule, ScheduleCursor};

impl MetadataState {
    pub(super) fn change_schedule(
        &mut self,
        cluster: Cluster,
        queue: &GroupId,
        name: &String,
        schedule: Option<&Schedule>,
    ) -> Result<MetadataOutcome, MetadataError> {
        cluster.require(ClusterVersion::THIRD)?;
        let found = self.queues.get(queue).ok_or_else(|| MetadataError::UnknownQueue { name: queue.clone() })?;
        let mut queue = Queue::clone(found);
        let before = queue.schedules.remove(name);
        let Some(mut schedule) = schedule.cloned() else {
            before.ok_or_else(|| MetadataError::UnknownSchedule { queue: queue.name.clone(), name: name.clone() })?;
            return Ok(self.store_queue(queue));
        };
        self.check_owner(cluster, schedule.owner.as_ref())?;
        MetadataLimit::ScheduleTaskBytes.check(schedule.task.len())?;
        match before {
            None => {
                MetadataLimit::Schedules.check(self.queues().map(|queue| queue.schedules.len()).sum::<usize>() + 1)?;
            }
            Some(before) if Schedule { cursor: before.cursor, ..schedule.clone() } == *before => {
                return Ok(MetadataOutcome::Unchanged);
            }
            // A tick that is due at this moment must be neither lost nor repeated.
            Some(before) if (&before.cron, &before.time_zone) == (&schedule.cron, &schedule.time_zone) => {
                schedule.cursor = before.cursor;
            }
            Some(before) => {
                schedule.cursor.last_ms = before.cursor.last_ms;
                schedule.cursor.after_ms = schedule.cursor.after_ms.max(before.cursor.last_ms.unwrap_or(i64::MIN));
            }
        }
        queue.schedules.insert(name.clone(), Arc::new(schedule));
        Ok(self.store_queue(queue))
    }

    pub(super) fn advance_schedule(
        &mut self,
        queue: &GroupId,
        name: &String,
        from: ScheduleCursor,
        to: ScheduleCursor,
    ) -> MetadataOutcome {
        let Some(mut queue) = self.queues.get(queue).map(|queue| Queue::clone(queue)) else {
            return MetadataOutcome::Unchanged;
        };
        let Some(schedule) = queue.schedules.get_mut(name).filter(|schedule| schedule.cursor == from && from != to)
        else {
            return MetadataOutcome::Unchanged;
        };
        Arc::make_mut(schedule).cursor = to;
        self.store_queue(queue)
    }
}
