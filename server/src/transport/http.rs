//! The HTTP port: metrics, health checks, RabbitMQ's management API, and the web console.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{FromRequestParts, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
pub use http::StatusCode;
use http::request::Parts;
use http::{HeaderMap, Method, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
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

use crate::protocols::{ManagementApi, manage};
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

/// The origin of a request that has TLS, if the broker requires it.
///
/// A handler needs the origin to identify its caller, and gets it only from here. So it cannot forget the check.
struct Admitted(Arc<Origin>);

impl FromRequestParts<Observed> for Admitted {
    type Rejection = Response;

    async fn from_request_parts(head: &mut Parts, observed: &Observed) -> Result<Self, Response> {
        let origin: Arc<Origin> = head.extensions.remove().expect("the connection adds its origin to each request");
        let gate = &observed.plane.gate;
        if gate.config.tls == TlsMode::Required && !origin.is_encrypted {
            gate.record_login(Kind::Unauthenticated, None, origin.address, "(http)", "no TLS");
            return Err(text(StatusCode::FORBIDDEN, "this broker requires TLS: write https:// before its address\n"));
        }
        Ok(Self(origin))
    }
}

/// Serves the port until `stop` resolves, then closes all connections.
pub(crate) async fn serve(port: Box<dyn Port>, observed: Observed, stop: impl Future<Output = ()>) {
    let connections_max = observed.plane.config.http_connections_max;
    let places = Places::new(connections_max, usize::MAX, Default::default());
    let displaced = Attempts::default();
    let mut connections = JoinSet::new();
    let mut stop = std::pin::pin!(stop);
    let router = router(observed.clone());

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
        connections.spawn(serve_connection(stream, socket, observed.tls.clone(), router.clone()));
    }
    connections.shutdown().await;
}

async fn serve_connection(
    mut stream: Box<dyn ByteStream>,
    socket: Arc<Socket>,
    tls: Option<Arc<Acceptor>>,
    router: Router,
) {
    let greeting = async {
        let Some(tls) = &tls else { return Ok((stream, Origin::of(&socket))) };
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
    let router = TowerToHyperService::new(router);
    let answer = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(&origin));
        router.call(request).map_ok(without_zero_length)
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

/// Removes the router's `Content-Length: 0`, which released brokers do not send after `HEAD`. For the other methods,
/// hyper adds it again.
fn without_zero_length(mut response: Response) -> Response {
    if response.headers().get(header::CONTENT_LENGTH).is_some_and(|length| length == "0") {
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }
    response
}

/// Returns the routes. Health checks need neither TLS nor a login, because many probes can offer neither.
fn router(observed: Observed) -> Router {
    Router::new()
        .route("/health/live", get(async || text(StatusCode::OK, "live\n")))
        .route("/health/ready", get(ready))
        .route("/health/in-sync", get(in_sync))
        .route("/metrics", get(metrics))
        .method_not_allowed_fallback(async || wrong_method("GET, HEAD"))
        // The management API has its own routes, because AMQP connections call it too.
        .route("/api/", any(management))
        .route("/api/{*call}", any(management))
        .fallback(other_path)
        .with_state(observed)
}

async fn ready(State(observed): State<Observed>) -> Response {
    match observed.readiness.borrow().unready_reason() {
        None => text(StatusCode::OK, "ready\n"),
        Some(reason) => unhealthy(reason),
    }
}

/// Checks that the broker is ready, and that its replicas are in sync.
async fn in_sync(State(observed): State<Observed>) -> Response {
    let readiness = *observed.readiness.borrow();
    if let Some(reason) = readiness.unready_reason() {
        return unhealthy(reason);
    }
    let Some(check) = observed.in_sync.get() else { return unhealthy("the broker has no cluster") };
    match check.run().await {
        Ok(()) => text(StatusCode::OK, "in sync\n"),
        Err(reason) => unhealthy(&reason),
    }
}

async fn metrics(
    State(observed): State<Observed>,
    Admitted(origin): Admitted,
    headers: HeaderMap,
) -> Result<Response, Response> {
    let plane = &observed.plane;
    if !plane.config.metrics_open {
        let visitor = Visitor::of(plane, &headers, &origin, METRICS).map_err(|error| refusal(&error))?;
        visitor.access.permit::<DescribeCluster>(()).map_err(|denied| refusal(&denied.into()))?;
    }
    let open_metrics = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    Ok(([(header::CONTENT_TYPE, open_metrics)], plane.metrics_text()).into_response())
}

async fn management(State(observed): State<Observed>, Admitted(origin): Admitted, request: Request) -> Response {
    let Some(api) = &observed.management else {
        return text(StatusCode::NOT_FOUND, "this port has no AMQP listener\n");
    };
    let (head, body) = request.into_parts();
    let Ok(body) = to_bytes(body, FORM_BYTES_MAX).await else {
        return text(StatusCode::PAYLOAD_TOO_LARGE, format!("the body is cut or exceeds {FORM_BYTES_MAX} bytes\n"));
    };
    manage(api, &observed.plane.gate, &origin, Request::from_parts(head, body)).await.map(Into::into)
}

/// Passes a request to the console. That is installed while the port is running, so the router cannot check the method.
async fn other_path(State(observed): State<Observed>, request: Request) -> Result<Response, Response> {
    let (mut head, body) = request.into_parts();
    let pages = observed.pages.get();
    match (&head.method, pages) {
        (&Method::GET | &Method::HEAD, _) | (&Method::POST, Some(_)) => {}
        (_, Some(_)) => return Err(wrong_method("GET, HEAD, POST")),
        (_, None) => return Err(wrong_method("GET, HEAD")),
    }

    let Admitted(origin) = Admitted::from_request_parts(&mut head, &observed).await?;
    let pages =
        pages.ok_or_else(|| text(StatusCode::NOT_FOUND, "there are /metrics, /health/live and /health/ready\n"))?;
    Ok(console(head, body, &origin, &observed, pages.as_ref()).await)
}

/// Responds to a request for the console, or sends its visitor to the login form.
async fn console(head: Parts, body: Body, origin: &Origin, observed: &Observed, pages: &dyn Pages) -> Response {
    let headers = &head.headers;
    let path = head.uri.path();
    let is_form = head.method == Method::POST;
    let is_about_login = matches!(path, "/login" | "/logout");
    let visitor = if is_about_login || (!is_form && PUBLIC_FILES.contains(&path)) {
        None
    } else {
        match Visitor::of(&observed.plane, headers, origin, "(console)") {
            Ok(visitor) => Some(visitor),
            Err(error) if error.retriable || headers.contains_key(header::AUTHORIZATION) && !is_basic(headers) => {
                return refusal(&error);
            }
            Err(_) => return redirect("/login", None),
        }
    };

    let has_session = is_about_login || visitor.as_ref().is_some_and(|visitor| visitor.token.is_some());
    if is_form && has_session && !visitors::is_own_form(headers, origin) {
        return text(
            StatusCode::FORBIDDEN,
            "the form comes from another origin; a proxy must forward the header Host\n",
        );
    }

    let Some(request) = page_request(&head, body).await else {
        return text(StatusCode::PAYLOAD_TOO_LARGE, format!("the form is invalid or exceeds {FORM_BYTES_MAX} bytes\n"));
    };
    match visitor {
        Some(visitor) => page(pages.answer_visitor(request, visitor).await),
        None if is_about_login => login(request, headers, origin, observed).await,
        None => page(pages.answer(request).await),
    }
}

/// Checks whether the header `Authorization` holds the credentials of a proxy in front of the console.
fn is_basic(headers: &HeaderMap) -> bool {
    headers.get(header::AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"Basic "))
}

