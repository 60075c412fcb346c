//! The serving side of the generated stubs.

use std::convert::Infallible;
use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use prost::Message;
use tonic::body::Body;
use tonic::codec::{Codec, EnabledCompressionEncodings};
use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::Grpc;
use tonic::{Request, Response, Status, Streaming};

use super::codec::{Payload, Typed, Untyped, decode};

/// The HTTP response to a call.
pub(crate) type Answer = BoxFuture<http::Response<Body>, Infallible>;

/// A method of the service `T`.
type Method<T, Q, R> =
    for<'a> fn(&'a T, Request<Q>) -> Pin<Box<dyn Future<Output = Result<Response<R>, Status>> + Send + 'a>>;

/// The compression and the size limits of a server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Settings {
    pub(crate) accepted_encodings: EnabledCompressionEncodings,
    pub(crate) sent_encodings: EnabledCompressionEncodings,
    pub(crate) request_bytes_max: Option<usize>,
    pub(crate) response_bytes_max: Option<usize>,
}

impl Settings {
    fn grpc<C: Codec>(self, codec: C) -> Grpc<C> {
        Grpc::new(codec)
            .apply_compression_config(self.accepted_encodings, self.sent_encodings)
            .apply_max_message_size_config(self.request_bytes_max, self.response_bytes_max)
    }
}

/// A call that the service `T` has received. Each function serves it with one kind of method.
pub(crate) struct Call<T> {
    pub(crate) service: Arc<T>,
    pub(crate) settings: Settings,
    pub(crate) request: http::Request<Body>,
}

impl<T: Send + Sync + 'static> Call<T> {
    pub(crate) fn unary<Q: Message + Default + 'static, R: Payload>(self, method: Method<T, Q, R>) -> Answer {
        let Self { service, settings, request } = self;
        let handle = move |request: Request<Bytes>| -> BoxFuture<Response<Arc<dyn Payload>>, Status> {
            Box::pin(async move {
                let (metadata, extensions, message) = request.into_parts();
                let request = Request::from_parts(metadata, extensions, decode(message)?);
                let (metadata, message, extensions) = method(&service, request).await?.into_parts();
                Ok(Response::<Arc<dyn Payload>>::from_parts(metadata, Arc::new(message), extensions))
            })
        };
        serve(settings, Handler(Some(Box::new(handle))), request)
    }

    pub(crate) fn client_streaming<Q, R>(self, method: Method<T, Streaming<Q>, R>) -> Answer
    where
        Q: Message + Default + 'static,
        R: Message + 'static,
    {
        let (mut grpc, handler) = (self.settings.grpc(Typed::<R, Q>::default()), Handler::new(self.service, method));
        Box::pin(async move { Ok(grpc.client_streaming(handler, self.request).await) })
    }

    pub(crate) fn server_streaming<Q, R, S>(self, method: Method<T, Q, S>) -> Answer
    where
        Q: Message + Default + 'static,
        R: Message + 'static,
        S: Stream<Item = Result<R, Status>> + Send + 'static,
    {
        let (mut grpc, handler) = (self.settings.grpc(Typed::<R, Q>::default()), Handler::new(self.service, method));
        Box::pin(async move { Ok(grpc.server_streaming(handler, self.request).await) })
    }

    pub(crate) fn streaming<Q, R, S>(self, method: Method<T, Streaming<Q>, S>) -> Answer
    where
        Q: Message + Default + 'static,
        R: Message + 'static,
        S: Stream<Item = Result<R, Status>> + Send + 'static,
    {
        let (mut grpc, handler) = (self.settings.grpc(Typed::<R, Q>::default()), Handler::new(self.service, method));
        Box::pin(async move { Ok(grpc.streaming(handler, self.request).await) })
    }
}

/// Serves a call of any unary method.
fn serve(settings: Settings, handler: Handler<Bytes, Arc<dyn Payload>>, request: http::Request<Body>) -> Answer {
    Box::pin(async move { Ok(settings.grpc(Untyped).unary(handler, request).await) })
}

