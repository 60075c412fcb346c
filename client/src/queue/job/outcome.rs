//! Builds the outcomes that settle jobs. Checks task results and retry delays against the brokers' limits.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::settlement::Outcome;
use tidelog_proto::queue::{RESULT_BYTES_MAX, RETRY_DELAY_MAX};

use crate::error::with_causes;
use crate::queue::error::SettleError;

/// Brokers store at most this many bytes of a failure reason.
const REASON_BYTES_MAX: usize = 256;

pub(crate) const ACCEPT: Outcome = Outcome::Accept(v1::Accept { result: None });
pub(crate) const RELEASE: Outcome = Outcome::Release(v1::Release { delay_ms: 0, is_unseen: false });
/// Releases a record that has not reached the application.
pub(crate) const RELEASE_UNSEEN: Outcome = Outcome::Release(v1::Release { delay_ms: 0, is_unseen: true });
pub(crate) const RENEW: Outcome = Outcome::Renew(v1::Renew { is_waiting: false, is_forwarded: false });
/// Renews the lock of a record that the application has not started yet.
pub(crate) const RENEW_WAITING: Outcome = Outcome::Renew(v1::Renew { is_waiting: true, is_forwarded: false });
/// Renews the lock of a record whose content a proxy member has passed on.
pub(crate) const RENEW_FORWARDED: Outcome = Outcome::Renew(v1::Renew { is_waiting: false, is_forwarded: true });

/// Why processing a record failed.
///
/// The operator `?` converts whatever it converts into a `Box<dyn Error>`: any error, an `anyhow::Error`, or text. The
/// record is then retried. A `Box<dyn Error + Send + Sync>` needs `.map_err(Failure::retry)`.
///
/// Outside a handler, `?` converts a failure into an `anyhow::Error` or a `Box<dyn Error + Send + Sync>`. Rust does not
/// allow that for a plain `Box<dyn Error>` as well.
///
/// ```
/// # use tidelog_client::Job;
/// fn amount(job: &Job) -> anyhow::Result<u64> {
///     Ok(job.json()?)
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    reason: String,
    delay: Option<Duration>,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Retry,
    Reject,
    Snooze,
}

impl Failure {
    /// Creates a retriable failure: the queue delivers the record again until it has no attempts left.
    #[must_use]
    pub fn retry(reason: impl ToString) -> Self {
        Self { reason: reason.to_string(), delay: None, kind: Kind::Retry }
    }

    /// Creates a permanent failure: the queue moves the record to its dead-letter topic.
    #[must_use]
    pub fn reject(reason: impl ToString) -> Self {
        Self { kind: Kind::Reject, ..Self::retry(reason) }
    }

    /// Puts the record off for `delay`, at most 7 days, without counting a failed attempt. See
    /// [`Job::snooze`](crate::Job::snooze).
    #[must_use]
    pub fn snooze(delay: Duration) -> Self {
        Self { kind: Kind::Snooze, ..Self::retry("snoozed").after(delay) }
    }

    /// Sets the delay until the next delivery, at most 7 days. Default: the backoff that is configured for the queue.
    #[must_use]
    pub const fn after(mut self, delay: Duration) -> Self {
        self.delay = Some(delay);
        self
    }

    pub(crate) fn outcome(self) -> Result<Outcome, SettleError> {
        match self.delay {
            _ if self.kind == Kind::Reject => Ok(reject(self.reason)),
            Some(delay) if delay > RETRY_DELAY_MAX => Err(SettleError::DelayTooLong { delay, max: RETRY_DELAY_MAX }),
            Some(delay) if self.kind == Kind::Snooze => {
                Ok(Outcome::Release(v1::Release { delay_ms: millis(delay), is_unseen: false }))
            }
            delay => Ok(retry(self.reason, delay)),
        }
    }
}

impl<'a, E: Into<Box<dyn std::error::Error + 'a>>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::retry(with_causes(&*error.into()))
    }
}

impl From<Failure> for anyhow::Error {
    fn from(failure: Failure) -> Self {
        Self::msg(failure)
    }
}

impl From<Failure> for Box<dyn std::error::Error + Send + Sync> {
    fn from(failure: Failure) -> Self {
        failure.reason.into()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

/// A value that a [`Worker`](crate::Worker)'s handler can return, to be stored as the task's result.
pub trait TaskResult {
    /// Returns the bytes to store, at most 64 KiB; `None` stores no result.
    fn into_result(self) -> Option<Bytes>;
}

impl TaskResult for () {
    fn into_result(self) -> Option<Bytes> {
        None
    }
}

impl<T: TaskResult> TaskResult for Option<T> {
    fn into_result(self) -> Option<Bytes> {
        self?.into_result()
    }
}

macro_rules! results_from_bytes {
    ($($type:ty),*) => {$(
        impl TaskResult for $type {
            fn into_result(self) -> Option<Bytes> {
                Some(self.into())
            }
        }
    )*};
}

results_from_bytes!(Bytes, Vec<u8>, String, &'static str);

pub(crate) fn accept(result: Option<Bytes>) -> Result<Outcome, SettleError> {
    match result.as_ref().map(Bytes::len) {
        Some(bytes) if bytes > RESULT_BYTES_MAX => Err(SettleError::ResultTooLarge { bytes, max: RESULT_BYTES_MAX }),
        _ => Ok(Outcome::Accept(v1::Accept { result })),
    }
}

pub(crate) fn retry(reason: String, delay: Option<Duration>) -> Outcome {
    Outcome::Retry(v1::Retry { delay_ms: delay.map(millis), reason: shortened(reason) })
}

fn millis(delay: Duration) -> u32 {
    u32::try_from(delay.as_millis()).unwrap_or(u32::MAX)
}

pub(crate) fn reject(reason: String) -> Outcome {
    Outcome::Reject(v1::Reject { reason: shortened(reason) })
}

fn shortened(mut reason: String) -> String {
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    reason
}
