//! Sends requests over pooled connections.

use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use object_store::client::{
    HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use reqwest::redirect::Policy;
use reqwest::{Client, Url};

use crate::progress::Progress;
use crate::store_config::{OpenError, variable};

/// Leaves time to try another address of the store.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Short, so that the client usually closes an idle connection before the server does.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const IDLE_CONNECTIONS_MAX: usize = 64;

/// How much is sent between two reports of progress.
const STEP_BYTES: usize = 64 << 10;

pub(crate) fn client(mut tls: rustls::ClientConfig) -> Result<HttpClient, OpenError> {
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    let builder = || {
        Client::builder()
            .tls_backend_preconfigured(tls.clone())
            .redirect(Policy::none())
            .user_agent(concat!("tidelog/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
    };
    let failed = |error: reqwest::Error| OpenError::Client { cause: error.to_string() };
    let direct = builder().no_proxy().build().map_err(failed)?;
    // The library applies `*` only to names, not to addresses.
    let is_exempt = ["NO_PROXY", "no_proxy"].iter().any(|name| variable(name).as_deref() == Some("*"));
    let proxied = if is_exempt { direct.clone() } else { builder().build().map_err(failed)? };
    Ok(HttpClient::new(Network { direct, proxied }))
}

pub(super) fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[derive(Debug)]
struct Network {
    direct: Client,
    /// Follows `HTTPS_PROXY` and `NO_PROXY`.
    proxied: Client,
}

#[async_trait]
impl HttpService for Network {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut head, body) = request.into_parts();
        let progress = head.extensions.remove::<Progress>().unwrap_or_default();
        let rest = body.collect().await?.to_bytes();
        if !head.method.is_safe() {
            // Some servers demand the length of an empty body too.
            head.headers.insert(http::header::CONTENT_LENGTH, rest.len().into());
        }
        let request = http::Request::from_parts(head, reqwest::Body::wrap(Upload { rest, progress }));
        let request = reqwest::Request::try_from(request).map_err(without_url)?;
        // A proxy would see the credentials in a plain request, and has a loopback of its own.
        let is_direct = request.url().scheme() != "https" || is_loopback(request.url());
        let client = if is_direct { &self.direct } else { &self.proxied };
        let response = http::Response::from(client.execute(request).await.map_err(without_url)?);
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(without_url))))
    }
}

/// The URL of a request for credentials contains a token.
fn without_url(error: reqwest::Error) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, error.without_url())
}

/// A body that reports progress whenever the connection takes more of it.
struct Upload {
    rest: Bytes,
    progress: Progress,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.progress.report();
        let length = self.rest.len().min(STEP_BYTES);
        Poll::Ready((length > 0).then(|| Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}