/// Answers a call of a method that the service does not have.
pub(crate) fn unimplemented() -> Answer {
    Box::pin(ready(Ok(Status::unimplemented("").into_http())))
}

type Handle<Q, R> = Box<dyn FnOnce(Request<Q>) -> BoxFuture<Response<R>, Status> + Send>;

/// Passes the request of one call to its method. Empty once it has done so.
struct Handler<Q, R>(Option<Handle<Q, R>>);

impl<Q: Send + 'static, R: 'static> Handler<Q, R> {
    fn new<T: Send + Sync + 'static>(service: Arc<T>, method: Method<T, Q, R>) -> Self {
        Self(Some(Box::new(move |request| Box::pin(async move { method(&service, request).await }))))
    }
}

impl<Q, R> Service<Request<Q>> for Handler<Q, R> {
    type Response = Response<R>;
    type Error = Status;
    type Future = BoxFuture<Response<R>, Status>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        self.0.take().expect("a call has one request")(request)
    }
}

/// Defines the server of a service. The generated code adds its function `route`.
macro_rules! define {
    ($server:ident, $service:ident) => {
        /// Serves an implementation of the service over HTTP/2.
        #[derive(Debug)]
        pub struct $server<T> {
            inner: Arc<T>,
            settings: server::Settings,
        }

        impl<T> $server<T> {
            /// Returns a server for `inner`.
            pub fn new(inner: T) -> Self {
                Self::from_arc(Arc::new(inner))
            }

            /// Returns a server for a shared implementation.
            pub fn from_arc(inner: Arc<T>) -> Self {
                Self { inner, settings: server::Settings::default() }
            }

            /// Returns a server that passes each request through `interceptor`.
            pub fn with_interceptor<F>(inner: T, interceptor: F) -> InterceptedService<Self, F>
            where
                F: tonic::service::Interceptor,
            {
                InterceptedService::new(Self::new(inner), interceptor)
            }

            /// Accepts compressed requests.
            #[must_use]
            pub fn accept_compressed(mut self, encoding: CompressionEncoding) -> Self {
                self.settings.accepted_encodings.enable(encoding);
                self
            }

            /// Compresses responses, if the client supports the encoding.
            #[must_use]
            pub fn send_compressed(mut self, encoding: CompressionEncoding) -> Self {
                self.settings.sent_encodings.enable(encoding);
                self
            }

            /// Limits the size of a request, in bytes. The default is 4 MiB.
            #[must_use]
            pub fn max_decoding_message_size(mut self, limit: usize) -> Self {
                self.settings.request_bytes_max = Some(limit);
                self
            }

            /// Limits the size of a response, in bytes. By default there is no limit.
            #[must_use]
            pub fn max_encoding_message_size(mut self, limit: usize) -> Self {
                self.settings.response_bytes_max = Some(limit);
                self
            }
        }

        impl<T: $service, B> Service<http::Request<B>> for $server<T>
        where
            B: Body<Data = Bytes> + Send + 'static,
            B::Error: Into<StdError> + Send + 'static,
        {
            type Response = http::Response<tonic::body::Body>;
            type Error = std::convert::Infallible;
            type Future = BoxFuture<Self::Response, Self::Error>;

            fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
                Poll::Ready(Ok(()))
            }

            fn call(&mut self, request: http::Request<B>) -> Self::Future {
                let request = request.map(tonic::body::Body::new);
                route(server::Call { service: Arc::clone(&self.inner), settings: self.settings, request })
            }
        }

        impl<T> Clone for $server<T> {
            fn clone(&self) -> Self {
                Self { inner: Arc::clone(&self.inner), settings: self.settings }
            }
        }

        impl<T> tonic::server::NamedService for $server<T> {
            const NAME: &'static str = SERVICE_NAME;
        }
    };
}

pub(crate) use define;
