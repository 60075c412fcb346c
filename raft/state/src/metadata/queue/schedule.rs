//! A schedule, which submits a task to its queue at fixed times, called ticks.

use bytes::Bytes;
use tidelog_proto::ids::{PartitionId, ProducerId};

use super::QueueOwner;

/// A schedule. The metadata stores it, but only brokers interpret its times and its task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The ticks, as a cron expression.
    pub cron: String,
    /// The IANA time zone of the ticks.
    pub time_zone: String,
    /// The task, as an encoded `tidelog.v1.Record`.
    pub task: Bytes,
    /// The user with whose permissions the tasks are submitted; `None` if the schedule was created without a login.
    pub owner: Option<QueueOwner>,
    /// The progress.
    pub cursor: ScheduleCursor,
}

/// The progress of a schedule. It fixes how the next task is produced, so the partition detects a repetition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScheduleCursor {
    /// The next task belongs to the first tick after this time, in milliseconds since 1970.
    pub after_ms: i64,
    /// The idempotent producer of the next task.
    pub producer: ProducerId,
    /// The partition of the next task.
    pub partition: PartitionId,
    /// The sequence number of the next task.
    pub sequence: u32,
    /// The last tick whose task was submitted.
    pub last_ms: Option<i64>,
}
