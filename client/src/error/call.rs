//! The failure of a whole call to a broker.

use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::api::{FieldError, decode_status_details};
use tonic::{Code, Status};

use crate::BrokerError;
use crate::address::fault;

/// A call to a broker failed as a whole. The call may still have taken effect, unless the broker refused it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum CallError {
    /// No broker answered before the timeout.
    #[error(
        "broker {address} did not answer within {} ms; to find the cause, run: tidelog cluster health",
        .after.as_millis()
    )]
    TimedOut {
        /// The broker that was tried last: `host:port`.
        address: String,
        /// The timeout.
        after: Duration,
    },
    /// The broker is unreachable, or the connection broke.
    #[error("broker {address} cannot be reached: {reason}")]
    Unreachable {
        /// The broker: `host:port`.
        address: String,
        /// The transport's error.
        reason: String,
    },
    /// The broker refused the call.
    #[error("broker {address} refused the call: {error}")]
    Refused {
        /// The broker: `host:port`.
        address: String,
        /// The broker's error.
        #[source]
        error: BrokerError,
    },
    /// The call failed with a plain gRPC status that carries no Tidelog error.
    #[error(
        "call to broker {address} ended with gRPC status {grpc_status}: {message}; check that the address is a \
         broker's gRPC port, and that the broker is not at its limit of connections"
    )]
    Status {
        /// The broker: `host:port`.
        address: String,
        /// The number of the gRPC status.
        grpc_status: i32,
        /// The message of the gRPC status.
        message: String,
    },
    /// The answer violates the protocol.
    #[error("answer of broker {address} is malformed: {error}; upgrade the client or the broker, whichever is older")]
    Malformed {
        /// The broker: `host:port`.
        address: String,
        /// The malformed field.
        #[source]
        error: FieldError,
    },
    /// The address is not `host:port`.
    #[error("address {address:?}{}", address_fault(.address))]
    Address {
        /// The address as configured.
        address: String,
    },
    /// All known broker addresses now belong to a different cluster than the one that the client connected to. Connect
    /// again to use the new cluster.
    #[error("broker {address} belongs to cluster {found}, the client to {expected}; connect again to change clusters")]
    WrongCluster {
        /// The broker: `host:port`.
        address: String,
        /// The id of the client's cluster.
        expected: String,
        /// The id of the broker's cluster.
        found: String,
    },
    /// The partition has no leader, or the leader's address is unknown.
    #[error("the partition has no leader now; to list the offline brokers, run: tidelog cluster health")]
    NoLeader,
    /// The client is closed.
    #[error("the client is closed; connect again")]
    Closed,
}

impl CallError {
    /// Returns the error of a call that ended with `status`.
    pub(crate) fn from_status(address: &str, status: &Status) -> Self {
        let address = address.to_owned();
        // A broker sends its typed error in the status details of the gRPC trailer.
        let details = Some(Bytes::copy_from_slice(status.details())).filter(|details| !details.is_empty());
        if let Some(error) = details.and_then(decode_status_details) {
            return Self::Refused { address, error: error.into() };
        }
        if status.code() == Code::Unavailable {
            return Self::Unreachable { address, reason: deepest_reason(status) };
        }
        Self::Status { address, grpc_status: status.code() as i32, message: deepest_reason(status) }
    }

    /// Checks whether the same call may succeed later or at another broker.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::TimedOut { .. } | Self::Unreachable { .. } | Self::NoLeader => true,
            Self::Refused { error, .. } => error.is_retriable(),
            // These status codes occur when a connection breaks in the middle of a response.
            Self::Status { grpc_status, .. } => matches!(
                Code::from_i32(*grpc_status),
                Code::Cancelled
                    | Code::Unknown
                    | Code::DeadlineExceeded
                    | Code::ResourceExhausted
                    | Code::Aborted
                    | Code::Internal
                    | Code::Unavailable
            ),
            Self::Malformed { .. } | Self::Address { .. } | Self::WrongCluster { .. } | Self::Closed => false,
        }
    }

    /// Returns the wait before a retry, if a broker's error implies one. `failures` is the number of consecutive
    /// failures.
    pub(crate) fn requested_delay(&self, failures: u32) -> Option<Duration> {
        match self {
            Self::Refused { error, .. } => error.requested_delay(failures),
            _ => None,
        }
    }
}

/// Returns the part of the error message that explains why the address is invalid.
fn address_fault(address: &str) -> String {
    fault(address).map_or_else(|| " is not host:port".to_owned(), |fault| format!(": {fault}"))
}

/// Returns the message of the status's root cause, or the status's own message if it has no cause.
fn deepest_reason(status: &Status) -> String {
    let mut source = std::error::Error::source(status);
    let mut reason = status.message().to_owned();
    while let Some(error) = source {
        reason = error.to_string();
        source = error.source();
    }
    reason
}

#[cfg(test)]
mod tests {
    use tidelog_proto::api::{encode_status_details, grpc_status, v1};
    use tidelog_proto::error_code::ErrorCode;

    use super::*;

    #[test]
    fn a_typed_error_in_the_trailer_takes_precedence_over_the_status() {
        let code = ErrorCode::NotController;
        let details = encode_status_details(grpc_status(code), &v1::Error::new(code, "ask broker 2"));
        let status = Status::with_details(Code::FailedPrecondition, "ask broker 2", details);
        let CallError::Refused { error, .. } = CallError::from_status("h:1", &status) else { panic!("not refused") };
        assert_eq!(error.code, Some(code));
    }

    #[test]
    fn the_grpc_status_decides_whether_a_call_is_retriable() {
        let of = |code| CallError::from_status("h:1", &Status::new(code, "m")).is_retriable();
        assert!(of(Code::Unavailable) && of(Code::Internal) && of(Code::DeadlineExceeded));
        assert!(!of(Code::InvalidArgument) && !of(Code::Unimplemented) && !of(Code::PermissionDenied));
    }
}
