//! Writes the client and the server of a gRPC service.
//!
//! They look like tonic's, but pass every call to the module `api::grpc` of `tidelog-proto`. tonic's own stubs compile
//! its framing again for each method, and their `async_trait` makes the compiler check every handler's future from
//! scratch.

use std::cell::RefCell;
use std::rc::Rc;

use prost_build::{Comments, Method, Service, ServiceGenerator};

/// The generator of the stubs. `prost_build` formats its output.
#[derive(Clone, Default)]
pub(crate) struct Stubs {
    /// The services so far. Shared, because `prost_build` takes the generator and does not return it.
    pub(crate) services: Rc<RefCell<Vec<Service>>>,
}

impl ServiceGenerator for Stubs {
    fn generate(&mut self, service: Service, code: &mut String) {
        code.extend([client(&service), server(&service)]);
        self.services.borrow_mut().push(service);
    }
}

fn client(service: &Service) -> String {
    let name = &service.name;
    let module = snake_case(name);
    let docs = docs(&service.comments);
    let unary = service.methods.iter().filter(|method| kind(method) == "unary");
    let constants: String = unary.map(|method| constant(service, method)).collect();
    let methods: String = service.methods.iter().map(|method| client_method(service, method)).collect();
    format!(
        r#"/// The client of `{name}`.
        #[cfg(feature = "client")]
        pub mod {module}_client {{
            use crate::api::grpc::client;
            {constants}
            {docs}
            #[derive(Debug, Clone)]
            pub struct {name}Client<T> {{
                grpc: tonic::client::Grpc<T>,
            }}
            impl<T: client::Transport> {name}Client<T> {{
                /// Creates a client that calls through `transport`.
                pub fn new(transport: T) -> Self {{
                    Self {{ grpc: tonic::client::Grpc::new(transport) }}
                }}
                /// Limits the size of a response. The default is 4 MiB.
                #[must_use]
                pub fn max_decoding_message_size(self, bytes: usize) -> Self {{
                    Self {{ grpc: self.grpc.max_decoding_message_size(bytes) }}
                }}
                /// Limits the size of a request. By default, there is no limit.
                #[must_use]
                pub fn max_encoding_message_size(self, bytes: usize) -> Self {{
                    Self {{ grpc: self.grpc.max_encoding_message_size(bytes) }}
                }}
                {methods}
            }}
        }}
        "#
    )
}

fn constant(service: &Service, method: &Method) -> String {
    let Method { name, proto_name, input_type, output_type, .. } = method;
    let name = name.to_uppercase();
    let path = path(service, method);
    format!(
        "/// The method `{proto_name}`.
        pub const {name}: client::Method<super::{input_type}, super::{output_type}> = client::Method::new({path:?});\n"
    )
}

fn client_method(service: &Service, method: &Method) -> String {
    let Method { name, input_type, output_type, .. } = method;
    let docs = docs(&method.comments);
    let (argument, request) = if method.client_streaming {
        (format!("IntoStreamingRequest<Message = super::{input_type}>"), "request.into_streaming_request()")
    } else {
        (format!("IntoRequest<super::{input_type}>"), "request.into_request()")
    };
    let response = message(output_type, method.server_streaming);
    let call = match kind(method) {
        "unary" => format!("{}.call(&mut self.grpc, {request})", name.to_uppercase()),
        kind => format!("client::{kind}(&mut self.grpc, {:?}, {request})", path(service, method)),
    };
    format!(
        "{docs}
        pub async fn {name}(&mut self, request: impl tonic::{argument})
            -> Result<tonic::Response<{response}>, tonic::Status>
        {{
            {call}.await
        }}\n"
    )
}

