//! Detects a client's protocol by its first bytes. To help users find their mistake, the port points HTTP/1 clients to
//! the HTTP port, and logs why it disconnects a Kafka or TLS client.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::uri::Authority;
use http::{HeaderMap, Response, StatusCode, header};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout};

/// How many bytes are read to detect a client's protocol. In every known protocol, the client sends more than this
/// before waiting for a reply.
pub(crate) const HEAD_BYTES: usize = 8;

/// How long an HTTP/1 client may take to send its request and read the response.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum time between log lines about clients that use the wrong protocol. Such clients may reconnect endlessly.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The highest API key that is recognized as a Kafka request. It leaves room for APIs that Kafka may add.
const KAFKA_API_KEY_MAX: i16 = 200;

/// The highest API version that is recognized as a Kafka request. It leaves room for future versions.
const KAFKA_API_VERSION_MAX: i16 = 50;

/// The shortest Kafka request: key, version, correlation ID.
const KAFKA_REQUEST_BYTES_MIN: i32 = 8;

/// The largest plausible Kafka request: the default of Kafka's `socket.request.max.bytes`.
const KAFKA_REQUEST_BYTES_MAX: i32 = 100 * 1024 * 1024;

/// The protocol of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// gRPC. Unrecognized bytes also count as HTTP/2, and the HTTP/2 server then rejects them.
    Http2,
    Http1,
    Kafka,
    Tls,
}

impl Protocol {
    /// Detects the protocol by the first bytes of a connection.
    pub(crate) fn of(head: [u8; HEAD_BYTES]) -> Self {
        const METHODS: [&[u8]; 8] =
            [b"GET ", b"HEAD ", b"POST ", b"PUT ", b"DELETE ", b"OPTIONS ", b"PATCH ", b"CONNECT "];
        if METHODS.iter().any(|method| head.starts_with(method)) {
            return Self::Http1;
        }
        // A TLS record of type handshake, version 3.x.
        if head.starts_with(&[0x16, 3]) {
            return Self::Tls;
        }
        // The request's length, API key and version (Kafka's request header).
        let [l0, l1, l2, l3, k0, k1, v0, v1] = head;
        let length = i32::from_be_bytes([l0, l1, l2, l3]);
        let (key, version) = (i16::from_be_bytes([k0, k1]), i16::from_be_bytes([v0, v1]));
        let is_kafka = (KAFKA_REQUEST_BYTES_MIN..=KAFKA_REQUEST_BYTES_MAX).contains(&length)
            && (0..=KAFKA_API_KEY_MAX).contains(&key)
            && (0..=KAFKA_API_VERSION_MAX).contains(&version);
        if is_kafka { Self::Kafka } else { Self::Http2 }
    }
}

/// Logs clients that use the wrong protocol. Each protocol is logged at most once per [`LOG_INTERVAL`].
#[derive(Debug, Default)]
pub(crate) struct Strangers {
    kafka: Mutex<Attempts>,
    tls: Mutex<Attempts>,
}

#[derive(Debug, Default)]
struct Attempts {
    logged_at: Option<Instant>,
    /// Connections since the last log line.
    count: u64,
}

impl Strangers {
    /// Logs a client that is disconnected because of its protocol.
    pub(crate) fn refuse(&self, protocol: Protocol, client: SocketAddr) {
        let (attempts, message) = match protocol {
            Protocol::Kafka => (&self.kafka, "Kafka client disconnected: the config kafka of this broker is off"),
            Protocol::Tls => (&self.tls, "TLS client disconnected: the config tls of this broker is off"),
            Protocol::Http1 | Protocol::Http2 => return,
        };
        if let Some(attempts) = count(attempts) {
            tracing::warn!(%client, attempts, "{message}");
        }
    }

    /// Logs why the broker has closed the connection of a Kafka client, which learns no reason.
    pub(crate) fn note_closed(&self, reason: &dyn std::fmt::Display, client: std::net::IpAddr) {
        if let Some(attempts) = count(&self.kafka) {
            tracing::warn!(%client, attempts, %reason, "Kafka client disconnected");
        }
    }

    /// Logs a client whose TLS handshake has failed.
    pub(crate) fn note_failed_handshake(&self, error: &std::io::Error, client: SocketAddr) {
        if let Some(attempts) = count(&self.tls) {
            tracing::warn!(%client, attempts, %error, "TLS handshake failed");
        }
    }
}

/// Counts a connection. If a log line is due, returns the number of connections since the previous log line.
fn count(attempts: &Mutex<Attempts>) -> Option<u64> {
    let mut attempts = attempts.lock();
    attempts.count += 1;
    if attempts.logged_at.is_some_and(|logged_at| logged_at.elapsed() < LOG_INTERVAL) {
        return None;
    }
    attempts.logged_at = Some(Instant::now());
    Some(std::mem::take(&mut attempts.count))
}

/// Responds to one HTTP/1 request with the address of the HTTP port.
pub(crate) async fn point_to_http_port(stream: impl AsyncRead + AsyncWrite + Unpin, http_address: Option<SocketAddr>) {
    let answer = service_fn(move |request: http::Request<hyper::body::Incoming>| {
        let mut response = Response::new(Full::new(Bytes::from(pointer(request.headers(), http_address))));
        *response.status_mut() = StatusCode::BAD_REQUEST;
        let plain = header::HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(header::CONTENT_TYPE, plain);
        async { Ok::<_, Infallible>(response) }
    });
    let connection = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), answer);
    // Errors and the timeout are ignored, because the connection is closed afterwards anyway.
    drop(timeout(ANSWER_TIMEOUT, connection).await);
}

/// Returns a text with the URL of the HTTP port. If the port listens on all interfaces, the URL uses the host name of
/// the request.
fn pointer(headers: &HeaderMap, http_address: Option<SocketAddr>) -> String {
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
    fn protocols_are_detected_by_their_first_bytes() {
        for (head, protocol) in [
            (b"PRI * HT", Protocol::Http2),
            (b"GET / HT", Protocol::Http1),
            (b"DELETE /", Protocol::Http1),
            // ApiVersions, version 3, in a request of 38 bytes.
            (b"\0\0\0\x26\0\x12\0\x03", Protocol::Kafka),
            // Metadata, version 0.
            (b"\0\0\0\x10\0\x03\0\0", Protocol::Kafka),
            (b"\x16\x03\x01\x02\0\x01\0\x01", Protocol::Tls),
            // HTTP/2 settings without a preface.
            (b"\0\0\0\x04\0\0\0\0", Protocol::Http2),
            (b"\xa5\xa5\xa5\xa5\xa5\xa5\xa5\xa5", Protocol::Http2),
        ] {
            assert_eq!(Protocol::of(*head), protocol, "{}", head.escape_ascii());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reconnecting_client_is_logged_once_a_minute() {
        let attempts = Mutex::default();
        assert_eq!((count(&attempts), count(&attempts), count(&attempts)), (Some(1), None, None));
        tokio::time::advance(LOG_INTERVAL).await;
        assert_eq!(count(&attempts), Some(3));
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
