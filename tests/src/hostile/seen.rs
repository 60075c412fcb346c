//! The possible results of a request.

use tidelog_proto::api::{decode_status_details, grpc_status, v1};
use tidelog_proto::error_code::ErrorCode;
use tonic::{Code, Status};

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Seen {
    /// A response without an error.
    Answered,
    /// An error in the body of a response.
    Body(Refused),
    /// The call ended with a status that contains this error.
    Call(Refused),
    /// The call ended with a plain gRPC status.
    Status(Code),
    /// The connection was closed.
    ConnectionEnds,
    /// No response before the connection closed.
    Nothing,
}

/// The code of an error, and the limit that it names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refused {
    pub(super) code: ErrorCode,
    pub(super) limit: Option<String>,
}

/// Returns the expected result for an error in the response body.
pub(super) fn body(code: ErrorCode) -> Seen {
    Seen::Body(Refused { code, limit: None })
}

/// Returns the expected result for a call that fails with an error.
pub(super) fn call(code: ErrorCode) -> Seen {
    Seen::Call(Refused { code, limit: None })
}

/// Maps any successful response to `Seen::Answered`.
pub(super) fn answered<T>(_: T) -> Seen {
    Seen::Answered
}

/// Returns the error of the first result in a response, if it has one.
macro_rules! first_error {
    ($response:expr, $results:ident) => {
        match $response.into_inner().results.into_iter().next().and_then(|first| first.result) {
            Some(v1::$results::Result::Error(error)) => Seen::of_body(Some(&error)),
            _ => Seen::Answered,
        }
    };
    ($response:expr) => {
        Seen::of_body($response.into_inner().results.into_iter().next().and_then(|first| first.error).as_ref())
    };
}
pub(super) use first_error;

impl Seen {
    /// Adds the expectation that the error reports the limit `name`.
    pub(super) fn of_limit(mut self, name: &str) -> Self {
        match &mut self {
            Self::Body(refused) | Self::Call(refused) => refused.limit = Some(name.to_owned()),
            _ => panic!("only an error names a limit"),
        }
        self
    }

    /// Converts the error of a response body, if there is one.
    pub(super) fn of_body(error: Option<&v1::Error>) -> Self {
        error.map_or(Self::Answered, |error| Self::Body(Refused::of(error)))
    }
}

/// Converts the final status of a call.
impl From<Status> for Seen {
    fn from(status: Status) -> Self {
        let details = bytes::Bytes::copy_from_slice(status.details());
        let Some(error) = decode_status_details(details) else { return Self::Status(status.code()) };
        let refused = Refused::of(&error);
        // An oversized message must get `ResourceExhausted`, because clients rely on that status to split large
        // requests.
        let is_too_large = refused.limit.as_deref().is_some_and(|limit| limit.starts_with("message_"));
        let expected = if is_too_large { Code::ResourceExhausted as i32 } else { grpc_status(refused.code) };
        assert_eq!(status.code() as i32, expected, "the status of {refused:?}");
        Self::Call(refused)
    }
}

impl Refused {
    /// Converts an error, after checking the invariants that every error must satisfy.
    fn of(error: &v1::Error) -> Self {
        let code = error.known_code().expect("a code of the table");
        assert_eq!(error.retriable, code.retriable(), "{error}");
        assert!(!error.message.is_empty(), "every error has a message");
        if let Some(limit) = &error.limit {
            assert!(limit.actual.is_none_or(|actual| actual > limit.allowed), "{limit:?} is not exceeded");
        }
        Self { code, limit: error.limit.as_ref().map(|limit| limit.name.clone()) }
    }
}
