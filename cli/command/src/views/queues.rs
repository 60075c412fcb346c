//! Queues: their configs, counts, dead letters and changes.

mod changes;
mod delivery;
mod summary;
mod topic_queue;

use tidelog_client::{DeadLetter, QueueBuilder, QueueListing};
use tidelog_proto::queue::{DELIVER_AT, DLQ_PREFIX, EXPIRES_AT, MESSAGE_ID, ONLY_FOR_QUEUE};
use tidelog_proto::text::annotated_ms;

pub use self::changes::{Move, change_each, plan, start};
pub use self::delivery::{Delivery, priority};
pub use self::summary::{LOOKUP_TIMEOUT, Queues, Summary, ready, unsettled, waiting};
pub use self::topic_queue::TopicQueue;
use super::text::printable;

/// Passing this word to a flag removes the limit or filter that the flag sets.
pub const NONE: &str = "none";

/// What a user must know before a redrive or a replay in a compacted topic.
pub const COMPACTION_WARNING: &str =
    "a record whose key has a newer record can be removed before it is delivered again";

/// Sets a config, or resets it if the value is empty.
pub fn with_config(queue: QueueBuilder, key: &str, value: &str) -> QueueBuilder {
    if value.is_empty() { queue.default_config(key) } else { queue.config(key, value) }
}

/// Returns the value of a config; empty if the broker does not know the key.
pub fn config<'a>(queue: &'a QueueListing, key: &str) -> &'a str {
    queue.config(key).unwrap_or_default()
}

/// Returns the filter of a queue, if it has one.
pub fn filter_of(queue: &QueueListing) -> Option<&str> {
    Some(config(queue, "filter")).filter(|filter| !["", NONE].contains(filter))
}

/// Formats a config value for display. A number of milliseconds is followed by the same duration in readable units.
pub fn config_text(key: &str, value: &str) -> String {
    value.parse().ok().filter(|_| key.ends_with("_ms")).map_or_else(|| value.to_owned(), annotated_ms)
}

/// Checks whether a header is kept when a dead letter is redriven as a copy. The copy omits the failure headers, and
/// the headers that applied only to the original delivery.
pub fn is_redriven(header: &str) -> bool {
    !header.starts_with(DLQ_PREFIX) && ![DELIVER_AT, EXPIRES_AT, MESSAGE_ID, ONLY_FOR_QUEUE].contains(&header)
}

/// Returns the ID that users see for a dead letter: the position of the original record. If that is unknown, returns
/// the position in the dead-letter topic.
pub fn letter_name(letter: &DeadLetter) -> String {
    letter.source.as_ref().map_or_else(|| letter_position(letter), |source| printable(&source.to_string()))
}

/// Returns the position of a dead letter in the dead-letter topic.
pub fn letter_position(letter: &DeadLetter) -> String {
    format!("{}/{}@{}", letter.record.topic, letter.record.partition, letter.record.offset)
}
