//! The HTTP port: metrics, health checks, RabbitMQ's management API, and the web console.

use std::convert::Infallible;
use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
pub use http::StatusCode;
use http::{HeaderMap, Method, Request, Response, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tidelog_amqp::ManagementApi;
use tidelog_broker::access::audit::Kind;
use tidelog_broker::access::permission::DescribeCluster;
use tidelog_broker::cluster::in_sync::InSyncCheck;
use tidelog_broker::config::TlsMode;
use tidelog_broker::connections::origin::Origin;
use tidelog_broker::connections::places::Places;
use tidelog_broker::connections::socket::Socket;
use tidelog_broker::connections::{Attempts, ByteStream};
use tidelog_broker::data_plane::DataPlane;
use tidelog_broker::replicas::Node;
use tidelog_port::listener::rewound::Rewound;
use tidelog_port::platform::Port;
use tidelog_port::tls::acceptor::{Acceptor, Service};
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tokio::io::AsyncReadExt as _;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::transport::health::Readiness;
pub use crate::transport::visitors::Visitor;
use crate::transport::visitors::{self, METRICS};

/// How long a client may take to send its request headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum duration of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Size of each connection's read buffer.
const BUFFER_BYTES: usize = 16 * 1024;

/// Maximum number of request headers.
const HEADERS_MAX: usize = 64;

/// Maximum size of a form, and of a call of the management API.
const FORM_BYTES_MAX: usize = 256 * 1024;

/// How long to pause after `accept` fails, for example because no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The paths that this module serves. Requests for any other path go to the web console.
const OWN_PATHS: [&str; 4] = ["/metrics", "/health/live", "/health/ready", "/health/in-sync"];

/// Starts the paths of RabbitMQ's management API.
const MANAGEMENT_PATH: &str = "/api/";

/// The files of the console that the login form uses. They need no login.
const PUBLIC_FILES: [&str; 2] = ["/console.css", "/icon.svg"];

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// A request for a page of the console.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageRequest {
    /// The value of the `Host` header, including the port; empty if the header is missing.
    pub host: String,
    /// The path, starting with a slash.
    pub path: String,
    /// The text after the question mark, not decoded.
    pub query: String,
    /// The submitted form; `None` unless this is a POST request.
    pub form: Option<Form>,
}

/// A submitted form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Form {
    /// The origin of the page that submitted the form, from the `Origin` header; empty if the header is missing.
    pub origin: String,
    /// The form's fields, URL-encoded like a query string.
    pub fields: String,
}

/// A response of the console.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The status code.
    pub status: StatusCode,
    /// The media type of the body.
    pub content_type: &'static str,
    /// The content.
    pub body: Bytes,
    /// The target of a redirect.
    pub location: Option<String>,
}

/// The web console.
pub trait Pages: fmt::Debug + Send + Sync + 'static {
    /// Responds to a request. Only form submissions change state.
    fn answer(&self, request: PageRequest) -> BoxFuture<'static, Page>;

    /// Responds to the request of a visitor. If the cluster requires logins, the visitor has logged in, and the page
    /// must call the cluster with its token. A form of such a visitor comes from a page of this host.
    fn answer_visitor(&self, request: PageRequest, _visitor: Visitor) -> BoxFuture<'static, Page> {
        self.answer(request)
    }
}

/// A shared slot for the web console. It is empty until the console is installed.
pub(crate) type SharedPages = Arc<OnceLock<Arc<dyn Pages>>>;

/// The data that the port serves.
#[derive(Clone, Debug)]
pub(crate) struct Observed {
    pub(crate) plane: Arc<DataPlane>,
    /// Weak, because the port must not keep a broker from closing its logs.
    pub(crate) node: Weak<Node>,
    pub(crate) tls: Option<Arc<Acceptor>>,
    pub(crate) management: Option<ManagementApi>,
    pub(crate) readiness: watch::Receiver<Readiness>,
    pub(crate) pages: SharedPages,
    /// Empty until the broker has joined its cluster.
    pub(crate) in_sync: Arc<OnceLock<InSyncCheck>>,
}

