//! Checks of a schedule that need no cluster. Commands make them too, before they change anything.

use prost::Message as _;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::queue::{DELIVER_AT, EXPIRES_AT, MESSAGE_ID, ONLY_FOR_QUEUE, PRIORITY, SCHEDULE, SCHEDULED_AT};
use tidelog_raft::metadata::{LimitPassed, MetadataLimit};

use super::cron::{Cron, CronError};

const NAME_BYTES_MAX: usize = 64;

/// Headers whose value cannot be the same for all ticks.
const RESERVED_HEADERS: [&str; 5] = [DELIVER_AT, EXPIRES_AT, MESSAGE_ID, SCHEDULE, SCHEDULED_AT];

/// Checks a schedule of a queue, and returns it as brokers store it.
pub fn canonical_schedule(queue: &str, schedule: v1::Schedule) -> Result<v1::Schedule, v1::Error> {
    let v1::Schedule { name, cron, time_zone, task } = schedule;
    check_name(&name)?;
    let parsed = Cron::parse(&cron, &time_zone).map_err(|error| {
        invalid(if matches!(error, CronError::Zone { .. }) { "time_zone" } else { "cron" }, error.to_string())
    })?;
    let v1::Record { key, value, headers, .. } = task.unwrap_or_default();
    if let Some(header) = headers.iter().find(|header| RESERVED_HEADERS.contains(&header.key.as_str())) {
        return Err(invalid("task", format!("the task of a schedule cannot have the header {}", header.key)));
    }
    let is_wrong = |header: &v1::RecordHeader| match (header.key.as_str(), header.value.as_deref()) {
        (PRIORITY, Some(value)) => !matches!(value.trim_ascii(), [b'0'..=b'9']),
        (ONLY_FOR_QUEUE, Some(value)) => value != queue.as_bytes(),
        _ => false,
    };
    if headers.iter().any(is_wrong) {
        return Err(invalid("task", format!("{PRIORITY} must be 0 to 9, and {ONLY_FOR_QUEUE} the name of this queue")));
    }
    Ok(v1::Schedule {
        name,
        cron: cron.split_whitespace().collect::<Vec<_>>().join(" "),
        time_zone: parsed.zone_name.to_owned(),
        task: Some(v1::Record { key, value, headers, ..v1::Record::default() }),
    })
}

/// Checks that the metadata would accept a task of this size.
pub fn check_task_size(task: &v1::Record) -> Result<(), LimitPassed> {
    MetadataLimit::ScheduleTaskBytes.check(task.encoded_len())
}

/// Returns the first `count` ticks after a time, in milliseconds since 1970; none if the schedule is invalid.
#[must_use]
pub fn next_ticks(cron: &str, time_zone: &str, after_ms: i64, count: usize) -> Vec<i64> {
    let Ok(cron) = Cron::parse(cron, time_zone) else { return Vec::new() };
    std::iter::successors(cron.next(after_ms), |tick_ms| cron.next(*tick_ms)).take(count).collect()
}

pub(super) fn check_name(name: &str) -> Result<(), v1::Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    let message =
        format!("the name of a schedule has 1 to {NAME_BYTES_MAX} letters, digits, dots, hyphens and underscores");
    Err(invalid("name", message))
}

pub(super) fn invalid(field: &str, message: String) -> v1::Error {
    v1::Error { field: Some(field.to_owned()), ..v1::Error::new(ErrorCode::InvalidRequest, message) }
}
