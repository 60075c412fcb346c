//! Serves the management API for the HTTP port.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use tidelog_broker::access::gate::{Gate, Requirement};
use tidelog_broker::connections::origin::Origin;
use tidelog_proto::security::host::{host_name, is_allowed_host};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::Accepted;
use crate::connection::login::{Protocol, rights_of};
use crate::definitions::Request;
use crate::errors::unavailable;
use crate::hub::Hub;
use crate::management::{self, Reply};
use crate::session::rights::Rights;
use crate::wire::fault::{Result, ensure};

/// The calls that run at a time. A call continues if its client hangs up, so the port does not bound them.
const CALLS_MAX: usize = 64;

const HTTP: Protocol = Protocol { call: management::CALL, secure_scheme: "https" };

/// Passes the calls of the HTTP port to the listener.
#[derive(Clone, Debug)]
pub struct ManagementApi {
    server: mpsc::UnboundedSender<Accepted>,
    places: Arc<Semaphore>,
}

/// A call whose caller has logged in.
pub(super) struct Waiting {
    rights: Arc<Rights>,
    request: Request,
    reply: oneshot::Sender<Reply>,
    _place: OwnedSemaphorePermit,
}

/// Answers a request below `/api/`. The port has checked that it has TLS if the broker requires that.
pub async fn manage(
    api: &ManagementApi,
    gate: &Arc<Gate>,
    origin: &Arc<Origin>,
    request: http::Request<Bytes>,
) -> Response<Bytes> {
    let Reply { status, body, location } = match check_allowed(gate, &request) {
        Ok(()) => call(api, gate, origin, request).await.unwrap_or_else(|fault| Reply::refusal(&fault)),
        Err(fault) => Reply { status: StatusCode::FORBIDDEN, ..Reply::refusal(&fault) },
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(location) = location.and_then(|path| HeaderValue::try_from(path).ok()) {
        headers.insert(header::LOCATION, location);
    }
    if status == StatusCode::UNAUTHORIZED {
        headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"Tidelog\""));
    }
    response
}

impl ManagementApi {
    pub(super) fn new(server: mpsc::UnboundedSender<Accepted>) -> Self {
        Self { server, places: Arc::new(Semaphore::new(CALLS_MAX)) }
    }
}

impl Waiting {
    pub(super) async fn serve(self, hub: Arc<Hub>) {
        let reply = management::answer(&hub, &self.rights, &self.request).await;
        drop(self.reply.send(reply));
    }
}

/// Keeps web pages out. Without logins, the API also shows and changes no more than the console on the same port may.
fn check_allowed(gate: &Gate, request: &http::Request<Bytes>) -> Result<()> {
    let config = &gate.config;
    ensure!(config.amqp, AccessRefused, "the config amqp of this broker is off");
    ensure!(!request.headers().contains_key(header::ORIGIN), AccessRefused, "web pages cannot call this API");
    if gate.requirement() == Requirement::Login {
        return Ok(());
    }
    let host = text(request.headers(), header::HOST);
    let is_allowed = is_allowed_host(host, &config.console_allowed_hosts);
    ensure!(is_allowed, AccessRefused, "add {} to the broker's config console_allowed_hosts", host_name(host));
    ensure!(config.console, AccessRefused, "without logins, this API needs the broker's config console");
    let is_allowed = config.console_changes || request.method() == Method::GET;
    ensure!(is_allowed, AccessRefused, "without logins, changes on this port need the broker's config console_changes");
    Ok(())
}

async fn call(
    api: &ManagementApi,
    gate: &Arc<Gate>,
    origin: &Arc<Origin>,
    request: http::Request<Bytes>,
) -> Result<Reply> {
    let (head, body) = request.into_parts();
    let rights = log_in(gate, origin, &head.headers).await?;
    let _place = Arc::clone(&api.places).acquire_owned().await.map_err(unavailable)?;
    let target = head.uri.path_and_query().map_or_default(ToString::to_string);
    let request = Request { method: head.method.to_string(), target, body };
    let (reply, answer) = oneshot::channel();
    drop(api.server.send(Accepted::Call(Waiting { rights, request, reply, _place })));
    answer.await.map_err(|_| unavailable("the broker is stopping"))
}

async fn log_in(gate: &Arc<Gate>, origin: &Arc<Origin>, headers: &HeaderMap) -> Result<Arc<Rights>> {
    let (scheme, credentials) = text(headers, header::AUTHORIZATION).split_once(' ').unwrap_or_default();
    let credentials = credentials.trim();
    if !scheme.eq_ignore_ascii_case("basic") {
        let token = scheme.eq_ignore_ascii_case("bearer").then_some(credentials.as_bytes());
        return rights_of(gate, origin, HTTP, String::new(), token).await;
    }
    let decoded = BASE64.decode(credentials).unwrap_or_default();
    let (user, password) = str::from_utf8(&decoded).unwrap_or_default().split_once(':').unwrap_or_default();
    rights_of(gate, origin, HTTP, user.to_owned(), Some(password.as_bytes())).await
}

fn text(headers: &HeaderMap, name: header::HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
