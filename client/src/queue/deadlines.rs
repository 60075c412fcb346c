//! Rejects a task that its queue could never deliver, before the task is stored.

use std::time::Duration;

use tidelog_proto::api::v1::{self, queues_client};
use tidelog_proto::queue::{DELAY_MAX, DELIVER_AT, EXPIRES_AT, ONLY_FOR_QUEUE, PRIORITY, PRIORITY_MAX, TIME_MS_MIN};

use super::definition::{Queue, QueueListing};
use super::error::QueueError;
use crate::Record;
use crate::cluster::Target;

/// The configs of a queue that can rule out the delivery of a task.
#[derive(Clone, Copy, Debug)]
pub(super) struct TaskLimits {
    /// The longest delay that retention allows; zero until a broker has reported it.
    delay_max: Duration,
    ttl: Option<Duration>,
    has_priority: bool,
}

impl Queue {
    /// Checks that the queue could deliver a record. Calls a broker only for the first delayed record, and before it
    /// rejects one, because the configs may have changed.
    pub(crate) async fn check_task(&self, record: &Record, now_ms: impl Fn() -> i64) -> Result<(), QueueError> {
        if values(record, ONLY_FOR_QUEUE).last().is_some_and(|name| name != self.name().as_bytes()) {
            let expected = "the name of the queue to which the task is submitted";
            return Err(QueueError::InvalidHeader { header: ONLY_FOR_QUEUE, expected });
        }
        let known = *self.limits.lock();
        if known.check(record, now_ms()).is_ok() {
            return Ok(());
        }
        let request = v1::PutQueueRequest { name: self.name().to_owned(), ..v1::PutQueueRequest::default() };
        let current = self.cluster.call(Target::Any, queues_client::PUT_QUEUE, request).await?;
        let delay_max = current.delay_max_ms.map_or(DELAY_MAX, Duration::from_millis);
        let limits = TaskLimits { delay_max, ..TaskLimits::of(&current.queue.unwrap_or_default().into()) };
        *self.limits.lock() = limits;
        limits.check(record, now_ms())
    }
}

impl TaskLimits {
    pub(super) fn of(queue: &QueueListing) -> Self {
        let ttl = queue.config("ttl_ms").and_then(|ms| ms.parse().ok()).map(Duration::from_millis);
        let has_priority = matches!(queue.config("priority"), Some("true" | "strict"));
        Self { delay_max: Duration::ZERO, ttl, has_priority }
    }

    fn check(self, record: &Record, now_ms: i64) -> Result<(), QueueError> {
        let time = |header| {
            let is_valid = |ms| ms >= TIME_MS_MIN || now_ms < TIME_MS_MIN;
            number(record, header, "a time in milliseconds since 1970, as decimal text", is_valid)
        };
        let due_ms = time(DELIVER_AT)?.map_or(now_ms, |ms| ms.max(now_ms));
        let expires_ms = time(EXPIRES_AT)?;
        if self.has_priority {
            number(record, PRIORITY, "a number from 0 to 9", |number| (0..=PRIORITY_MAX.into()).contains(&number))?;
        }
        let delay = Duration::from_millis(due_ms.abs_diff(now_ms));
        match self.ttl {
            _ if delay > DELAY_MAX => Err(QueueError::DelayTooLong { delay, max: DELAY_MAX }),
            _ if expires_ms.is_some_and(|expires_ms| expires_ms <= due_ms) => Err(QueueError::ExpiredWhenDue),
            Some(ttl) if delay >= ttl => Err(QueueError::DelayBeyondTtl { delay, ttl }),
            _ if delay > self.delay_max => Err(QueueError::DelayBeyondRetention { delay, max: self.delay_max }),
            _ => Ok(()),
        }
    }
}

/// Returns the number in the last header of this name. Like a broker, checks all of them.
fn number(
    record: &Record,
    header: &'static str,
    expected: &'static str,
    is_valid: impl Fn(i64) -> bool,
) -> Result<Option<i64>, QueueError> {
    values(record, header).try_fold(None, |_, value| {
        let number = str::from_utf8(value).ok().and_then(|text| text.trim().parse().ok());
        number.filter(|number| is_valid(*number)).map(Some).ok_or(QueueError::InvalidHeader { header, expected })
    })
}

/// Returns the values of the headers of this name. Like a broker, ignores empty ones.
fn values<'a>(record: &'a Record, header: &'static str) -> impl Iterator<Item = &'a [u8]> {
    let named = record.headers.iter().filter(move |(key, _)| key == header);
    named.filter_map(|(_, value)| value.as_deref()).filter(|value| !value.is_empty())
}
