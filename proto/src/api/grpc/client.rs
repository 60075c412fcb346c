//! Makes the calls of the generated clients, and calls any unary method by its constant.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codegen::StdError;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};

use super::Payload;
use super::codec::{BytesCodec, Untyped, decode};

/// What carries the calls of a client, such as tonic's `Channel`.
pub trait Transport: GrpcService<Body, ResponseBody: Send + 'static + http_body::Body<Error: Into<StdError>>> {}

impl<T> Transport for T where T: GrpcService<Body, ResponseBody: Send + 'static + http_body::Body<Error: Into<StdError>>>
{}

/// A unary method with requests of type `Q` and responses of type `R`. The module of each client has a constant for
/// each of its unary methods.
pub struct Method<Q, R> {
    path: &'static str,
    decode: fn(Bytes) -> Result<R, Status>,
    request: PhantomData<fn(Q)>,
}

impl<Q, R> Method<Q, R> {
    pub(crate) const fn new(path: &'static str) -> Self
    where
        R: Message + Default,
    {
        Self { path, decode, request: PhantomData }
    }

    /// Returns the path of the method, such as `/tidelog.v1.Broker/Metadata`.
    #[must_use]
    pub const fn path(&self) -> &'static str {
        self.path
    }

    /// Decodes the response that [`call`] has returned.
    ///
    /// # Errors
    /// `INTERNAL` if the response is malformed.
    pub fn decode(&self, response: Bytes) -> Result<R, Status> {
        (self.decode)(response)
    }

    pub(crate) async fn call(&self, grpc: &mut Grpc<impl Transport>, request: Request<Q>) -> Result<Response<R>, Status>
    where
        Q: Payload,
    {
        let response = call(grpc, self.path, request.map(|message| Arc::new(message) as _)).await?;
        let (metadata, message, extensions) = response.into_parts();
        Ok(Response::from_parts(metadata, self.decode(message)?, extensions))
    }
}

impl<Q, R> fmt::Debug for Method<Q, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.path)
    }
}

/// Calls the unary method at `path`, and returns its encoded response.
///
/// # Errors
/// If the call fails.
///
/// # Panics
/// If `path` is not the path of a URI.
pub async fn call(
    grpc: &mut Grpc<impl Transport>,
    path: &'static str,
    request: Request<Arc<dyn Payload>>,
) -> Result<Response<Bytes>, Status> {
    ready(grpc).await?;
    grpc.unary(request, PathAndQuery::from_static(path), Untyped).await
}

pub(crate) async fn server_streaming<Q: Message + 'static, R: Message + Default + 'static>(
    grpc: &mut Grpc<impl Transport>,
    path: &'static str,
    request: Request<Q>,
) -> Result<Response<Streaming<R>>, Status> {
    ready(grpc).await?;
    grpc.server_streaming(request, PathAndQuery::from_static(path), BytesCodec::default()).await
}

pub(crate) async fn client_streaming<Q: Message + 'static, R: Message + Default + 'static>(
    grpc: &mut Grpc<impl Transport>,
    path: &'static str,
    request: Request<impl Stream<Item = Q> + Send + 'static>,
) -> Result<Response<R>, Status> {
    ready(grpc).await?;
    grpc.client_streaming(request, PathAndQuery::from_static(path), BytesCodec::default()).await
}

pub(crate) async fn streaming<Q: Message + 'static, R: Message + Default + 'static>(
    grpc: &mut Grpc<impl Transport>,
    path: &'static str,
    request: Request<impl Stream<Item = Q> + Send + 'static>,
) -> Result<Response<Streaming<R>>, Status> {
    ready(grpc).await?;
    grpc.streaming(request, PathAndQuery::from_static(path), BytesCodec::default()).await
}

async fn ready(grpc: &mut Grpc<impl Transport>) -> Result<(), Status> {
    grpc.ready().await.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))
}
