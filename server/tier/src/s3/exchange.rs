//! Bounds each request in time and memory. `object_store` sees only complete, successful responses.

use async_trait::async_trait;
use http::StatusCode;
use http::header::RANGE;
use http_body::Body as _;
use http_body_util::BodyExt as _;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};

use super::failure::Failure;
use crate::progress::Progress;

/// Holds a page of 1,000 keys of the greatest length.
const DOCUMENT_BYTES_MAX: usize = 8 << 20;
const ERROR_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug)]
pub(super) struct Exchange {
    /// Reports the progress of an upload to the [`Progress`] among the request's extensions.
    pub(super) network: HttpClient,
}

impl HttpConnector for Exchange {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Exchange {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let progress = Progress::default();
        request.extensions_mut().insert(progress.clone());
        Ok(progress.watch(self.send(request, &progress)).await.unwrap_or(Err(Failure::TimedOut))?)
    }
}

impl Exchange {
    async fn send(&self, request: HttpRequest, progress: &Progress) -> Result<HttpResponse, Failure> {
        let range_bytes = range_bytes(&request);
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));
        let (head, body) = self.network.execute(request).await?.into_parts();
        progress.report();
        if !head.status.is_success() {
            let body = match read(body, ERROR_BYTES_MAX, progress).await {
                Err(Failure::Malformed { .. }) => Vec::new(),
                result => result?,
            };
            return Err(Failure::refused(&head, &body));
        }
        if range_bytes.is_some() && head.status != StatusCode::PARTIAL_CONTENT {
            return Err(Failure::Malformed { cause: "the server ignores the range of a request" });
        }
        let body = read(body, range_bytes.unwrap_or(DOCUMENT_BYTES_MAX), progress).await?;
        // The library takes any other document for an empty listing.
        if is_listing && !String::from_utf8_lossy(&body).contains("ListBucketResult") {
            return Err(Failure::Malformed { cause: "the body is no listing of a bucket" });
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

fn range_bytes(request: &HttpRequest) -> Option<usize> {
    let (first, last) = request.headers().get(RANGE)?.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
    let length = last.parse::<u64>().ok()?.checked_sub(first.parse().ok()?)? + 1;
    Some(usize::try_from(length).unwrap_or(usize::MAX))
}

/// Copies a body into a buffer of its exact size, which keeps no buffer of the connection alive.
async fn read(mut body: HttpResponseBody, bytes_max: usize, progress: &Progress) -> Result<Vec<u8>, Failure> {
    const TOO_LARGE: Failure = Failure::Malformed { cause: "the body is too large" };
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let mut bytes = Vec::new();
    if announced > bytes_max || bytes.try_reserve_exact(announced).is_err() {
        return Err(TOO_LARGE);
    }
    while let Some(frame) = body.frame().await {
        let Ok(piece) = frame?.into_data() else { continue };
        if piece.len() > bytes_max - bytes.len() || bytes.try_reserve_exact(piece.len()).is_err() {
            return Err(TOO_LARGE);
        }
        bytes.extend_from_slice(&piece);
        progress.report();
    }
    Ok(bytes)
}
