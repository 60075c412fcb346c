//! A test case: one request and its expected result.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tonic::Status;

use super::host::Host;
use super::seen::Seen;

/// A closure that sends a request and returns its result. If the call fails, it may return the gRPC status as `Err`.
pub(super) type Sent = Box<dyn for<'a> FnOnce(&'a Host) -> LocalBoxFuture<'a, Result<Seen, Status>>>;

/// A test case: one request and its expected result.
pub(super) struct Row {
    /// Description of the request.
    pub(super) says: String,
    /// Expected result.
    pub(super) must: Seen,
    pub(super) sent: Sent,
}

impl Row {
    pub(super) fn new<F>(says: impl Into<String>, must: Seen, sent: F) -> Self
    where
        F: for<'a> AsyncFnOnce(&'a Host) -> Result<Seen, Status> + 'static,
    {
        let sent: Sent = Box::new(move |host| async move { sent(host).await }.boxed_local());
        Self { says: says.into(), must, sent }
    }
}
