//! Serves a connection of HTTP/1. A stream takes its connection from hyper, whose buffers would be most of its memory.

use std::convert::Infallible;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use http::{Method, Request, Response, Version};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tidelog_broker::connections::ByteStream;
use tidelog_broker::connections::origin::Origin;
use tidelog_broker::data_plane::ended;
use tidelog_port::http_api::{HEADER_BYTES_MAX, PATH};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tonic::body::Body;

use super::half_close::{Connection, EndingBody, InputEnd};
use super::{Server, ready, socket};
use crate::api::reply::{self, Content, Reply, WithHeader};
use crate::api::tokens;
use crate::failure::{self, ensure};
use crate::streams::subscription::Subscription;
use crate::text::{CHUNK_BYTES_MAX, Text};

/// How long a client may take to read a reply and send its next request. Load balancers usually give up after 60 s, and
/// must be the first to close.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

const BUFFER_BYTES: usize = 128 * 1024;

const API_HINT: &str = "The HTTP API is on this port, and /v1/openapi.json describes it.\n";

type Stream = Box<dyn ByteStream>;

/// What the requests of a connection share with its task.
struct Exchange<'a> {
    server: &'a Server,
    origin: &'a Origin,
    /// `None` while a request is served.
    idle_since: Mutex<Option<Instant>>,
    /// A reply that needs the connection.
    last: Mutex<Option<Reply>>,
    has_last: Notify,
    input_end: InputEnd,
}

pub(super) async fn serve(server: Arc<Server>, stream: Stream, origin: Arc<Origin>) {
    let _delays_stop = server.protocol.stopping.subscribe();
    let Some((stream, unread, reply)) = Box::pin(serve_requests(&server, stream, &origin)).await else { return };
    let origin = reply.extensions().get::<Arc<Origin>>().cloned().unwrap_or(origin);
    let is_chunked = reply.version() == Version::HTTP_11;
    match reply.into_body() {
        Content::Events(events) => _ = send_events(&server, (stream, &origin), events, is_chunked).await,
        Content::Socket(rights) => Box::pin(socket::serve(server, (stream, origin), unread, rights)).await,
        Content::Whole(_) => {}
    }
}

/// Serves requests until a reply needs the connection for itself, and sends the head of that reply. Returns the
/// connection, the bytes that hyper has read ahead, and the reply.
async fn serve_requests(server: &Server, stream: Stream, origin: &Origin) -> Option<(Stream, Vec<u8>, Reply)> {
    let idle_since = Mutex::new(Some(Instant::now()));
    let exchange = &Exchange {
        server,
        origin,
        idle_since,
        last: Mutex::default(),
        has_last: Notify::new(),
        input_end: InputEnd::default(),
    };
    let service = service_fn(|request| {
        if is_write(&request) {
            exchange.input_end.hide();
        }
        exchange.respond(request).map(Ok::<_, Infallible>).boxed()
    });
    let stream = Connection { stream, end: exchange.input_end.clone() };
    let mut connection =
        http1::Builder::new().max_buf_size(BUFFER_BYTES).serve_connection(TokioIo::new(stream), service);

    let mut stopping = server.protocol.stopping.subscribe();
    let mut is_stopping = false;
    loop {
        let idle = exchange.idle_since.lock().map(|since| since.elapsed()).unwrap_or_default();
        tokio::select! {
            biased;
            _ = &mut connection => return None,
            () = exchange.has_last.notified() => break,
            () = ended(&mut stopping), if !is_stopping => {
                is_stopping = true;
                std::pin::Pin::new(&mut connection).graceful_shutdown();
            }
            () = sleep(IDLE_TIMEOUT.checked_sub(idle).filter(|left| !left.is_zero())?) => {}
        }
    }

    let parts = connection.into_parts();
    let mut reply = exchange.last.lock().take()?;
    let mut stream = parts.io.into_inner().stream;
    let date = jiff::Timestamp::now().strftime("%a, %d %b %Y %H:%M:%S GMT").to_string();
    let mut head = format!("{:?} {}\r\ndate: {date}\r\n", reply.version(), reply.status());
    for (name, value) in &std::mem::take(reply.headers_mut()) {
        let _ = write!(head, "{name}: {}\r\n", value.to_str().ok()?);
    }
    send(server, (&mut stream, origin), (head + "\r\n").as_bytes()).await?;
    Some((stream, parts.read_buf.to_vec(), reply))
}

