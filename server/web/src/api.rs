//! The calls of the API, and what each request passes before it reaches one.

mod body;
pub(crate) mod origins;
mod queues;
mod read;
pub(crate) mod reply;
pub(crate) mod write;

use std::sync::Arc;

use base64::Engine as _;
use futures_util::future::{BoxFuture, FutureExt};
use http::request::Parts;
use http::{HeaderMap, Version};
use serde_json::json;
use sha1::{Digest, Sha1};
use tidelog_broker::connections::origin::Origin;
use tokio::sync::Semaphore;

pub(crate) use self::body::RequestBody;
use self::reply::{Content, Reply, WithHeader};
use crate::cluster::Cluster;
use crate::failure::{Result, ensure, failure};
use crate::query::{Query, decoded};
use crate::rights::Rights;
use crate::rights::login::Logins;
use crate::rights::ticket::WriteRates;
use crate::streams::Streams;

type Handler = for<'a> fn(Call<'a>) -> BoxFuture<'a, Result<Reply>>;

/// The method, the path below `/v1/`, the name in the audit log, and the handler of each call. `*` is any one part. The
/// description has no handler, and needs no login.
const CALLS: [(&str, &str, &str, Option<Handler>); 12] = [
    ("POST", "topics/*/records", "http.write", Some(|call| write::records(call).boxed())),
    ("GET", "topics/*/records", "http.read", Some(|call| read::records(call).boxed())),
    ("GET", "topics/*/records.json", "http.read", Some(|call| read::records(call).boxed())),
    ("GET", "topics/*/events", "http.events", Some(|call| read::events(call).boxed())),
    ("POST", "queues/*/tasks", "http.submit", Some(|call| queues::submit(call).boxed())),
    ("POST", "queues/*/receive", "http.receive", Some(|call| queues::receive(call).boxed())),
    ("POST", "queues/*/receive.json", "http.receive", Some(|call| queues::receive(call).boxed())),
    ("GET", "tasks/*/*/*", "http.task", Some(|call| queues::status(call).boxed())),
    ("POST", "receipts/*/*", SETTLE, Some(|call| queues::settle(call).boxed())),
    ("POST", "tickets", "http.ticket", Some(|call| ticket(call).boxed())),
    ("GET", "socket", SOCKET, Some(|call| async { socket(call) }.boxed())),
    ("GET", "openapi.json", "", None),
];

const SETTLE: &str = "http.settle";
pub(crate) const SOCKET: &str = "http.socket";

/// What all requests to a broker share.
pub(crate) struct Api {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) streams: Arc<Streams>,
    pub(crate) logins: Logins,
    write_rates: WriteRates,
    /// The bytes that large bodies may take. It is apart from the core's budget, which their batches need afterwards.
    body_bytes: Arc<Semaphore>,
}

/// A request whose caller is known.
struct Call<'a> {
    api: &'a Api,
    rights: Arc<Rights>,
    head: &'a Parts,
    /// The parts of the path that stand for each `*`.
    names: Vec<String>,
    query: Query,
    body: &'a mut RequestBody,
}

impl Api {
    pub(crate) fn start(cluster: Arc<Cluster>) -> Self {
        let logins = Logins::new(Arc::clone(&cluster.node().plane.gate), cluster.id());
        let body_bytes =
            Arc::new(Semaphore::new(body::BYTES_MAX.max(cluster.node().config.in_flight_bytes_max as usize)));
        Self {
            streams: Streams::start(Arc::clone(&cluster), logins.requests.permits),
            cluster,
            logins,
            write_rates: WriteRates::default(),
            body_bytes,
        }
    }

    pub(crate) async fn route(&self, origin: &Origin, head: &Parts, body: &mut RequestBody) -> Result<Reply> {
        let parts: Vec<&str> = head.uri.path().split('/').skip(2).collect();
        let is_path = |path: &str| {
            let mut parts = parts.iter();
            path.split('/').all(|wanted| parts.next().is_some_and(|it| wanted == "*" || wanted == *it))
                && parts.len() == 0
        };
        let of_path = || CALLS.iter().filter(|call| is_path(call.1));
        let Some(&(_, path, name, handler)) = of_path().find(|call| head.method == call.0) else {
            let methods = of_path().map(|call| call.0).collect::<Vec<_>>().join(", ");
            ensure!(
                !methods.is_empty(),
                404,
                ResourceNotFound,
                "the API has no such path; /v1/openapi.json lists them"
            );
            return Ok(
                reply::error(&failure!(405, InvalidRequest, "this path takes {methods}")).with("allow", &methods)
            );
        };
        let Some(handler) = handler else { return Ok(reply::json(include_str!("openapi.json").trim_end())) };
        let (mut query, mut names) = (Query::parse(head.uri.query().unwrap_or_default())?, Vec::new());
        let ticket = query.text("ticket")?;
        let rights = Arc::new(self.logins.identify(&head.headers, ticket.as_deref(), (origin, name)).await?);
        // A refused settlement would make the queue repeat the job.
        if name != SETTLE {
            rights.count_request()?;
        }
        for (_, part) in path.split('/').zip(&parts).filter(|(wanted, _)| *wanted == "*") {
            names.push(decoded(part)?);
        }
        handler(Call { api: self, rights, head, names, query, body }).await
    }
}

impl Call<'_> {
    /// Checks whether the caller wants one JSON object instead of lines. Generated clients accept any type.
    fn wants_object(&self) -> bool {
        self.head.uri.path().strip_suffix(".json").is_some()
    }
}

async fn ticket(mut call: Call<'_>) -> Result<Reply> {
    let body = call.body(body::SMALL_BYTES_MAX).await?;
    let (ticket, expires_ms) = call.api.logins.issue(&call.rights, body::text(&body)?.as_bytes())?;
    Ok(reply::json(json!({ "ticket": ticket, "expires_ms": expires_ms }).to_string()))
}

/// Answers the opening handshake of RFC 6455.
fn socket(call: Call<'_>) -> Result<Reply> {
    call.query.finish()?;
    let [upgrade, version, key] =
        ["upgrade", "sec-websocket-version", "sec-websocket-key"].map(|it| header(&call.head.headers, it));
    if call.head.version != Version::HTTP_11
        || !upgrade.eq_ignore_ascii_case("websocket")
        || version != "13"
        || key.len() != 24
    {
        let failure = failure!(400, InvalidRequest, "this path needs a client of WebSocket, over HTTP/1.1");
        return Ok(reply::error(&failure).with("sec-websocket-version", "13"));
    }
    let hash = Sha1::digest([key, "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"].concat());
    let reply =
        reply::new(101, Content::Socket(call.rights)).with("connection", "upgrade").with("upgrade", "websocket");
    Ok(reply.with("sec-websocket-accept", &base64::engine::general_purpose::STANDARD.encode(hash)))
}

/// Returns a header of a request, or the empty text if it is missing or not ASCII.
fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
