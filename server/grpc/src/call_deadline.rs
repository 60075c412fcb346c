//! Deadlines of calls. A call that is not answered in time ends with gRPC's standard code for a timeout,
//! `DEADLINE_EXCEEDED`.
//!
//! The gRPC library would use `CANCELLED`, which clients and their retry policies do not treat as a timeout.

use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tokio::time::{Instant, sleep_until};
use tonic::body::Body;
use tower::{Layer, Service};

/// Maximum number of digits in the header `grpc-timeout`.
const DIGITS_MAX: usize = 8;

/// The time at which the client stops waiting. Stored in the extensions of requests that set a timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallDeadline(pub(crate) Instant);

/// Fails a call if its response has not started in time: by the client's deadline or within `limit`, whichever is
/// earlier.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeadlineLayer {
    pub(crate) limit: Duration,
}

#[derive(Clone, Debug)]
pub(crate) struct WithDeadline<S> {
    inner: S,
    limit: Duration,
}

impl<S> Layer<S> for DeadlineLayer {
    type Service = WithDeadline<S>;

    fn layer(&self, inner: S) -> Self::Service {
        WithDeadline { inner, limit: self.limit }
    }
}

impl<S> Service<Request<Body>> for WithDeadline<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let asked = timeout_of(request.headers());
        let allowed = asked.map_or(self.limit, |asked| asked.min(self.limit));
        // The gRPC library also enforces `grpc-timeout`, but starts its timer later, so this deadline always expires
        // first.
        let deadline = Instant::now() + allowed;
        if asked.is_some() {
            request.extensions_mut().insert(CallDeadline(deadline));
        }
        let answer = self.inner.call(request);
        Box::pin(async move {
            tokio::select! {
                biased;
                answer = answer => answer,
                () = sleep_until(deadline) => Ok(expired(allowed)),
            }
        })
    }
}

fn expired(allowed: Duration) -> Response<Body> {
    let message = format!("the call timed out after {} ms; whether it took effect is unknown", allowed.as_millis());
    crate::status::status(v1::Error::new(ErrorCode::RequestTimedOut, message)).into_http()
}

/// Parses the header `grpc-timeout`: up to eight digits and a unit. `None` if it is missing or malformed.
fn timeout_of(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.len() > DIGITS_MAX || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(count * 3600)),
        "M" => Some(Duration::from_secs(count * 60)),
        "S" => Some(Duration::from_secs(count)),
        "m" => Some(Duration::from_millis(count)),
        "u" => Some(Duration::from_micros(count)),
        "n" => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_header_is_parsed() {
        let read = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", text.parse().unwrap());
            timeout_of(&headers)
        };
        assert_eq!(read("4000m"), Some(Duration::from_secs(4)));
        assert_eq!(read("1H"), Some(Duration::from_secs(3600)));
        assert_eq!(read("99999999n"), Some(Duration::from_nanos(99_999_999)));
        for text in ["", "m", "4", "+4m", "123456789m", "4 m", "4x"] {
            assert_eq!(read(text), None, "{text}");
        }
        assert_eq!(timeout_of(&HeaderMap::new()), None);
    }
}
