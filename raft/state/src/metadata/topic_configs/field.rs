//! The types that the fields of [`TopicSettings`](super::TopicSettings) can have.

use tidelog_log::CleanupPolicy;
use tidelog_proto::batch::TimestampType;

use super::value::{ConfigValue, MILLION};

/// When a replica acknowledges a record (`flush_mode`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushMode {
    /// A replica acknowledges a record after syncing it to disk.
    Commit,
    /// A replica acknowledges a record after writing it, and syncs later. A power loss in between may lose the record.
    Interval,
}

/// A type that holds the values of a config.
pub(super) trait Field: Sized {
    /// Converts a value; `None` if this type cannot hold it.
    fn from_value(value: ConfigValue) -> Option<Self>;
}

/// Converts a value to the type of its field.
///
/// # Panics
/// Panics if a row allows a value that its field cannot hold. The test
/// `every_config_accepts_exactly_the_values_within_its_bounds` finds such a row.
pub(super) fn field<T: Field>(value: ConfigValue) -> T {
    T::from_value(value).expect("the type of a field holds every value that its row allows")
}

impl Field for u64 {
    fn from_value(value: ConfigValue) -> Option<Self> {
        if let ConfigValue::Number(number) = value { Some(number) } else { None }
    }
}

impl Field for u32 {
    fn from_value(value: ConfigValue) -> Option<Self> {
        u64::from_value(value)?.try_into().ok()
    }
}

impl<T: Field> Field for Option<T> {
    fn from_value(value: ConfigValue) -> Option<Self> {
        if value == ConfigValue::Unlimited { Some(None) } else { T::from_value(value).map(Some) }
    }
}

impl Field for f64 {
    fn from_value(value: ConfigValue) -> Option<Self> {
        let ConfigValue::Millionths(millionths) = value else { return None };
        Some(Self::from(millionths) / Self::from(MILLION))
    }
}

impl Field for bool {
    fn from_value(value: ConfigValue) -> Option<Self> {
        if let ConfigValue::Word(word) = value { word.parse().ok() } else { None }
    }
}

impl Field for CleanupPolicy {
    fn from_value(value: ConfigValue) -> Option<Self> {
        match value {
            ConfigValue::Word("compact") => Some(Self::Compact),
            ConfigValue::Word("compact,delete") => Some(Self::CompactDelete),
            ConfigValue::Word("delete") => Some(Self::Delete),
            _ => None,
        }
    }
}

impl Field for FlushMode {
    fn from_value(value: ConfigValue) -> Option<Self> {
        match value {
            ConfigValue::Word("commit") => Some(Self::Commit),
            ConfigValue::Word("interval") => Some(Self::Interval),
            _ => None,
        }
    }
}

impl Field for TimestampType {
    fn from_value(value: ConfigValue) -> Option<Self> {
        match value {
            ConfigValue::Word("create_time") => Some(Self::CreateTime),
            ConfigValue::Word("log_append_time") => Some(Self::LogAppendTime),
            _ => None,
        }
    }
}
