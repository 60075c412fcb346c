//! Calls any unary method by its constant.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use prost::Message;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::StdError;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{GrpcMethod, Request, Response, Status};

use super::Payload;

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
pub async fn call<T>(
    grpc: &mut Grpc<T>,
    path: &'static str,
    mut request: Request<Arc<dyn Payload>>,
) -> Result<Response<Bytes>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: Send + 'static,
    <T::ResponseBody as http_body::Body>::Error: Into<StdError>,
{
    grpc.ready().await.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))?;
    // Interceptors read the method's name from the extensions.
    let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    request.extensions_mut().insert(GrpcMethod::new(service, method));
    grpc.unary(request, PathAndQuery::from_static(path), Untyped).await
}

/// Decodes a message. A malformed one is `INTERNAL`, as in every gRPC library.
fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(malformed)
}

fn malformed(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Sends any message, and receives a message as its bytes.
struct Untyped;

impl Codec for Untyped {
    type Encode = Arc<dyn Payload>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Untyped {
    type Item = Arc<dyn Payload>;
    type Error = Status;

    fn encode(&mut self, message: Self::Item, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.encode_into(buffer);
        Ok(())
    }
}

impl Decoder for Untyped {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
