//! Writes the client and the server of a gRPC service. They have the same interface as those of tonic's generator, but
//! leave the work to `tidelog_proto::api::grpc`, which compiles all unary calls once.

use prost_build::{Comments, Method, Service, ServiceGenerator};

/// The generator of the stubs. `prost_build` formats its output.
pub(crate) struct Stubs;

impl ServiceGenerator for Stubs {
    fn generate(&mut self, service: Service, code: &mut String) {
        *code += &client(&service);
        *code += &server(&service);
    }
}

fn client(service: &Service) -> String {
    let (name, module, docs) = (&service.name, snake_case(&service.name), docs(&service.comments));
    let (constants, methods) = (each(service, constant), each(service, client_method));
    format!(
        r#"/// The client of the service `{name}`.
        #[cfg(feature = "client")]
        pub mod {module}_client {{
            use tonic::codegen::*;
            use crate::api::grpc::client;
            {constants}
            {docs}
            #[derive(Debug, Clone)]
            pub struct {name}Client<T> {{ inner: tonic::client::Grpc<T> }}
            impl<T> {name}Client<T>
            where
                T: tonic::client::GrpcService<tonic::body::Body>,
                T::Error: Into<StdError>,
                T::ResponseBody: Body<Data = Bytes> + Send + 'static,
                <T::ResponseBody as Body>::Error: Into<StdError> + Send,
            {{
                client::settings!({name}Client);
                {methods}
            }}
        }}
        "#
    )
}

/// Returns the constant of a unary method, and nothing for a stream.
fn constant(service: &Service, method: &Method) -> String {
    if kind(method) != "unary" {
        return String::new();
    }
    let Method { name, proto_name, input_type, output_type, .. } = method;
    let (name, path) = (name.to_uppercase(), path(service, method));
    format!(
        "/// The method `{proto_name}`.
        pub const {name}: client::Method<super::{input_type}, super::{output_type}> = client::Method::new({path:?});"
    )
}

fn client_method(service: &Service, method: &Method) -> String {
    let Method { name, input_type, output_type, .. } = method;
    let (request, conversion) = if method.client_streaming {
        (format!("IntoStreamingRequest<Message = super::{input_type}>"), "into_streaming_request")
    } else {
        (format!("IntoRequest<super::{input_type}>"), "into_request")
    };
    let (docs, path) = (docs(&method.comments), path(service, method));
    let body = match kind(method) {
        "unary" => format!("client::unary(&mut self.inner, {}, request.into_request()).await", name.to_uppercase()),
        kind => format!(
            "client::ready(&mut self.inner).await?;
            let mut request = request.{conversion}();
            let path = client::named({path:?}, request.extensions_mut());
            self.inner.{kind}(request, path, client::Typed::default()).await"
        ),
    };
    let response = received(output_type, method.server_streaming);
    format!(
        "{docs} pub async fn {name}(&mut self, request: impl tonic::{request})
            -> tonic::Result<tonic::Response<{response}>> {{
            {body}
        }}"
    )
}

fn server(service: &Service) -> String {
    let Service { name, proto_name, package, .. } = service;
    let (module, docs) = (snake_case(name), docs(&service.comments));
    let (methods, routes) = (each(service, trait_method), each(service, route));
    format!(
        r#"/// The server of the service `{name}`.
        #[cfg(feature = "server")]
        pub mod {module}_server {{
            use tonic::codegen::*;
            use crate::api::grpc::server;
            /// The full name of the service.
            pub const SERVICE_NAME: &str = "{package}.{proto_name}";
            {docs}
            #[async_trait]
            pub trait {name}: Send + Sync + 'static {{ {methods} }}
            server::define!({name}Server, {name});
            fn route<T: {name}>(call: server::Call<T>) -> server::Answer {{
                match call.request.uri().path() {{
                    {routes}
                    _ => server::unimplemented(),
                }}
            }}
        }}
        "#
    )
}

fn trait_method(_: &Service, method: &Method) -> String {
    let Method { name, proto_name, input_type, output_type, .. } = method;
    let (stream, response) = if method.server_streaming {
        let stream = format!(
            "/// The responses of `{proto_name}`.
            type {proto_name}Stream: tokio_stream::Stream<Item = tonic::Result<super::{output_type}>> + Send + 'static;"
        );
        (stream, format!("Self::{proto_name}Stream"))
    } else {
        (String::new(), format!("super::{output_type}"))
    };
    let (docs, request) = (docs(&method.comments), received(input_type, method.client_streaming));
    format!(
        "{stream}
        {docs} async fn {name}(&self, request: tonic::Request<{request}>)
            -> tonic::Result<tonic::Response<{response}>>;"
    )
}

fn route(service: &Service, method: &Method) -> String {
    format!(
        "{:?} => call.{}(|service, request| service.{}(request)),",
        path(service, method),
        kind(method),
        method.name
    )
}

/// Joins the code for all methods of a service.
fn each(service: &Service, code: fn(&Service, &Method) -> String) -> String {
    service.methods.iter().map(|method| code(service, method) + "\n").collect()
}

/// Returns the name of tonic's function for this kind of method.
const fn kind(method: &Method) -> &'static str {
    match (method.client_streaming, method.server_streaming) {
        (false, false) => "unary",
        (true, false) => "client_streaming",
        (false, true) => "server_streaming",
        (true, true) => "streaming",
    }
}

fn path(service: &Service, method: &Method) -> String {
    format!("/{}.{}/{}", service.package, service.proto_name, method.proto_name)
}

/// Returns the type in which one message or a stream of messages arrives.
fn received(message: &str, is_stream: bool) -> String {
    if is_stream { format!("tonic::Streaming<super::{message}>") } else { format!("super::{message}") }
}

fn docs(comments: &Comments) -> String {
    let mut docs = String::new();
    comments.append_with_indent(0, &mut docs);
    docs
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}
