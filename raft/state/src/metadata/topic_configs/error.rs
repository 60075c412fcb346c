//! Errors from invalid configs.

use std::fmt;

use tidelog_proto::error_code::ErrorCode;

use super::spelling::missing_counterpart;
use super::{ConfigKind, QuantityRule, TopicConfigKey};

/// Error from an invalid config. Permanent: do not retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicConfigError {
    /// The config does not exist.
    UnknownKey {
        /// Key as written.
        key: String,
        /// Config with the most similar name.
        nearest: TopicConfigKey,
    },
    /// The same config is set twice in one request.
    Twice {
        /// Key.
        key: TopicConfigKey,
    },
    /// The value is invalid or out of bounds.
    Value {
        /// The config's key, which determines the allowed values.
        key: TopicConfigKey,
        /// Value as written.
        value: String,
    },
}

impl TopicConfigError {
    /// Checks whether the rejected key is a Kafka config that has no equivalent in Tidelog.
    #[must_use]
    pub fn is_without_counterpart(&self) -> bool {
        matches!(self, Self::UnknownKey { key, .. } if missing_counterpart(key).is_some())
    }

    /// Returns the error code for replies. Not retriable.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownKey { .. } | Self::Value { .. } => ErrorCode::InvalidConfig,
            Self::Twice { .. } => ErrorCode::InvalidRequest,
        }
    }
}

impl fmt::Display for TopicConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownKey { key, nearest } => match missing_counterpart(key) {
                Some(reason) => write!(f, "there is no topic config {key:?}: {reason}"),
                None => write!(f, "there is no topic config {key:?}, nearest is {nearest}"),
            },
            Self::Twice { key } => write!(f, "{key} is set twice"),
            Self::Value { key, value } => {
                write!(f, "{key} = {value:?} is not allowed: it must be ")?;
                match key.kind() {
                    ConfigKind::Number { min, max } => {
                        QuantityRule { unit: key.unit(), range: (min, max), text: value }.fmt(f)
                    }
                    ConfigKind::NumberOrNone { min, max } => {
                        QuantityRule { unit: key.unit(), range: (min, max), text: value }.fmt(f)?;
                        f.write_str(", or none")
                    }
                    kind @ (ConfigKind::Share | ConfigKind::Word(_)) => kind.fmt(f),
                }
            }
        }
    }
}

impl std::error::Error for TopicConfigError {}
