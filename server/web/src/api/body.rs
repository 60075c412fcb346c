//! Reads the body of a request, within limits of size, time and the broker's memory.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http_body::Body as _;
use http_body_util::BodyExt;
use tidelog_broker::limits::MESSAGE_BYTES_MAX;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::body::Body;

use super::{Call, header};
use crate::failure::{Result, ensure, failure, invalid};

pub(super) const BYTES_MAX: usize = MESSAGE_BYTES_MAX;

/// A body of this size needs no budget, so that large uploads cannot lock out other callers.
pub(super) const SMALL_BYTES_MAX: usize = 64 * 1024;

const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct RequestBody {
    /// `None` once it is read to its end.
    unread: Option<Body>,
    is_begun: bool,
    /// Taken as the bytes arrive, and held until the reply.
    budget: Option<OwnedSemaphorePermit>,
}

impl Call<'_> {
    /// Returns the body, once the handler has taken all parameters.
    pub(super) async fn body(&mut self, bytes_max: usize) -> Result<Bytes> {
        self.query.finish()?;
        let encoding = header(&self.head.headers, "content-encoding");
        ensure!(
            matches!(encoding, "" | "identity"),
            415,
            InvalidRequest,
            "the body has the encoding {encoding}; send it without compression"
        );
        let is_form = header(&self.head.headers, "content-type").starts_with("multipart/form-data");
        ensure!(!is_form, 415, InvalidRequest, "the body is a form; to send a file, use curl --data-binary @FILE");
        let RequestBody { unread: Some(body), is_begun, budget } = &mut self.body else { return Ok(Bytes::new()) };
        let (deadline, mut bytes) = (Instant::now() + self.api.cluster.node().config.request_timeout, Vec::new());
        loop {
            let fits = body.size_hint().lower().saturating_add(bytes.len() as u64) <= bytes_max as u64;
            ensure!(fits, 413, BatchTooLarge, "the body is above this call's limit of {bytes_max} bytes");
            *is_begun = true;
            let frame = timeout_at(deadline, body.frame()).await;
            let Some(frame) = frame.map_err(|_| failure!(408, RequestTimedOut, "the body has not arrived in time"))?
            else {
                break;
            };
            let part = frame.map_err(|_| invalid("the body is incomplete"))?.into_data().unwrap_or_default();
            bytes.extend_from_slice(&part);
            if bytes.len() > SMALL_BYTES_MAX {
                let more =
                    Arc::clone(&self.api.body_bytes).try_acquire_many_owned(part.len().try_into().unwrap_or(u32::MAX));
                let mut more = more.map_err(|_| failure!(503, Overloaded, "too many large requests are in flight"))?;
                budget.take().into_iter().for_each(|earlier| more.merge(earlier));
                *budget = Some(more);
            }
        }
        self.body.unread = None;
        Ok(bytes.into())
    }

    /// Refuses a body, which may hold what was meant as parameters.
    pub(super) async fn no_body(&mut self) -> Result<()> {
        let body = self.body(SMALL_BYTES_MAX).await?;
        ensure!(
            matches!(body.trim_ascii(), b"" | b"{}"),
            "this call takes no body; its parameters belong into the address"
        );
        Ok(())
    }
}

impl RequestBody {
    pub(crate) fn new(body: Body) -> Self {
        Self { unread: Some(body).filter(|body| !body.is_end_stream()), is_begun: false, budget: None }
    }

    /// Reads the rest of a refused request for a moment. Many clients see no reply until they have sent all of it.
    pub(crate) async fn discard(self, head: &Parts) {
        if let Some(mut body) = self.unread.filter(|_| self.is_begun || !head.headers.contains_key("expect")) {
            drop(timeout(DISCARD_TIMEOUT, async { while let Some(Ok(_)) = body.frame().await {} }).await);
        }
    }
}

/// Returns a body as text, without a byte order mark.
pub(super) fn text(body: &[u8]) -> Result<&str> {
    let what = match (body, str::from_utf8(body)) {
        ([0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..], _) => "UTF-16 or UTF-32".to_owned(),
        ([0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] | [b'P', b'K', 3, 4, ..], _) => "compressed".to_owned(),
        (_, Ok(text)) => return Ok(text.trim_start_matches('\u{feff}')),
        (_, Err(error)) => format!("in another encoding at line {}", line_at(body, error.valid_up_to())),
    };
    Err(invalid(format!("the body is {what}; send it as plain UTF-8")))
}

pub(super) fn line_at(body: &[u8], position: usize) -> usize {
    body[..position].split(|byte| *byte == b'\n').count()
}
