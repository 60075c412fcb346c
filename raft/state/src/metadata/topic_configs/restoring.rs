//! The configs that mark a topic while `tidelog restore` fills it.

use super::{TopicConfigKey, TopicConfigs};
use crate::metadata::ConfigChange;

/// Permissive topic configs for the duration of a restore, so that no restored record is rejected, changed or deleted.
/// The configs from the backup replace them once all records are written. Released commands write these exact
/// values, so they do not follow the bounds in the table.
pub const RESTORING: [(&str, &str); 8] = [
    (TopicConfigKey::BatchBytesMax.as_str(), "8323072"),
    (TopicConfigKey::CleanupPolicy.as_str(), "delete"),
    (TopicConfigKey::DecompressedBatchBytesMax.as_str(), "67108864"),
    (TopicConfigKey::HeadersMax.as_str(), "4096"),
    (TopicConfigKey::RetentionBytes.as_str(), "none"),
    (TopicConfigKey::RetentionMs.as_str(), "none"),
    (TopicConfigKey::TimestampAheadMaxMs.as_str(), "none"),
    (TopicConfigKey::TimestampType.as_str(), "create_time"),
];

/// Checks whether a topic has these configs. `own` returns the value that is set on the topic itself.
pub fn is_restoring(own: impl Fn(&str) -> Option<String>) -> bool {
    // A restore raises the size of batches further if the cluster allows that.
    let size_key = TopicConfigKey::BatchBytesMax.as_str();
    RESTORING.iter().all(|(key, value)| own(key).is_some_and(|own| own == *value || *key == size_key))
}

impl TopicConfigs {
    /// Checks whether the topic's restore is unfinished, so that its queues may be missing.
    #[must_use]
    pub fn is_restoring(&self) -> bool {
        is_restoring(|key| Some(self.get(TopicConfigKey::from_key(key)?)?.to_string()))
    }

    /// Checks whether changes would make an unfinished restore look finished, although they name only some of its
    /// configs. The last step of a restore names all.
    #[must_use]
    pub fn is_restore_ended_by_part(&self, changes: &[ConfigChange]) -> bool {
        let names_all = || RESTORING.iter().all(|(key, _)| changes.iter().any(|change| change.key == *key));
        self.is_restoring() && !names_all() && self.altered(changes).is_ok_and(|altered| !altered.is_restoring())
    }
}
