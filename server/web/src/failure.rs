//! The errors of the API: a status, a code of `docs/reference/errors.md`, and a message.

use std::fmt::Display;
use std::time::Duration;

use serde_json::json;
use tidelog_broker::access::permit::Denied;
use tidelog_client::{BrokerError, CallError, ErrorCode, ExtendedErrorCode, ProduceError};
use tidelog_proto::api::v1;
use tokio::time::error::Elapsed;

/// The most bytes of a message that are logged, because it can contain a caller's text.
const LOGGED_BYTES_MAX: usize = 200;

pub(crate) type Result<T> = std::result::Result<T, Failure>;

#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) status: u16,
    pub(crate) code: ErrorCode,
    pub(crate) message: String,
    pub(crate) retry_after: Duration,
}

/// Returns a [`Failure`] with a status, a code and a formatted message.
macro_rules! failure {
    ($status:literal, $code:ident, $($message:tt)*) => {
        $crate::failure::Failure::new($status, tidelog_client::ErrorCode::$code, &format_args!($($message)*))
    };
}

/// Fails unless a condition holds, by default as an invalid request.
macro_rules! ensure {
    ($holds:expr, $message:literal) => { $crate::failure::ensure!($holds, 400, InvalidRequest, $message) };
    ($holds:expr, $($failure:tt)*) => {
        if !$holds {
            return Err($crate::failure::failure!($($failure)*));
        }
    };
}

pub(crate) use {ensure, failure};

impl Failure {
    pub(crate) fn new(status: u16, code: ErrorCode, message: &dyn Display) -> Self {
        Self { status, code, message: message.to_string(), retry_after: Duration::ZERO }
    }

    pub(crate) fn stopping() -> Self {
        unavailable("the broker is shutting down; try another one")
    }

    pub(crate) const fn is_retriable(&self) -> bool {
        matches!(self.status, 408 | 429 | 503 | 504)
    }

    /// Turns status 503 into 504 for a call that changes state, because the change may have been made.
    pub(crate) fn of_change(self) -> Self {
        Self { status: if self.status == 503 { 504 } else { self.status }, ..self }
    }

    /// Names the part of a request that has failed.
    pub(crate) fn at(self, place: &dyn Display) -> Self {
        Self { message: format!("{place}: {}", self.message), ..self }
    }

    pub(crate) fn logged_message(&self) -> &str {
        &self.message[..self.message.floor_char_boundary(LOGGED_BYTES_MAX)]
    }

    pub(crate) fn json(&self) -> String {
        json!({ "code": self.code.name(), "message": self.message, "retriable": self.is_retriable() }).to_string()
    }
}

pub(crate) fn invalid(error: impl Display) -> Failure {
    Failure::new(400, ErrorCode::InvalidRequest, &error)
}

pub(crate) fn unavailable(error: impl Display) -> Failure {
    Failure::new(503, ErrorCode::LeaderNotAvailable, &error)
}

impl From<BrokerError> for Failure {
    fn from(error: BrokerError) -> Self {
        if error.extended_code() == Some(ExtendedErrorCode::RecordsDamaged) {
            return Self::new(500, ErrorCode::CorruptLog, &error.message);
        }
        let code = error.code.unwrap_or(ErrorCode::InvalidRequest);
        let status = match code {
            ErrorCode::AuthenticationFailed | ErrorCode::SessionEnded => 401,
            ErrorCode::TopicAuthorizationFailed
            | ErrorCode::GroupAuthorizationFailed
            | ErrorCode::ClusterAuthorizationFailed => 403,
            ErrorCode::GroupIdNotFound | ErrorCode::OffsetOutOfRange => 404,
            ErrorCode::InvalidRecordState => 409,
            ErrorCode::BatchTooLarge => 413,
            ErrorCode::ThrottlingQuotaExceeded => 429,
            // The handlers look a topic up first, so a leader that does not know it has yet to open it.
            ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId | ErrorCode::CorruptLog => 503,
            _ if error.is_retriable() => 503,
            _ => 400,
        };
        Self { status, code, retry_after: error.retry_after.unwrap_or_default(), message: error.message }
    }
}

impl From<v1::Error> for Failure {
    fn from(error: v1::Error) -> Self {
        BrokerError::from(error).into()
    }
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Self {
        v1::Error::from(denied).into()
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        match error {
            // `SessionEnded` means this broker's session at another broker. The caller's login is still valid.
            CallError::Refused { error, .. } if error.code != Some(ErrorCode::SessionEnded) => error.into(),
            other => unavailable(other),
        }
    }
}

impl From<ProduceError> for Failure {
    fn from(error: ProduceError) -> Self {
        match error {
            _ if error.may_be_stored() => failure!(504, RequestTimedOut, "{error}"),
            ProduceError::Refused { error, .. } => error.into(),
            ProduceError::TimedOut { cause: Some(cause), .. } => Self { status: 503, ..(*cause).into() },
            other => unavailable(other),
        }
    }
}

impl From<Elapsed> for Failure {
    fn from(_: Elapsed) -> Self {
        unavailable("no leader has answered in time; to find the cause, run: tidelog cluster health")
    }
}