/// Shows the login form, or begins or ends a session.
async fn login(request: PageRequest, headers: &HeaderMap, origin: &Origin, observed: &Observed) -> Response {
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

fn redirect(location: &str, cookie: Option<header::HeaderValue>) -> Response {
    let status = StatusCode::SEE_OTHER;
    let location = Some(location.to_owned());
    let mut response = page(Page { status, content_type: "text/plain", body: Bytes::new(), location });
    response.headers_mut().extend(cookie.map(|cookie| (header::SET_COOKIE, cookie)));
    response
}

/// Returns the response for a caller that lacks credentials or a permission.
fn refusal(error: &v1::Error) -> Response {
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
async fn page_request(head: &Parts, body: Body) -> Option<PageRequest> {
    let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
    let form = if head.method == Method::POST {
        let body = to_bytes(body, FORM_BYTES_MAX).await.ok()?;
        Some(Form { origin: header(header::ORIGIN), fields: String::from_utf8(body.into()).ok()? })
    } else {
        None
    };
    let path = head.uri.path().to_owned();
    let query = head.uri.query().unwrap_or_default().to_owned();
    Some(PageRequest { host: header(header::HOST), path, query, form })
}

/// Builds the HTTP response for a console page. Its headers forbid cross-origin scripts and all caching.
fn page(page: Page) -> Response {
    let mut response = Response::new(Body::from(page.body));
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

fn wrong_method(allowed: &'static str) -> Response {
    let text = format!("this path allows {allowed}\n");
    (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, allowed)], text).into_response()
}

fn unhealthy(reason: &str) -> Response {
    text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"))
}

fn text(status: StatusCode, text: impl Into<String>) -> Response {
    (status, text.into()).into_response()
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
            ("GET /metrics/", "404 Not Found", "/metrics"),
            ("GET /api", "404 Not Found", "/metrics"),
            ("DELETE /api/", "404 Not Found", "no AMQP listener"),
            ("PUT /api/queues/%2F/%FF", "404 Not Found", "no AMQP listener"),
            ("POST /nothing", "405 Method Not Allowed", "allow: GET, HEAD\r\n"),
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
