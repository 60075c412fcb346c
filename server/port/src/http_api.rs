//! What gRPC and the HTTP API share: the limit of headers, bearer tokens, and one HTTP/2 server.
//!
//! That server passes the HTTP/2 requests below `/v1/` to the HTTP API. Browsers choose HTTP/2.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::{BoxFuture, Either, FutureExt};
use http::{HeaderMap, header};
use http::{Request, Response};
use tidelog_broker::access::gate::{Gate, Requirement};
use tidelog_broker::connections::Caller;
use tonic::body::Body;
use tower::Service;

/// The start of all paths of the HTTP API. No gRPC service has this name.
pub const PATH: &str = "/v1/";

/// The HTTP API. It authenticates and limits its requests itself.
#[derive(Clone)]
pub struct HttpApi(pub Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>);

/// A gRPC service with the HTTP API beside it, unless the config `http_api` is off.
#[derive(Clone)]
pub struct WithHttpApi<S>(pub Option<HttpApi>, pub S);

impl<S: Service<Request<Body>, Response = Response<Body>, Error: 'static>> Service<Request<Body>> for WithHttpApi<S> {
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.1.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // No request at the port for pages reaches gRPC. A broker has that port only with the API.
        let is_for_api = request.uri().path().starts_with(PATH)
            || request.extensions().get::<Caller>().is_some_and(|caller| caller.origin.is_of_page_port);
        match self.0.as_ref().filter(|_| is_for_api) {
            Some(HttpApi(serve)) => Either::Right(serve(request).map(Ok).boxed()),
            None => Either::Left(self.1.call(request)),
        }
    }
}

/// Maximum size of request headers, as HTTP/2 counts it. A typical call has a few hundred bytes.
pub const HEADER_BYTES_MAX: u32 = 16 * 1024;

/// Returns the token in the header `authorization`. An open cluster ignores what is not meant for it: a proxy may have
/// put its own credentials there, and a user may still have the session of an earlier cluster at the same address.
pub fn bearer_token<'a>(gate: &Gate, headers: &'a HeaderMap) -> Option<&'a str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let (token, has_users) = (token.trim(), !gate.security().borrow().users.is_empty());
    let is_meant = has_users && token.starts_with(tidelog_broker::access::tokens::PREFIX)
        || gate.config.accepts_jwts()
        || gate.requirement() == Requirement::Login;
    (scheme.eq_ignore_ascii_case("bearer") && is_meant).then_some(token)
}
