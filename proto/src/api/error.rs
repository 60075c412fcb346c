//! The error type that replies carry in their body.

use std::fmt;

use super::v1;
use crate::error_code::{ErrorCode, ExtendedErrorCode};

impl v1::Error {
    /// Creates an error with this code, without details.
    #[must_use]
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code: i32::from(code.number()), message: message.into(), retriable: code.retriable(), ..Self::default() }
    }

    /// Creates an error with a code that was added after release 0.2.0, without details.
    #[must_use]
    pub fn extended(code: ExtendedErrorCode, message: impl Into<String>) -> Self {
        Self { code: i32::from(code.number()), message: message.into(), retriable: code.retriable(), ..Self::default() }
    }

    /// Returns the code, if it is an [`ExtendedErrorCode`].
    #[must_use]
    pub fn extended_code(&self) -> Option<ExtendedErrorCode> {
        u16::try_from(self.code).ok().and_then(ExtendedErrorCode::from_number)
    }

    /// Returns the name of the code, whichever enum has it; `None` if this version does not know it.
    #[must_use]
    pub fn code_name(&self) -> Option<&'static str> {
        self.known_code().map(ErrorCode::name).or_else(|| self.extended_code().map(ExtendedErrorCode::name))
    }

    /// Returns the number of the gRPC status for a call that fails with this error.
    #[must_use]
    pub fn grpc_status(&self) -> i32 {
        let known = || self.known_code().unwrap_or(ErrorCode::InvalidRequest).grpc_status();
        self.extended_code().map_or_else(known, ExtendedErrorCode::grpc_status)
    }

    /// Returns the code, if it is an [`ErrorCode`].
    #[must_use]
    pub fn known_code(&self) -> Option<ErrorCode> {
        u16::try_from(self.code).ok().and_then(ErrorCode::from_number)
    }

    /// Checks whether a retry may succeed, either later or at another broker. If this release does not know the error
    /// code, returns the `retriable` flag that the sender set.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        self.known_code().map_or(self.retriable, ErrorCode::retriable)
    }
}

impl fmt::Display for v1::Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code_name() {
            Some(code) => write!(f, "{code}: {}", self.message),
            None => write!(f, "unknown error code {}: {}", self.code, self.message),
        }
    }
}

impl std::error::Error for v1::Error {}
