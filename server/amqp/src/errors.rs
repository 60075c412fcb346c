//! Converts the errors of the cluster to reply codes, and retries those that may pass.

use std::time::Duration;

use tidelog_broker::access::permit::Denied;
use tidelog_client::{CallError, ErrorCode};
use tidelog_proto::api::v1;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep};

use crate::wire::fault::{Code, Fault, Result, fault};

/// How long a method waits for a leader. Then its connection closes, which makes clients try another broker.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// The tries of one operation.
pub(crate) struct Retries(Instant);

impl Retries {
    pub(crate) fn new() -> Self {
        Self(Instant::now())
    }

    /// Waits for the next try, or returns the fault if there is none.
    pub(crate) async fn after(&self, fault: Fault) -> Result<()> {
        if fault.code != Code::Unavailable || self.0.elapsed() >= PATIENCE {
            return Err(fault);
        }
        sleep((self.0.elapsed() / 4).clamp(Duration::from_millis(2), Duration::from_millis(200))).await;
        Ok(())
    }
}

fn code_of(code: Option<ErrorCode>, is_retriable: bool) -> Code {
    use ErrorCode::{AuthenticationFailed, GroupAuthorizationFailed, SessionEnded, TopicAuthorizationFailed};
    match code {
        Some(AuthenticationFailed | GroupAuthorizationFailed | TopicAuthorizationFailed) => Code::AccessRefused,
        Some(ErrorCode::ClusterAuthorizationFailed) => Code::AccessRefused,
        Some(SessionEnded) => Code::ConnectionForced,
        Some(ErrorCode::GroupIdNotFound) => Code::NotFound,
        _ if is_retriable => Code::Unavailable,
        _ => Code::PreconditionFailed,
    }
}

impl From<v1::Error> for Fault {
    fn from(error: v1::Error) -> Self {
        code_of(error.known_code(), error.retriable).because(&error.message)
    }
}

impl From<Denied> for Fault {
    fn from(denied: Denied) -> Self {
        v1::Error::from(denied).into()
    }
}

impl From<CallError> for Fault {
    fn from(error: CallError) -> Self {
        match &error {
            CallError::Refused { error, .. } => code_of(error.code, error.is_retriable()).because(error),
            _ => Code::Unavailable.because(&error),
        }
    }
}

impl From<Elapsed> for Fault {
    fn from(_: Elapsed) -> Self {
        fault!(Unavailable, "no leader has answered in time; to find the cause, run: tidelog cluster health")
    }
}

pub(crate) fn unavailable(error: impl std::fmt::Display) -> Fault {
    Code::Unavailable.because(&error)
}
