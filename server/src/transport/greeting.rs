//! Points HTTP/1 clients on the main port to the HTTP port, to help users find their mistake. While the HTTP API is
//! on, it takes their connections, and uses the same text for paths that are not its own.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::uri::Authority;
use http::{HeaderMap, Response, StatusCode, header};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tidelog_broker::connections::{ByteStream, Caller, Head, Listener};
use tokio::time::timeout;

/// How long an HTTP/1 client may take to send its request and read the response.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Responds to one HTTP/1 request of each connection with this address of the HTTP port.
#[derive(Debug)]
pub(super) struct Signpost(pub(super) Option<SocketAddr>);

impl Listener for Signpost {
    fn recognises(&self, head: Head) -> bool {
        let methods = ["GET ", "HEAD ", "POST ", "PUT ", "DELETE ", "OPTIONS ", "PATCH ", "CONNECT "];
        methods.iter().any(|method| head.starts_with(method.as_bytes()))
    }

    fn accept(&self, stream: Box<dyn ByteStream>, _: Caller) -> BoxFuture<'_, ()> {
        let http_address = self.0;
        let answer = service_fn(move |request: http::Request<hyper::body::Incoming>| {
            let mut response = Response::new(Full::new(Bytes::from(pointer(request.headers(), http_address))));
            *response.status_mut() = StatusCode::BAD_REQUEST;
            let plain = header::HeaderValue::from_static("text/plain; charset=utf-8");
            response.headers_mut().insert(header::CONTENT_TYPE, plain);
            async { Ok::<_, Infallible>(response) }
        });
        let connection = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), answer);
        // Errors and the timeout are ignored, because the connection is closed afterwards anyway.
        Box::pin(async { drop(timeout(ANSWER_TIMEOUT, connection).await) })
    }
}

/// Returns a text with the URL of the HTTP port. If the port listens on all interfaces, the URL uses the host name of
/// the request.
pub(crate) fn pointer(headers: &HeaderMap, http_address: Option<SocketAddr>) -> String {
    let beginning = "This is the gRPC port of a Tidelog broker.";
    let Some(address) = http_address else { return format!("{beginning}\n") };
    let called = headers.get(header::HOST).and_then(|host| host.to_str().ok()?.parse::<Authority>().ok());
    let url = match called {
        Some(called) if address.ip().is_unspecified() => format!("http://{}:{}/", called.host(), address.port()),
        _ => format!("http://{address}/"),
    };
    format!("{beginning} The console, metrics and health are at {url}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_requests_are_recognised() {
        let heads = [b"GET / HT", b"DELETE /", b"PRI * HT", b"\0\0\0\x26\0\x12\0\x03"];
        assert_eq!(heads.map(|head| Signpost(None).recognises(*head)), [true, true, false, false]);
    }

    #[test]
    fn http_address_is_reachable_for_the_client() {
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, "broker-1:7420".parse().unwrap());
        let text = |address: &str| pointer(&headers, Some(address.parse().unwrap()));
        assert!(text("0.0.0.0:7421").ends_with("http://broker-1:7421/\n"));
        assert!(text("127.0.0.1:7421").ends_with("http://127.0.0.1:7421/\n"));
    }
}
