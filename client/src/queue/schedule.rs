//! Schedules, with which the brokers submit a task at fixed times.

use bytes::Bytes;
use tidelog_proto::api::v1::{self, queues_client};

use super::definition::Queue;
use super::error::QueueError;
use crate::Record;
use crate::cluster::Target;

/// Submits a task to a queue at fixed times, called ticks: once for each tick, whichever broker fails.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Schedule {
    /// The name, which is unique in the queue.
    pub name: String,
    /// The ticks: `MINUTE HOUR DAY MONTH WEEKDAY` as in a crontab, optionally after `SECOND`; or a name such as `@daily`.
    pub cron: String,
    /// The IANA time zone of the ticks.
    pub time_zone: String,
    /// The key of each task.
    pub key: Option<Bytes>,
    /// The value of each task.
    pub value: Option<Bytes>,
    /// The headers of each task. The broker adds `tidelog-schedule` and `tidelog-scheduled-at`.
    pub headers: Vec<(String, Option<Bytes>)>,
}

/// A schedule and its progress. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScheduleListing {
    /// The schedule.
    pub schedule: Schedule,
    /// Whether `schedule` has the key, value and headers, which need the permission to read the topic.
    pub has_task: bool,
    /// The next tick. In the past if its task could not be submitted yet.
    pub next_ms: Option<i64>,
    /// The last tick whose task was submitted.
    pub last_ms: Option<i64>,
    /// The user with whose permissions the tasks are submitted; `None` if the schedule was created without a login.
    pub owner: Option<String>,
    /// Set while the owner may not write to the topic: the reason. No tasks are submitted meanwhile.
    pub suspension: Option<String>,
}

impl Schedule {
    /// Creates a schedule in UTC. Of `task`, it uses the key, the value and the headers.
    #[must_use]
    pub fn new(name: impl Into<String>, cron: impl Into<String>, task: Record) -> Self {
        let Record { key, value, headers, .. } = task;
        Self { name: name.into(), cron: cron.into(), time_zone: "UTC".to_owned(), key, value, headers }
    }

    /// Sets the time zone, such as `Europe/Berlin`.
    #[must_use]
    pub fn time_zone(self, name: impl Into<String>) -> Self {
        Self { time_zone: name.into(), ..self }
    }
}

impl Queue {
    /// Creates a schedule, or replaces the one of the same name. Repeating the call changes nothing, so each instance of
    /// a service may make it at its start.
    ///
    /// # Errors
    /// If the schedule is invalid, the cluster version is below 3, or the call fails.
    pub async fn put_schedule(&self, schedule: Schedule) -> Result<ScheduleListing, QueueError> {
        let Schedule { name, cron, time_zone, key, value, headers } = schedule;
        let headers = headers.into_iter().map(|(key, value)| v1::RecordHeader { key, value }).collect();
        let task = Some(v1::Record { key, value, headers, ..v1::Record::default() });
        let schedule = Some(v1::Schedule { name, cron, time_zone, task });
        let request = v1::PutScheduleRequest { queue: self.name().to_owned(), schedule };
        let put = self.cluster.call(Target::Any, queues_client::PUT_SCHEDULE, request).await?;
        Ok(listing(put.schedule.unwrap_or_default()))
    }

    /// Deletes a schedule. The tasks that it has submitted stay.
    ///
    /// # Errors
    /// If the schedule does not exist, or the call fails.
    pub async fn delete_schedule(&self, name: &str) -> Result<(), QueueError> {
        let request = v1::DeleteScheduleRequest { queue: self.name().to_owned(), name: name.to_owned() };
        Ok(self.cluster.call(Target::Any, queues_client::DELETE_SCHEDULE, request).await.map(drop)?)
    }

    /// Lists the schedules, by name.
    ///
    /// # Errors
    /// If the queue is deleted, or the call fails.
    pub async fn schedules(&self) -> Result<Vec<ScheduleListing>, QueueError> {
        let request = v1::ListSchedulesRequest { queue: self.name().to_owned() };
        let listed = self.cluster.call(Target::Any, queues_client::LIST_SCHEDULES, request).await?;
        Ok(listed.schedules.into_iter().map(listing).collect())
    }
}

fn listing(listed: v1::ScheduleListing) -> ScheduleListing {
    let v1::ScheduleListing { schedule, next_ms, last_ms, owner, suspension } = listed;
    let v1::Schedule { name, cron, time_zone, task } = schedule.unwrap_or_default();
    let has_task = task.is_some();
    let v1::Record { key, value, headers, .. } = task.unwrap_or_default();
    let headers = headers.into_iter().map(|header| (header.key, header.value)).collect();
    let schedule = Schedule { name, cron, time_zone, key, value, headers };
    ScheduleListing { schedule, has_task, next_ms, last_ms, owner, suspension }
}
