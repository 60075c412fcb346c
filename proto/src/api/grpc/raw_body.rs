//! Lets HTTP bodies bypass the generated gRPC code, which would copy every batch. That code sees a request or response
//! without messages, and the real body is carried as an extension.

use std::mem;
use std::sync::{Arc, Mutex};

use tonic::body::Body;
use tonic::codegen::http;
use tonic::{Request, Response};

/// A body carried as an extension. Extensions must be cloneable but bodies are not, so clones share one body, and only
/// the first `take` returns it.
#[derive(Clone)]
struct RawBody(Arc<Mutex<Option<Body>>>);

impl RawBody {
    fn new(body: Body) -> Self {
        Self(Arc::new(Mutex::new(Some(body))))
    }

    fn take(self) -> Option<Body> {
        self.0.lock().ok()?.take()
    }
}

/// Creates a response with this body. The generated gRPC code sees only the empty placeholder `nothing`.
pub fn response<T>(body: Body, nothing: T) -> Response<T> {
    let mut response = Response::new(nothing);
    response.extensions_mut().insert(RawBody::new(body));
    response
}

/// The calls whose requests carry batches.
const PATHS: [&str; 2] = ["/tidelog.v1.Broker/Produce", "/tidelog.peer.v1.Peer/Link"];

/// Moves the body of a `Produce` or `Link` request to its extensions.
pub fn detach(mut request: http::Request<Body>) -> http::Request<Body> {
    if PATHS.contains(&request.uri().path()) {
        let body = mem::take(request.body_mut());
        request.extensions_mut().insert(RawBody::new(body));
    }
    request
}

/// Returns the body of a request from its extensions.
pub fn of_request<T>(request: &mut Request<T>) -> Option<Body> {
    request.extensions_mut().remove::<RawBody>().and_then(RawBody::take)
}

/// Restores the body of a response from its extensions.
pub fn attach(mut response: http::Response<Body>) -> http::Response<Body> {
    let own = response.extensions_mut().remove::<RawBody>();
    match own.and_then(RawBody::take) {
        Some(body) => response.map(|_| body),
        None => response,
    }
}
