//! The calling side of the generated stubs.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codegen::StdError;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Extensions, GrpcMethod, Request, Response, Status};

pub(crate) use super::codec::Typed;
use super::codec::{Payload, Untyped, decode};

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
    ready(grpc).await?;
    let path = named(path, request.extensions_mut());
    grpc.unary(request, path, Untyped).await
}

/// Calls a unary method, and decodes its response.
pub(crate) async fn unary<T, Q: Payload, R>(
    grpc: &mut Grpc<T>,
    method: Method<Q, R>,
    request: Request<Q>,
) -> Result<Response<R>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: Send + 'static,
    <T::ResponseBody as http_body::Body>::Error: Into<StdError>,
{
    let (metadata, extensions, message) = request.into_parts();
    let request = Request::<Arc<dyn Payload>>::from_parts(metadata, extensions, Arc::new(message));
    let (metadata, response, extensions) = call(grpc, method.path, request).await?.into_parts();
    Ok(Response::from_parts(metadata, method.decode(response)?, extensions))
}

/// Waits until the transport accepts a call.
pub(crate) async fn ready<T: GrpcService<Body>>(grpc: &mut Grpc<T>) -> Result<(), Status> {
    grpc.ready().await.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))
}

/// Parses the path of a method, and adds the method's name to the extensions of a request, where interceptors read it.
pub(crate) fn named(path: &'static str, extensions: &mut Extensions) -> PathAndQuery {
    let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    extensions.insert(GrpcMethod::new(service, method));
    PathAndQuery::from_static(path)
}

/// Defines the constructors and settings of a client, which are the same for every service.
macro_rules! settings {
    ($client:ident) => {
        /// Returns a client that calls through `inner`.
        pub fn new(inner: T) -> Self {
            Self { inner: tonic::client::Grpc::new(inner) }
        }

        /// Returns a client whose requests have the scheme, authority and path prefix of `origin`.
        pub fn with_origin(inner: T, origin: http::Uri) -> Self {
            Self { inner: tonic::client::Grpc::with_origin(inner, origin) }
        }

        /// Returns a client that passes each request through `interceptor`.
        pub fn with_interceptor<F>(inner: T, interceptor: F) -> $client<InterceptedService<T, F>>
        where
            F: tonic::service::Interceptor,
            T::ResponseBody: Default,
            T: Service<
                    http::Request<tonic::body::Body>,
                    Response = http::Response<<T as tonic::client::GrpcService<tonic::body::Body>>::ResponseBody>,
                >,
            <T as Service<http::Request<tonic::body::Body>>>::Error: Into<StdError> + Send + Sync,
        {
            $client::new(InterceptedService::new(inner, interceptor))
        }

        /// Compresses requests. The server must support the encoding.
        #[must_use]
        pub fn send_compressed(self, encoding: CompressionEncoding) -> Self {
            Self { inner: self.inner.send_compressed(encoding) }
        }

        /// Accepts compressed responses.
        #[must_use]
        pub fn accept_compressed(self, encoding: CompressionEncoding) -> Self {
            Self { inner: self.inner.accept_compressed(encoding) }
        }

        /// Limits the size of a response, in bytes. The default is 4 MiB.
        #[must_use]
        pub fn max_decoding_message_size(self, limit: usize) -> Self {
            Self { inner: self.inner.max_decoding_message_size(limit) }
        }

        /// Limits the size of a request, in bytes. By default there is no limit.
        #[must_use]
        pub fn max_encoding_message_size(self, limit: usize) -> Self {
            Self { inner: self.inner.max_encoding_message_size(limit) }
        }
    };
}

pub(crate) use settings;
