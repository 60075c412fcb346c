//! Errors for invalid message fields.

use super::v1;
use crate::error_code::ErrorCode;
use crate::ids::TopicNameError;

/// A field of a message is invalid. A retry with the same field fails again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FieldError {
    /// A required field is missing.
    #[error("{field} is missing")]
    Missing {
        /// The path of the field in its message.
        field: &'static str,
    },
    /// A number is above its maximum.
    #[error("{field} is {value}, at most {allowed} is allowed")]
    TooLarge {
        /// The path of the field in its message.
        field: &'static str,
        /// The rejected value.
        value: u64,
        /// The largest allowed value.
        allowed: u64,
    },
    /// A number matches no value of the field's enum.
    #[error("{field} is {number}, which is not a known value")]
    UnknownNumber {
        /// The path of the field in its message.
        field: &'static str,
        /// The rejected number.
        number: i32,
    },
    /// A topic id does not have 16 bytes.
    #[error("{field} has {bytes} bytes, a topic id has 16")]
    TopicIdLength {
        /// The path of the field in its message.
        field: &'static str,
        /// The length of the rejected id.
        bytes: usize,
    },
    /// A topic name is too long.
    #[error("{field} has {value} bytes, at most {allowed} are allowed")]
    TopicNameTooLong {
        /// The path of the field in its message.
        field: &'static str,
        /// The length of the rejected name in bytes.
        value: u64,
        /// The largest allowed length in bytes.
        allowed: u64,
    },
    /// A topic name is invalid.
    #[error("{field}: {error}")]
    TopicName {
        /// The path of the field in its message.
        field: &'static str,
        /// The violated rule.
        error: TopicNameError,
    },
}

impl FieldError {
    /// Returns the error code to put in the reply. None of these codes is retriable.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::TopicName { .. } | Self::TopicNameTooLong { .. } => ErrorCode::InvalidTopic,
            Self::Missing { .. } | Self::TooLarge { .. } | Self::UnknownNumber { .. } | Self::TopicIdLength { .. } => {
                ErrorCode::InvalidRequest
            }
        }
    }

    /// Returns the path of the field in its message.
    #[must_use]
    pub const fn field(&self) -> &'static str {
        match self {
            Self::Missing { field }
            | Self::TooLarge { field, .. }
            | Self::UnknownNumber { field, .. }
            | Self::TopicIdLength { field, .. }
            | Self::TopicNameTooLong { field, .. }
            | Self::TopicName { field, .. } => field,
        }
    }

    /// Converts this error for use in a reply. `message_path` locates the nested message that holds the invalid field,
    /// such as `batches[3]`. It is empty if the field is directly in the request.
    #[must_use]
    pub fn into_error(self, message_path: &str) -> v1::Error {
        let separator = if message_path.is_empty() { "" } else { "." };
        let mut error = v1::Error::new(self.code(), self.to_string());
        error.field = Some(format!("{message_path}{separator}{}", self.field()));
        error.limit = match self {
            Self::TooLarge { field, value, allowed } => Some(limit(field, value, allowed)),
            Self::TopicNameTooLong { value, allowed, .. } => Some(limit("topic_name_bytes", value, allowed)),
            Self::Missing { .. } | Self::UnknownNumber { .. } | Self::TopicIdLength { .. } | Self::TopicName { .. } => {
                None
            }
        };
        error
    }
}

/// Builds the error details for exceeding a fixed limit, one that no configuration can raise.
fn limit(name: &str, value: u64, allowed: u64) -> v1::ExceededLimit {
    v1::ExceededLimit { name: name.to_owned(), allowed, actual: Some(value), config_key: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reply_contains_the_full_path_of_the_field() {
        let missing = FieldError::Missing { field: "topic" };
        assert_eq!(missing.into_error("").field.as_deref(), Some("topic"));
        assert_eq!(missing.into_error("batches[3]").field.as_deref(), Some("batches[3].topic"));
    }

    #[test]
    fn the_reply_contains_the_limit_and_the_value_that_exceeded_it() {
        let error = FieldError::TooLarge { field: "end_offset", value: 9, allowed: 5 }.into_error("");
        assert_eq!(error.known_code(), Some(ErrorCode::InvalidRequest));
        assert_eq!(error.message, "end_offset is 9, at most 5 is allowed");
        assert_eq!(error.limit, Some(limit("end_offset", 9, 5)));

        let error = FieldError::TopicNameTooLong { field: "topic.name", value: 300, allowed: 249 }.into_error("");
        assert_eq!(error.known_code(), Some(ErrorCode::InvalidTopic));
        assert_eq!(error.limit, Some(limit("topic_name_bytes", 300, 249)));
    }
}