/// Serves the port until `stop` resolves, then closes all connections.
pub(crate) async fn serve(port: Box<dyn Port>, observed: Observed, stop: impl Future<Output = ()>) {
    let connections_max = observed.plane.config.http_connections_max;
    let places = Places::new(connections_max, usize::MAX, Default::default());
    let displaced = Attempts::default();
    let mut connections = JoinSet::new();
    let mut stop = std::pin::pin!(stop);
    loop {
        let (stream, peer) = tokio::select! {
            accepted = port.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::error!(%error, "failed to accept connection to the HTTP port");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            },
            () = &mut stop => break,
        };
        while connections.join_next().now_or_never().flatten().is_some() {}
        // The new connection may be a health check, so an old one gives way.
        if places.limit_for(peer.ip()).is_some()
            && let Some(client) = places.close_anonymous(None).or_else(|| places.close_oldest())
            && let Some(connections) = displaced.count()
        {
            tracing::warn!(%client, connections, "connection closed: limit http_connections_max reached");
        }
        let (stream, socket) = places.take(stream, peer.ip());
        connections.spawn(serve_connection(stream, socket, observed.clone()));
    }
    connections.shutdown().await;
}

async fn serve_connection(mut stream: Box<dyn ByteStream>, socket: Arc<Socket>, observed: Observed) {
    let greeting = async {
        let Some(tls) = &observed.tls else { return Ok((stream, Origin::of(&socket))) };
        let first = stream.read_u8().await?;
        let stream = Rewound::boxed(&[first], stream);
        if first == TLS_HANDSHAKE {
            tls.accept(Service::Http, stream, &socket).await
        } else {
            Ok((stream, Origin::of(&socket)))
        }
    };
    let Ok(Ok((stream, origin))) = timeout(HEADER_TIMEOUT, greeting).await else { return };
    let origin = Arc::new(origin);
    let answer = service_fn(move |request: Request<Incoming>| {
        let observed = observed.clone();
        let origin = Arc::clone(&origin);
        async move { Ok::<_, Infallible>(answer(request, &origin, &observed).await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(BUFFER_BYTES)
        .max_headers(HEADERS_MAX)
        .serve_connection(TokioIo::new(stream), answer);
    match timeout(CONNECTION_TIMEOUT, connection).await {
        Ok(Ok(())) | Err(_) => {}
        Ok(Err(error)) => tracing::debug!(%error, "connection to the HTTP port ended"),
    }
}

/// Responds to one request.
async fn answer(request: Request<Incoming>, origin: &Arc<Origin>, observed: &Observed) -> Response<Full<Bytes>> {
    let pages = observed.pages.get().filter(|_| !OWN_PATHS.contains(&request.uri().path()));
    let is_form = *request.method() == Method::POST && pages.is_some();
    let is_management = request.uri().path().starts_with(MANAGEMENT_PATH);
    if !is_form && !is_management && *request.method() != Method::GET && *request.method() != Method::HEAD {
        let allowed = if pages.is_some() { "GET, HEAD, POST" } else { "GET, HEAD" };
        let mut response = text(StatusCode::METHOD_NOT_ALLOWED, format!("this path allows {allowed}\n"));
        response.headers_mut().insert(header::ALLOW, header::HeaderValue::from_static(allowed));
        return response;
    }
    let gate = &observed.plane.gate;
    match (request.uri().path(), pages) {
        ("/health/live", _) => text(StatusCode::OK, "live\n"),
        ("/health/ready", _) => match observed.readiness.borrow().unready_reason() {
            None => text(StatusCode::OK, "ready\n"),
            Some(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        },
        ("/health/in-sync", _) => match check_in_sync(observed).await {
            Ok(()) => text(StatusCode::OK, "in sync\n"),
            Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        },
        _ if gate.config.tls == TlsMode::Required && !origin.is_encrypted => {
            gate.record_login(Kind::Unauthenticated, None, origin.address, "(http)", "no TLS");
            text(StatusCode::FORBIDDEN, "this broker requires TLS: write https:// before its address\n")
        }
        ("/metrics", _) => metrics(request.headers(), origin, observed).unwrap_or_else(|error| refusal(&error)),
        _ if is_management => management(request, origin, observed).await,
        (_, Some(pages)) => console(request, is_form, origin, observed, pages.as_ref()).await,
        (_, None) => text(StatusCode::NOT_FOUND, "there are /metrics, /health/live and /health/ready\n"),
    }
}

/// Checks that the broker is ready, and that its replicas are in sync.
async fn check_in_sync(observed: &Observed) -> Result<(), String> {
    let readiness = *observed.readiness.borrow();
    if let Some(reason) = readiness.unready_reason() {
        return Err(reason.to_owned());
    }
    observed.in_sync.get().ok_or("the broker has no cluster")?.run().await
}

fn metrics(headers: &HeaderMap, origin: &Origin, observed: &Observed) -> Result<Response<Full<Bytes>>, v1::Error> {
    let plane = &observed.plane;
    if !plane.config.metrics_open {
        Visitor::of(plane, &observed.node, headers, origin, METRICS)?.access.permit::<DescribeCluster>(())?;
    }
    let mut response = text(StatusCode::OK, plane.metrics_text());
    let open_metrics = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(open_metrics));
    Ok(response)
}

async fn management(request: Request<Incoming>, origin: &Arc<Origin>, observed: &Observed) -> Response<Full<Bytes>> {
    let Some(api) = &observed.management else {
        return text(StatusCode::NOT_FOUND, "this port has no AMQP listener\n");
    };
    let (head, body) = request.into_parts();
    let Ok(body) = Limited::new(body, FORM_BYTES_MAX).collect().await else {
        return text(StatusCode::PAYLOAD_TOO_LARGE, format!("the body is cut or exceeds {FORM_BYTES_MAX} bytes\n"));
    };
    tidelog_amqp::manage(api, &observed.plane.gate, origin, Request::from_parts(head, body.to_bytes()))
        .await
        .map(Full::new)
}

/// Responds to a request for the console, or sends its visitor to the login form.
async fn console(
    request: Request<Incoming>,
    is_form: bool,
    origin: &Origin,
    observed: &Observed,
    pages: &dyn Pages,
) -> Response<Full<Bytes>> {
    let plane = &observed.plane;
    let path = request.uri().path();
    let is_about_login = matches!(path, "/login" | "/logout");
    let visitor = if is_about_login || (!is_form && PUBLIC_FILES.contains(&path)) {
        None
    } else {
        match Visitor::of(plane, &observed.node, request.headers(), origin, "(console)") {
            Ok(visitor) => Some(visitor),
            Err(error)
                if error.retriable
                    || request.headers().contains_key(header::AUTHORIZATION) && !is_basic(request.headers()) =>
            {
                return refusal(&error);
            }
            Err(_) => return redirect("/login", None),
        }
    };
    let has_session = is_about_login || visitor.as_ref().is_some_and(|visitor| visitor.token.is_some());
    if is_form && has_session && !visitors::is_own_form(request.headers(), origin) {
        return text(
            StatusCode::FORBIDDEN,
            "the form comes from another origin; a proxy must forward the header Host\n",
        );
    }
    let headers = request.headers().clone();
    let Some(request) = page_request(request, is_form).await else {
        return text(StatusCode::PAYLOAD_TOO_LARGE, format!("the form is invalid or exceeds {FORM_BYTES_MAX} bytes\n"));
    };
    match visitor {
        Some(visitor) => page(pages.answer_visitor(request, visitor).await),
        None if is_about_login => login(request, &headers, origin, observed).await,
        None => page(pages.answer(request).await),
    }
}

/// Checks whether the header `Authorization` holds the credentials of a proxy in front of the console.
fn is_basic(headers: &HeaderMap) -> bool {
    headers.get(header::AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"Basic "))
}

/// Shows the login form, or begins or ends a session.
async fn login(
    request: PageRequest,
    headers: &HeaderMap,
    origin: &Origin,
    observed: &Observed,
) -> Response<Full<Bytes>> {
    let plane = &observed.plane;
    let form = |status, problem, has_form| {
        let body = visitors::login_page(problem, has_form).into();
        page(Page { status, content_type: "text/html; charset=utf-8", body, location: None })
    };
    if !visitors::is_private(origin) {
        let problem = "A login needs HTTPS, or a browser on the broker's machine. Set the broker's config tls, \
                       and write https:// before this address.";
        return form(StatusCode::FORBIDDEN, Some(problem), false);
    }
    match (request.path.as_str(), request.form) {
        (_, None) => form(StatusCode::OK, None, true),
        ("/logout", Some(_)) => {
            let mut response = match visitors::log_out(plane, &observed.node, headers, origin).await {
                true => redirect("/login", None),
                false => {
                    let problem = "This browser is logged out, but the cluster could not end the session. A copy of \
                                   its cookie stays valid until it expires, or the password changes.";
                    form(StatusCode::SERVICE_UNAVAILABLE, Some(problem), true)
                }
            };
            for removal in visitors::remove_cookies() {
                response.headers_mut().append(header::SET_COOKIE, removal);
            }
            response
        }
        (_, Some(sent)) => match visitors::log_in(&plane.gate, origin, &sent.fields).await {
            Ok(token) => redirect("/", visitors::set_cookie(&sent.origin, &token)),
            Err(error) => form(refusal(&error).status(), Some(&error.message), true),
        },
    }
}

fn redirect(location: &str, cookie: Option<header::HeaderValue>) -> Response<Full<Bytes>> {
    let status = StatusCode::SEE_OTHER;
    let location = Some(location.to_owned());
    let mut response = page(Page { status, content_type: "text/plain", body: Bytes::new(), location });
    response.headers_mut().extend(cookie.map(|cookie| (header::SET_COOKIE, cookie)));
    response
}

/// Returns the response for a caller that lacks credentials or a permission.
fn refusal(error: &v1::Error) -> Response<Full<Bytes>> {
    let status = match error.known_code() {
        Some(ErrorCode::AuthenticationFailed | ErrorCode::SessionEnded) => StatusCode::UNAUTHORIZED,
        Some(ErrorCode::ThrottlingQuotaExceeded) => StatusCode::TOO_MANY_REQUESTS,
        _ if error.retriable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::FORBIDDEN,
    };
    let mut response = text(status, format!("{}\n", error.message));
    if status == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, header::HeaderValue::from_static("Bearer"));
    }
    response
}

/// Reads a request for a console page. Returns `None` if the submitted form is too large or incomplete.
async fn page_request(request: Request<Incoming>, is_form: bool) -> Option<PageRequest> {
    let (head, body) = request.into_parts();
    let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
    let form = if is_form {
        let body = Limited::new(body, FORM_BYTES_MAX).collect().await.ok()?.to_bytes();
        Some(Form { origin: header(header::ORIGIN), fields: String::from_utf8(body.into()).ok()? })
    } else {
        None
    };
    let path = head.uri.path().to_owned();
    let query = head.uri.query().unwrap_or_default().to_owned();
    Some(PageRequest { host: header(header::HOST), path, query, form })
}

/// Builds the HTTP response for a console page. Its headers forbid cross-origin scripts and all caching.
fn page(page: Page) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(page.body));
    *response.status_mut() = page.status;
    let headers = [
        (header::CONTENT_TYPE, page.content_type),
        (
            header::CONTENT_SECURITY_POLICY,
            "default-src 'self'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'",
        ),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // The stricter `no-referrer` would make browsers hide the `Origin` of submitted forms, which the console
        // checks.
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    for (name, value) in headers {
        response.headers_mut().insert(name, header::HeaderValue::from_static(value));
    }
    if let Some(location) = page.location.and_then(|location| header::HeaderValue::try_from(location).ok()) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

fn text(status: StatusCode, text: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(text.into()));
    *response.status_mut() = status;
    let plain = header::HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, plain);
    response
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tidelog_broker::config::BrokerConfig;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::oneshot;

    use super::*;
    use crate::testing::server::{config, data_plane};

    async fn get(address: SocketAddr, request: &str) -> String {
        let mut client = TcpStream::connect(address).await.unwrap();
        client
            .write_all(format!("{request} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").as_bytes())
            .await
            .unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test]
    async fn metrics_and_health_are_served_until_the_port_stops() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let plane = data_plane(BrokerConfig { http_connections_max: 2, ..config() });
        let (_readiness, readiness) = watch::channel(Readiness::Starting);
        let observed = Observed {
            plane,
            node: Weak::new(),
            tls: None,
            management: None,
            readiness,
            pages: SharedPages::default(),
            in_sync: Arc::default(),
        };
        let server = tokio::spawn(serve(Box::new(listener), observed, stopped.map(drop)));
        for (request, status, body) in [
            ("GET /metrics", "200 OK", "tidelog_connections 0"),
            ("GET /health/live", "200 OK", "live"),
            ("GET /health/ready", "503 Service Unavailable", "the broker is starting"),
            ("GET /nothing", "404 Not Found", "/metrics"),
            ("DELETE /metrics", "405 Method Not Allowed", "allow: GET, HEAD\r\n"),
            ("POST /metrics", "405 Method Not Allowed", "allow: GET, HEAD\r\n"),
        ] {
            let answer = get(address, request).await;
            assert!(answer.starts_with(&format!("HTTP/1.1 {status}")) && answer.contains(body), "{request}: {answer}");
        }
        let mut oldest = TcpStream::connect(address).await.unwrap();
        let mut idle = TcpStream::connect(address).await.unwrap();
        assert!(get(address, "GET /health/live").await.contains("200 OK"), "idle connections give way");
        assert_eq!(timeout(HEADER_TIMEOUT / 2, oldest.read(&mut [0; 1])).await.unwrap().unwrap_or(0), 0, "closed");
        drop(stop);
        timeout(Duration::from_secs(20), server).await.unwrap().unwrap();
        assert_eq!(idle.read(&mut [0; 1]).await.unwrap_or(0), 0, "closed");
    }
}
