//! Reads the body of a request, within limits of size, time and the broker's memory.

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use http::Version;
use http::request::Parts;
use http_body::Body as _;
use http_body_util::BodyExt;
use tidelog_broker::limits::ORDINARY_MESSAGE_BYTES_MAX;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::body::Body;

use super::{Call, header, tokens};
use crate::failure::{Result, ensure, failure, invalid};

pub(super) const BYTES_MAX: usize = ORDINARY_MESSAGE_BYTES_MAX;

/// The limit with `split`. Log shippers fill batches up to 10 MB when they catch up, and drop those that are refused.
pub(super) const SPLIT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A body of this size needs no budget, so that large uploads cannot lock out other callers.
pub(super) const SMALL_BYTES_MAX: usize = 64 * 1024;

const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

const TOO_SLOW: &str = "the body has not arrived in time, and nothing is stored; send endless input in several \
                        requests, or with tidelog produce";

pub(crate) struct RequestBody {
    /// `None` once it is read to its end.
    unread: Option<Body>,
    is_begun: bool,
    /// Taken as the bytes arrive, and held until the reply.
    budget: Option<OwnedSemaphorePermit>,
}

impl Call<'_> {
    /// Returns the body without its compression, once the handler has taken all parameters.
    pub(super) async fn body(&mut self, bytes_max: usize) -> Result<Bytes> {
        self.query.finish()?;
        let is_compressed = is_gzip(self.head)?;
        let is_form = header(&self.head.headers, "content-type").starts_with("multipart/form-data");
        ensure!(!is_form, 415, InvalidRequest, "the body is a form; to send a file, use curl --data-binary @FILE");

        let RequestBody { unread: Some(body), is_begun, budget } = &mut self.body else { return Ok(Bytes::new()) };
        let deadline = Instant::now() + self.api.cluster.node().config.request_timeout;
        let mut bytes = Vec::new();
        loop {
            let fits = body.size_hint().lower().saturating_add(bytes.len() as u64) <= bytes_max as u64;
            ensure!(fits, 413, BatchTooLarge, "the body is above this call's limit of {bytes_max} bytes");
            *is_begun = true;
            let frame = timeout_at(deadline, body.frame()).await;
            let Some(frame) = frame.map_err(|_| failure!(408, RequestTimedOut, "{TOO_SLOW}"))? else {
                break;
            };
            let part = frame.map_err(|_| invalid("the body is incomplete"))?.into_data().unwrap_or_default();
            bytes.extend_from_slice(&part);
            if bytes.len() > SMALL_BYTES_MAX {
                reserve(&self.api.body_bytes, budget, part.len())?;
            }
        }

        self.body.unread = None;
        if is_compressed && !bytes.is_empty() { self.decompress(&bytes, bytes_max).await } else { Ok(bytes.into()) }
    }

    /// Refuses a write over HTTP/1.0 without `Content-Length`, because its body would be read as empty.
    pub(super) fn check_length(&self) -> Result<()> {
        let has_length = self.head.version != Version::HTTP_10 || self.head.headers.contains_key("content-length");
        ensure!(has_length, 411, InvalidRequest, "a write over HTTP/1.0 needs the header Content-Length");
        Ok(())
    }

    /// Raises the request's share of the budget to that of a body with this size.
    pub(super) fn count_body_as(&mut self, bytes: usize) -> Result<()> {
        let counted = SMALL_BYTES_MAX + self.body.budget.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        if bytes > counted { reserve(&self.api.body_bytes, &mut self.body.budget, bytes - counted) } else { Ok(()) }
    }

    async fn decompress(&mut self, compressed: &[u8], bytes_max: usize) -> Result<Bytes> {
        let mut decoder = MultiGzDecoder::new(compressed);
        let mut bytes = Vec::new();

        loop {
            let count = decoder.by_ref().take(SMALL_BYTES_MAX as u64).read_to_end(&mut bytes);
            if count.map_err(|error| invalid(error).at(&"the body is not valid gzip"))? == 0 {
                return Ok(bytes.into());
            }
            ensure!(
                bytes.len() <= bytes_max,
                413,
                BatchTooLarge,
                "the gzip body expands beyond this call's limit of {bytes_max} bytes"
            );
            self.count_body_as(bytes.len())?;
            yield_now().await;
        }
    }

    /// Refuses a request with a body, because the caller may have put parameters there, which would be ignored.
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
    check_plain(body)?;
    let text = str::from_utf8(body).map_err(|error| {
        let line = body[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        invalid(format!("the body is in another encoding at line {line}; send it as plain UTF-8"))
    })?;
    Ok(text.trim_start_matches('\u{feff}'))
}

/// Refuses a body whose first bytes show that it has no plain lines.
pub(super) fn check_plain(body: &[u8]) -> Result<()> {
    let cause = match body {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..] => "UTF-16 or UTF-32; send it as plain UTF-8",
        [0x1f, 0x8b, ..] => "compressed; add the header Content-Encoding: gzip",
        [0x28, 0xb5, 0x2f, 0xfd, ..]
        | [b'P', b'K', 3, 4, ..]
        | [0xfd, b'7', b'z', ..]
        | [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..] => "compressed; send it as plain UTF-8",
        _ => return Ok(()),
    };
    Err(invalid(format!("the body is {cause}")))
}

/// Checks whether the body is compressed with gzip. Refuses any other encoding.
pub(super) fn is_gzip(head: &Parts) -> Result<bool> {
    let mut encodings = tokens(&head.headers, "content-encoding");
    encodings.retain(|encoding| encoding != "identity");
    match encodings.join(", ").as_str() {
        "" => Ok(false),
        "gzip" | "x-gzip" => Ok(true),
        other => Err(failure!(415, InvalidRequest, "the body has the encoding {other}; send gzip, or no compression")),
    }
}

/// Adds `bytes` of the broker's budget to the share of a request.
fn reserve(budget: &Arc<Semaphore>, share: &mut Option<OwnedSemaphorePermit>, bytes: usize) -> Result<()> {
    let more = Arc::clone(budget).try_acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX));
    let more = more.map_err(|_| failure!(503, Overloaded, "too many large requests are in flight"))?;
    match share {
        Some(earlier) => earlier.merge(more),
        None => *share = Some(more),
    }
    Ok(())
}