impl Exchange<'_> {
    async fn respond(&self, request: Request<Incoming>) -> Response<Text> {
        *self.idle_since.lock() = None;
        let version = request.version();
        let mut reply = if let Err(failure) = check_head(&request) {
            self.server.count(failure.status);
            reply::error(&failure)
        } else if request.uri().path().starts_with(PATH) || self.origin.is_of_page_port {
            let request = request.map(|body| Body::new(EndingBody { body, end: self.input_end.clone() }));
            self.server.respond(self.origin, request).await
        } else if request.uri().path() == ready::PATH && self.server.protocol.node.plane.config.dev {
            ready::respond(&self.server.protocol, self.origin, &request.into_parts().0)
        } else {
            let text = Content::Whole(((self.server.signpost)(request.headers()) + API_HINT).into());
            reply::new(400, text).with("content-type", "text/plain; charset=utf-8").with("connection", "close")
        };

        *self.idle_since.lock() = Some(Instant::now());
        self.input_end.show();
        *reply.version_mut() = version;
        *self.last.lock() = Some(match reply.body_mut() {
            Content::Whole(text) => {
                let body = std::mem::take(text);
                return reply.map(|_| body);
            }
            Content::Events(_) if version == Version::HTTP_11 => {
                reply.with("connection", "close").with("transfer-encoding", "chunked")
            }
            _ => reply,
        });
        self.has_last.notify_one();
        std::future::pending().await
    }
}

/// Checks whether a request must be finished even if its client stops sending.
fn is_write(request: &Request<Incoming>) -> bool {
    request.method() == Method::POST && !request.uri().path().trim_end_matches(".json").ends_with("/receive")
}

/// Checks the size of a request's head, and the rules of RFC 9112 that hyper leaves to the server.
fn check_head(request: &Request<Incoming>) -> failure::Result<()> {
    let headers = request.headers();
    let address = request.uri().path_and_query().map_or("", |it| it.as_str());
    let header_bytes: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    ensure!(
        address.len() + header_bytes <= HEADER_BYTES_MAX as usize,
        431,
        InvalidRequest,
        "the address and the headers have more than 16 KiB"
    );
    // RFC 9112 also demands `Host`, but scripts and devices that omit it have always been served.
    ensure!(
        tokens(headers, "transfer-encoding").iter().all(|coding| coding == "chunked"),
        501,
        InvalidRequest,
        "the only transfer coding is chunked; for compression, use Content-Encoding: gzip"
    );
    Ok(())
}

async fn send_events(
    server: &Server,
    (mut stream, origin): (Stream, &Origin),
    mut subscription: Box<Subscription>,
    is_chunked: bool,
) -> Option<()> {
    let mut start = reply::RETRY;
    loop {
        let events = tokio::select! {
            biased;
            events = subscription.next() => events.unwrap_or_default(),
            _ = stream.read_u8() => return None,
        };
        let is_last = events.is_empty();
        let mut text = reply::event_text(std::mem::take(&mut start), events);
        if is_chunked {
            text.prepend(format!("{:x}\r\n", text.len()));
            text.write(&["\r\n"]);
        }
        while !text.is_empty() {
            send(server, (&mut stream, origin), &text.take(CHUNK_BYTES_MAX)).await?;
        }
        if is_last {
            return stream.shutdown().now_or_never()?.ok();
        }
    }
}

async fn send(server: &Server, (stream, origin): (&mut Stream, &Origin), mut bytes: &[u8]) -> Option<()> {
    while !bytes.is_empty() {
        let write =
            async { stream.write(bytes).await.ok().filter(|count| *count > 0).map(|count| bytes = &bytes[count..]) };
        server.unless_stalled(origin, write).await?;
    }
    server.unless_stalled(origin, stream.flush().map(Result::ok)).await
}
