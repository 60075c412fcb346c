//! The configs of a new dead-letter topic.

use super::table::{DAY_MS, HEADERS_MAX};
use super::{ConfigValue, ORDINARY_BATCH_BYTES_MAX, TOPIC_BATCH_BYTES_MAX, TopicConfigKey};

/// Returns the configs with which a dead-letter topic is created, so that no default refuses or removes a dead letter.
/// `source_bytes_max` is the `batch_bytes_max` of the queue's topic.
#[must_use]
pub fn dead_letter_configs(source_bytes_max: u64) -> Vec<(TopicConfigKey, ConfigValue)> {
    // A dead letter is stored uncompressed, so it can be larger than its batch was.
    let is_large = source_bytes_max > ORDINARY_BATCH_BYTES_MAX;
    let batch_bytes_max = if is_large { TOPIC_BATCH_BYTES_MAX } else { ORDINARY_BATCH_BYTES_MAX };
    vec![
        (TopicConfigKey::RetentionMs, ConfigValue::Number(30 * DAY_MS)),
        (TopicConfigKey::RetentionBytes, ConfigValue::Unlimited),
        (TopicConfigKey::BatchBytesMax, ConfigValue::Number(batch_bytes_max)),
        (TopicConfigKey::HeadersMax, ConfigValue::Number(HEADERS_MAX)),
        (TopicConfigKey::TimestampAheadMaxMs, ConfigValue::Unlimited),
        (TopicConfigKey::CleanupPolicy, ConfigValue::Word("delete")),
    ]
}
