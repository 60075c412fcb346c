//! Single HTTP and HTTPS requests to other servers: webhooks, and issuers of JWTs.

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
pub(crate) mod tls;

use std::error::Error;
use std::{env, io, iter};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use reqwest::Client;
use reqwest::redirect::{Action, Attempt, Policy};
use tidelog_raft::blocking;

const REDIRECTS_MAX: usize = 5;

/// Sends a request with an absolute URI on a new connection, and returns the status and the body of the response.
/// `bytes_max` limits the body; with 0, it is not read. No error contains the path of the URI, which may be secret.
pub(crate) async fn send(request: Request<Bytes>, bytes_max: usize) -> io::Result<(StatusCode, Bytes)> {
    let request = reqwest::Request::try_from(request).map_err(explained)?;
    let is_https = request.url().scheme() == "https";
    // A redirect would turn a POST into a GET, whose success would hide that the body was not delivered.
    let redirects = if request.method() == Method::GET { Policy::custom(follow) } else { Policy::none() };
    let mut builder = Client::builder().redirect(redirects).https_only(is_https).referer(false);
    // The library applies `*` only to names, not to addresses.
    let is_exempt = ["NO_PROXY", "no_proxy"].iter().any(|name| env::var(name).is_ok_and(|hosts| hosts.trim() == "*"));
    if !is_https || is_exempt || matches!(request.url().host_str(), Some("localhost" | "127.0.0.1" | "[::1]")) {
        // A proxy would see the token in a plain request, and has a loopback of its own.
        builder = builder.no_proxy();
    }
    let client = blocking(move || {
        #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
        let builder = builder.tls_backend_preconfigured(tls::config(is_https)?);
        builder.build().map_err(explained)
    });
    let response = client.await??.execute(request).await.map_err(explained)?;
    let (head, body) = Response::from(response).into_parts();
    if bytes_max == 0 {
        return Ok((head.status, Bytes::new()));
    }
    Ok((
        head.status,
        Limited::new(body.map_err(explained), bytes_max).collect().await.map_err(io::Error::other)?.to_bytes(),
    ))
}

fn follow(redirect: Attempt<'_>) -> Action {
    if redirect.url().scheme() != "https" {
        redirect.error("the server redirects to an address without https")
    } else if redirect.previous().len() > REDIRECTS_MAX {
        redirect.error("the server redirects too often")
    } else {
        redirect.follow()
    }
}

/// Returns an error with its causes, and without its URL.
fn explained(error: reqwest::Error) -> io::Error {
    let error = error.without_url();
    let causes = iter::successors(Some(error.source().unwrap_or(&error)), |cause| (*cause).source());
    io::Error::other(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
}
