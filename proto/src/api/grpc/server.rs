//! Serves one call with its handler. The generated servers choose the handler by the call's path.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use prost::Message;
use tonic::body::Body;
use tonic::codec::Codec;
pub use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::{Service, http};
use tonic::server::Grpc;
use tonic::{Request, Response, Status, Streaming};

use super::Payload;
use super::codec::{BytesCodec, Untyped, decode};

/// A call as it arrives.
pub type HttpRequest = http::Request<Body>;

/// The response to a call. A failure is a status in it.
pub type HttpResponse = http::Response<Body>;

/// The future that serves a call.
pub type Answer = Pin<Box<dyn Future<Output = Result<HttpResponse, Infallible>> + Send>>;

type UntypedReply = Pin<Box<dyn Future<Output = Result<Response<Arc<dyn Payload>>, Status>> + Send>>;

/// The largest messages of a service. `None` stands for tonic's default.
#[derive(Clone, Copy, Debug, Default)]
pub struct MessageLimits {
    /// The limit of a request.
    pub request_bytes: Option<usize>,
    /// The limit of a response.
    pub response_bytes: Option<usize>,
}

impl MessageLimits {
    fn grpc<C: Codec>(self, codec: C) -> Grpc<C> {
        Grpc::new(codec).apply_max_message_size_config(self.request_bytes, self.response_bytes)
    }
}

/// Serves a call with one request and one response.
pub fn unary<Q, R, F>(
    request: HttpRequest,
    limits: MessageLimits,
    handler: impl FnOnce(Request<Q>) -> F + Send + 'static,
) -> Answer
where
    Q: Message + Default + 'static,
    R: Message + 'static,
    F: Future<Output = Result<Response<R>, Status>> + Send,
{
    let untyped = |request: Request<Bytes>| -> UntypedReply {
        Box::pin(async move {
            let (metadata, extensions, message) = request.into_parts();
            let response = handler(Request::from_parts(metadata, extensions, decode(message)?)).await?;
            Ok(response.map(|message| Arc::new(message) as _))
        })
    };
    untyped_unary(request, limits, Box::new(untyped))
}

/// Is not generic, so that tonic's framing is compiled once for all unary calls.
fn untyped_unary(
    request: HttpRequest,
    limits: MessageLimits,
    handler: Box<dyn FnOnce(Request<Bytes>) -> UntypedReply + Send>,
) -> Answer {
    Box::pin(async move { Ok(limits.grpc(Untyped).unary(Handler(Some(handler)), request).await) })
}

/// Serves a call with one request and a stream of responses.
pub fn server_streaming<Q, R, S, F>(
    request: HttpRequest,
    limits: MessageLimits,
    handler: impl FnOnce(Request<Q>) -> F + Send + 'static,
) -> Answer
where
    Q: Message + Default + 'static,
    R: Message + 'static,
    S: Stream<Item = Result<R, Status>> + Send + 'static,
    F: Future<Output = Result<Response<S>, Status>> + Send + 'static,
{
    let mut grpc = limits.grpc(BytesCodec::<R, Q>::default());
    Box::pin(async move { Ok(grpc.server_streaming(Handler(Some(handler)), request).await) })
}

/// Serves a call with a stream of requests and one response.
pub fn client_streaming<Q, R, F>(
    request: HttpRequest,
    limits: MessageLimits,
    handler: impl FnOnce(Request<Streaming<Q>>) -> F + Send + 'static,
) -> Answer
where
    Q: Message + Default + 'static,
    R: Message + 'static,
    F: Future<Output = Result<Response<R>, Status>> + Send + 'static,
{
    let mut grpc = limits.grpc(BytesCodec::<R, Q>::default());
    Box::pin(async move { Ok(grpc.client_streaming(Handler(Some(handler)), request).await) })
}

/// Serves a call with a stream in each direction.
pub fn streaming<Q, R, S, F>(
    request: HttpRequest,
    limits: MessageLimits,
    handler: impl FnOnce(Request<Streaming<Q>>) -> F + Send + 'static,
) -> Answer
where
    Q: Message + Default + 'static,
    R: Message + 'static,
    S: Stream<Item = Result<R, Status>> + Send + 'static,
    F: Future<Output = Result<Response<S>, Status>> + Send + 'static,
{
    let mut grpc = limits.grpc(BytesCodec::<R, Q>::default());
    Box::pin(async move { Ok(grpc.streaming(Handler(Some(handler)), request).await) })
}

/// Answers a call of a method that the service does not have.
pub fn unimplemented() -> Answer {
    Box::pin(async { Ok(Status::unimplemented("").into_http()) })
}

/// The handler of one call, as the service that tonic takes.
struct Handler<H>(Option<H>);

impl<H, Q, R, F> Service<Request<Q>> for Handler<H>
where
    H: FnOnce(Request<Q>) -> F,
    F: Future<Output = Result<Response<R>, Status>>,
{
    type Response = Response<R>;
    type Error = Status;
    type Future = F;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Q>) -> F {
        self.0.take().expect("tonic calls a service once for each request")(request)
    }
}
