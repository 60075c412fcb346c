//! The record headers and limits of queues. All header values are text, so every producer can set them.

use std::time::Duration;

/// Header: the earliest time at which the record may be delivered, in milliseconds since 1970.
pub const DELIVER_AT: &str = "tidelog-deliver-at";
/// Header: the time at which the record expires, in milliseconds since 1970.
pub const EXPIRES_AT: &str = "tidelog-expires-at";
/// Header: the time to live from which [`EXPIRES_AT`] was calculated, in milliseconds. A queue then counts this time
/// instead, and only while it could deliver the record. Has no effect without [`EXPIRES_AT`].
pub const TTL: &str = "tidelog-ttl";
/// Header: the priority, from 0 (the default) to [`PRIORITY_MAX`].
pub const PRIORITY: &str = "tidelog-priority";
/// Header: the order among the records of one priority, from 0 (the default, and the first) to 255. Only a queue with
/// `priority=strict` reads it.
pub const PRIORITY_STEP: &str = "tidelog-priority-step";
/// Header: an ID by which queues detect duplicates within a partition.
pub const MESSAGE_ID: &str = "tidelog-message-id";
/// Header: the name of a queue. Only that queue delivers the record; other queues on the topic skip it.
pub const ONLY_FOR_QUEUE: &str = "tidelog-only-for-queue";
/// Header of a scheduled task: the name of its schedule.
pub const SCHEDULE: &str = "tidelog-schedule";
/// Header of a scheduled task: its tick, in milliseconds since 1970.
pub const SCHEDULED_AT: &str = "tidelog-scheduled-at";

/// The prefix of all headers that a queue adds to a dead letter.
pub const DLQ_PREFIX: &str = "tidelog-dlq-";
/// Header of a dead letter: the queue in which the record failed.
pub const DLQ_QUEUE: &str = "tidelog-dlq-queue";
/// Header of a dead letter: where the original record is, as `TOPIC/PARTITION@OFFSET`. If a record has this header,
/// queues ignore the record's delivery headers.
pub const DLQ_SOURCE: &str = "tidelog-dlq-source";
/// Header of a dead letter: the ID of the original topic. A topic that is created again has another ID.
pub const DLQ_TOPIC_ID: &str = "tidelog-dlq-topic-id";
/// Header of a dead letter: the cause of the last failure, such as `timeout`.
pub const DLQ_CAUSE: &str = "tidelog-dlq-cause";
/// Header of a dead letter: the last reason that was reported for a failure.
pub const DLQ_REASON: &str = "tidelog-dlq-reason";
/// Header of a dead letter: the number of failed attempts.
pub const DLQ_ATTEMPTS: &str = "tidelog-dlq-attempts";
/// Header of a dead letter: the last 8 failures, oldest first, as a JSON array of objects with `time_ms`, `member`,
/// `cause` and `reason`.
pub const DLQ_HISTORY: &str = "tidelog-dlq-history";
/// Header of a dead letter: why the original record's value and headers are missing, either `too_large` or `deleted`. A
/// complete dead letter does not have this header.
pub const DLQ_INCOMPLETE: &str = "tidelog-dlq-incomplete";
/// Header of a dead letter that was too large: the original record's timestamp, in milliseconds since 1970.
pub const DLQ_TIMESTAMP: &str = "tidelog-dlq-timestamp";

/// Appended to a queue's name to get the name of its dead-letter queue and of its default dead-letter topic.
pub const DLQ_SUFFIX: &str = ".dlq";

/// The highest priority.
pub const PRIORITY_MAX: u8 = 9;
/// The maximum size of a task's result.
pub const RESULT_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of the records that a member holds from one broker.
pub const HELD_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The maximum delay of a record. It applies even if the topic keeps its records forever.
pub const DELAY_MAX: Duration = Duration::from_secs(3_650 * 24 * 60 * 60);
/// The earliest time that a header may contain (March 1973). A smaller number is probably a mistake, such as seconds or
/// a duration. The limit is not enforced if the clock itself is before that date.
pub const TIME_MS_MIN: i64 = 100_000_000_000;
/// The maximum delay of a retry.
pub const RETRY_DELAY_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// The maximum number of records in a `ChangeRecords` call, and in a page of `ListRecords`.
pub const RECORDS_PER_CALL_MAX: usize = 1_000;
