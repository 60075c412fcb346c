//! A handle to one connection, on which gRPC stubs make calls. It adds the client's token to each call.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http_body::{Frame, SizeHint};
use tidelog_proto::api::grpc::{self, Payload};
use tonic::Status;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::codegen::StdError;
use tonic::codegen::http::{HeaderValue, Request, Response, StatusCode, header};
use tower::{Service, ServiceExt};

use crate::security::credentials::Credentials;
use crate::security::login::refusal;

/// The largest message in either direction, the same as the brokers' limit.
pub(crate) const MESSAGE_BYTES_MAX: usize = 17 * 1024 * 1024;

/// The limit of brokers for the headers of a call.
const HEADER_BYTES_MAX: usize = 16 * 1024;

/// The gRPC status of a call whose credentials are refused.
const UNAUTHENTICATED: &str = "16";

/// A connection to a broker. It opens on first use, and reopens after a failure. Clones share the connection.
#[derive(Clone, Debug)]
pub(crate) struct Channel {
    transport: Transport,
    credentials: Credentials,
    /// Each clone and each call in flight holds a reference, so the count shows whether the connection is in use.
    users: Arc<()>,
}

/// What carries the calls of a channel.
#[derive(Clone, Debug)]
pub(crate) enum Transport {
    Http2(tonic::transport::Channel),
    Embedded(Arc<dyn Link>),
}

/// Carries the calls of a broker's own client to one broker, and authenticates them.
pub trait Link: std::fmt::Debug + Send + Sync {
    /// Makes a call.
    fn call(self: Arc<Self>, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, StdError>>;
}

/// The body of a response. The connection counts as in use until the body is dropped.
struct Counted {
    body: Body,
    _user: Arc<()>,
}

impl Channel {
    pub(crate) fn new(transport: Transport, credentials: Credentials) -> Self {
        Self { transport, credentials, users: Arc::default() }
    }

    /// Calls the unary method at `path`, and returns its encoded response.
    pub(crate) async fn unary(self, path: &'static str, request: Arc<dyn Payload>) -> Result<Bytes, Status> {
        let mut client =
            Grpc::new(self).max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX);
        Ok(grpc::call(&mut client, path, tonic::Request::new(request)).await?.into_inner())
    }

    /// Checks whether another handle exists, or a call is in flight.
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.users) > 1
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Response<Body>, StdError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        // The future of each call waits until the transport is ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Self { transport, credentials, users } = self.clone();
        let transport = match transport {
            Transport::Http2(transport) => transport,
            Transport::Embedded(link) => {
                let counted = |body| Body::new(Counted { body, _user: users });
                return async { Ok(link.call(request).await?.map(counted)) }.boxed();
            }
        };
        async move {
            let token = credentials.for_call(&transport).await?;
            let token_bytes = token.as_ref().map_or(0, |token| token.expose().len());
            let too_long =
                || refusal(format!("the token has {token_bytes} bytes, but all headers of a call must fit 16 KiB"));
            if token_bytes > HEADER_BYTES_MAX {
                return Err(too_long().into());
            }
            if let Some(token) = &token {
                let value = HeaderValue::try_from(format!("Bearer {}", token.expose()));
                let mut value =
                    value.map_err(|_| refusal("the token must be one line of printable ASCII characters"))?;
                value.set_sensitive(true);
                request.headers_mut().insert(header::AUTHORIZATION, value);
            }
            let response = transport.oneshot(request).await?;
            if response.status() == StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE && token.is_some() {
                return Err(too_long().into());
            }
            let is_refused = response.headers().get("grpc-status").is_some_and(|code| code == UNAUTHENTICATED);
            if is_refused && token.is_some_and(|token| credentials.forget_session(&token)) {
                return Err(Status::unavailable("the session has ended; the next attempt logs in again").into());
            }
            Ok(response.map(|body| Body::new(Counted { body, _user: users })))
        }
        .boxed()
    }
}

impl http_body::Body for Counted {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
