//! Passes the HTTP/2 requests below `/v1/` to the HTTP API. Browsers choose HTTP/2, so they reach the gRPC server.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::{BoxFuture, Either, FutureExt};
use http::{Request, Response};
use tidelog_broker::data_plane::DataPlane;
use tonic::body::Body;
use tower::Service;

/// The start of all paths of the HTTP API. No gRPC service has this name.
pub const PATH: &str = "/v1/";

/// The HTTP API, as an extension of the data plane. It authenticates and limits its requests itself.
pub struct HttpApi(pub Box<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>);

/// A gRPC service with the HTTP API beside it.
#[derive(Clone)]
pub(crate) struct WithHttpApi<S>(pub(crate) Arc<DataPlane>, pub(crate) S);

impl<S: Service<Request<Body>, Response = Response<Body>, Error: 'static>> Service<Request<Body>> for WithHttpApi<S> {
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.1.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match request.uri().path().starts_with(PATH).then(|| self.0.extensions.get::<HttpApi>()).flatten() {
            Some(HttpApi(serve)) => Either::Right(serve(request).map(Ok).boxed()),
            None => Either::Left(self.1.call(request)),
        }
    }
}
