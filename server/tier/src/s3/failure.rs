//! Why one request failed, whether to repeat it, and what to tell the operator.

use std::error::Error;
use std::{io, iter};

use http::{StatusCode, response};
use object_store::client::{HttpError, HttpErrorKind};

use crate::config::is_identifier;
use crate::error::StoreError;

/// The failure of one request. It passes through `object_store` as the source of that library's errors.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("status {status}{}", code.as_ref().map_or_default(|code| format!(" ({code})")))]
    Refused { status: StatusCode, code: Option<String>, region: Option<String> },
    #[error("{cause}")]
    Network { cause: String },
    #[error("{cause}")]
    Tls { cause: String },
    #[error("no response in time")]
    TimedOut,
    #[error("{cause}")]
    Malformed { cause: &'static str },
    #[error("{cause}")]
    NoCredentials { cause: String, is_transient: bool },
}

/// Where the requests go.
#[derive(Debug)]
pub(super) struct Bucket {
    pub(super) endpoint: String,
    pub(super) region: String,
    pub(super) name: String,
    /// Empty, or with a trailing slash.
    pub(super) prefix: String,
}

impl Failure {
    /// Keeps only the code and the region of a response. Its other parts can repeat the session token.
    pub(super) fn refused(head: &response::Parts, body: &[u8]) -> Self {
        let body = String::from_utf8_lossy(body);
        let element = |name: &str| Some(body.split_once(&format!("<{name}>"))?.1.split_once('<')?.0.trim());
        let checked = |text: Option<&str>| text.filter(|text| is_identifier(text)).map(str::to_owned);
        let region = head.headers.get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
        Self::Refused {
            status: head.status,
            code: checked(element("Code")),
            region: checked(region.or(element("Region"))),
        }
    }

    /// Finds the failure that caused an error of the library.
    pub(super) fn within(error: &(dyn Error + 'static)) -> Option<Self> {
        causes(error).find_map(|cause| cause.downcast_ref::<Self>()).cloned()
    }

    /// A bare 404 does not count: it can come from a proxy that has lost its route.
    pub(super) fn is_missing_object(&self) -> bool {
        matches!(self, Self::Refused { status: StatusCode::NOT_FOUND, code: Some(code), .. } if code == "NoSuchKey")
    }

    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Refused { status, code, .. } => {
                matches!(status.as_u16(), 408 | 409 | 429 | 500 | 502..=504)
                    || code.as_deref() == Some("RequestTimeout")
            }
            Self::Network { .. } => true,
            Self::Tls { .. } | Self::TimedOut | Self::Malformed { .. } => false,
            Self::NoCredentials { is_transient, .. } => *is_transient,
        }
    }
}

impl Bucket {
    pub(super) fn explain(&self, failure: Failure, key: &str) -> StoreError {
        let endpoint = self.endpoint.clone();
        let cause = failure.to_string();
        match failure {
            Failure::Refused { status, code, region } => self
                .explain_refusal(status, code.as_deref().unwrap_or_default(), region, key)
                .unwrap_or(StoreError::UnexpectedResponse { endpoint, cause }),
            Failure::Network { .. } => StoreError::Unreachable { endpoint, cause },
            Failure::Tls { .. } => StoreError::Tls { endpoint, cause },
            Failure::TimedOut => StoreError::TimedOut { place: endpoint },
            Failure::Malformed { .. } => StoreError::UnexpectedResponse { endpoint, cause },
            Failure::NoCredentials { .. } => StoreError::NoCredentials { cause },
        }
    }

    fn explain_refusal(&self, status: StatusCode, code: &str, region: Option<String>, key: &str) -> Option<StoreError> {
        let expected = region.filter(|region| *region != self.region);
        let wrong = |cause| StoreError::WrongCredentials { cause };
        Some(match (status.as_u16(), code) {
            (_, "NoSuchBucket" | "InvalidBucketName") => StoreError::MissingBucket { bucket: self.name.clone() },
            (_, "InvalidAccessKeyId") => wrong("it does not know the access key id"),
            (_, "SignatureDoesNotMatch") => wrong("the secret key is wrong"),
            (_, "ExpiredToken" | "TokenRefreshRequired") => wrong("the session token has expired"),
            (_, "InvalidToken" | "InvalidTokenId") => wrong("the session token is invalid"),
            (_, "RequestTimeTooSkewed") => StoreError::ClockSkew,
            (_, "InvalidObjectState") => StoreError::Archived { key: key.to_owned() },
            (_, "PermanentRedirect" | "IllegalLocationConstraintException" | "InvalidRegion") => {
                StoreError::WrongRegion { region: self.region.clone(), expected }
            }
            (301 | 307 | 400, _) if expected.is_some() => {
                StoreError::WrongRegion { region: self.region.clone(), expected }
            }
            (507, _) | (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded") => StoreError::Full,
            (429, _) | (_, "SlowDown") => StoreError::Throttled,
            (401, _) => wrong("they are invalid"),
            (403, _) => StoreError::AccessDenied { path: format!("s3://{}/{}{key}", self.name, self.prefix) },
            _ => return None,
        })
    }
}

impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Self {
        Self::within(&error).unwrap_or(Self::Malformed { cause: "its headers, its body or a listed key are invalid" })
    }
}

impl From<HttpError> for Failure {
    fn from(error: HttpError) -> Self {
        // The outer errors only name the layers of the client.
        let innermost = causes(&error).last().unwrap_or(&error);
        let cause = innermost.to_string();
        if innermost.is::<rustls::Error>() { Self::Tls { cause } } else { Self::Network { cause } }
    }
}

impl From<Failure> for HttpError {
    fn from(failure: Failure) -> Self {
        Self::new(HttpErrorKind::Unknown, failure)
    }
}

/// Returns an error and its sources.
pub(super) fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |&cause| match cause.downcast_ref::<io::Error>() {
        // Its `source` skips the error that it wraps.
        Some(error) => error.get_ref().map(|inner| inner as &dyn Error),
        None => cause.source(),
    })
}