fn server(service: &Service) -> String {
    let Service { name, package, proto_name, .. } = service;
    let module = snake_case(name);
    let docs = docs(&service.comments);
    let handlers: String = service.methods.iter().map(handler).collect();
    let routes: String = service.methods.iter().map(|method| route(service, method)).collect();
    format!(
        r#"/// The server of `{name}`.
        #[cfg(feature = "server")]
        pub mod {module}_server {{
            use std::sync::Arc;
            use std::task::{{Context, Poll}};
            use crate::api::grpc::server;
            /// The name of the service in the paths of its calls.
            pub const SERVICE_NAME: &str = "{package}.{proto_name}";
            {docs}
            pub trait {name}: Send + Sync + 'static {{
                {handlers}
            }}
            /// Passes each call to its handler in [`{name}`].
            #[derive(Debug)]
            pub struct {name}Server<T> {{
                service: Arc<T>,
                limits: server::MessageLimits,
            }}
            impl<T> {name}Server<T> {{
                /// Creates a server with the handlers of `service`.
                pub fn new(service: T) -> Self {{
                    Self {{ service: Arc::new(service), limits: server::MessageLimits::default() }}
                }}
                /// Limits the size of a request. The default is 4 MiB.
                #[must_use]
                pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {{
                    self.limits.request_bytes = Some(bytes);
                    self
                }}
                /// Limits the size of a response. By default, there is no limit.
                #[must_use]
                pub fn max_encoding_message_size(mut self, bytes: usize) -> Self {{
                    self.limits.response_bytes = Some(bytes);
                    self
                }}
            }}
            impl<T> Clone for {name}Server<T> {{
                fn clone(&self) -> Self {{
                    Self {{ service: Arc::clone(&self.service), limits: self.limits }}
                }}
            }}
            impl<T> tonic::server::NamedService for {name}Server<T> {{
                const NAME: &'static str = SERVICE_NAME;
            }}
            impl<T: {name}> tonic::codegen::Service<server::HttpRequest> for {name}Server<T> {{
                type Response = server::HttpResponse;
                type Error = std::convert::Infallible;
                type Future = server::Answer;
                fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {{
                    Poll::Ready(Ok(()))
                }}
                fn call(&mut self, request: server::HttpRequest) -> server::Answer {{
                    let service = Arc::clone(&self.service);
                    match request.uri().path() {{
                        {routes}
                        _ => server::unimplemented(),
                    }}
                }}
            }}
        }}
        "#
    )
}

fn handler(method: &Method) -> String {
    let Method { name, proto_name, input_type, output_type, .. } = method;
    let docs = docs(&method.comments);
    let request = message(input_type, method.client_streaming);
    let signature = |response: String| {
        format!(
            "{docs}
            fn {name}(&self, request: tonic::Request<{request}>)
                -> impl Future<Output = Result<tonic::Response<{response}>, tonic::Status>> + Send;\n"
        )
    };
    if !method.server_streaming {
        return signature(message(output_type, false));
    }
    format!(
        "/// The responses of `{proto_name}`.
        type {proto_name}Stream: server::Stream<Item = Result<super::{output_type}, tonic::Status>> + Send + 'static;
        {}",
        signature(format!("Self::{proto_name}Stream"))
    )
}

fn route(service: &Service, method: &Method) -> String {
    let path = path(service, method);
    let kind = kind(method);
    let name = &method.name;
    format!(
        "{path:?} => server::{kind}(request, self.limits, |request| async move {{ service.{name}(request).await }}),\n"
    )
}

/// Returns the name of the functions in `api::grpc` that make and serve a call of this kind.
const fn kind(method: &Method) -> &'static str {
    match (method.client_streaming, method.server_streaming) {
        (false, false) => "unary",
        (false, true) => "server_streaming",
        (true, false) => "client_streaming",
        (true, true) => "streaming",
    }
}

/// Returns the type in which a message, or a stream of them, is received.
fn message(name: &str, is_stream: bool) -> String {
    if is_stream { format!("tonic::Streaming<super::{name}>") } else { format!("super::{name}") }
}

fn path(service: &Service, method: &Method) -> String {
    format!("/{}.{}/{}", service.package, service.proto_name, method.proto_name)
}

fn docs(comments: &Comments) -> String {
    let mut docs = String::new();
    comments.append_with_indent(0, &mut docs);
    docs
}

/// Turns `TraceService` into `trace_service`.
fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}
