//! The calls of the API, and what each request passes before it reaches one.

mod backlog;
mod body;
mod definitions;
mod files;
pub(crate) mod origins;
mod queues;
mod read;
pub(crate) mod reply;
mod split;
mod tickets;
pub(crate) mod write;

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::future::{BoxFuture, FutureExt};
use http::request::Parts;
use http::{HeaderMap, Method, Version};
use sha1::{Digest, Sha1};
use tidelog_broker::access::Access;
use tidelog_broker::access::changes::Outcome;
use tidelog_broker::connections::Attempts;
use tidelog_broker::connections::origin::Origin;
use tidelog_port::http_api::PATH;
use tokio::sync::Semaphore;

pub(crate) use self::body::RequestBody;
use self::files::File;
use self::reply::{Content, Reply, WithHeader};
use crate::cluster::Cluster;
use crate::failure::{Result, ensure, failure};
use crate::query::{Query, decoded};
use crate::rights::Rights;
use crate::rights::login::Logins;
use crate::rights::ticket::WriteRates;
use crate::streams::Streams;

type Handler = for<'a> fn(Call<'a>) -> BoxFuture<'a, Result<Reply>>;

/// The method, the path below `/v1/`, the name in the audit log, and the handler of each call. `*` is any one part.
const CALLS: [(&str, &str, &str, Handler); 21] = [
    ("POST", "topics/*", "http.create_topic", |call| audited(call, definitions::create_topic)),
    ("GET", "topics/*", "http.describe_topic", |call| definitions::describe_topic(call).boxed()),
    ("POST", "topics/*/records", "http.write", |call| write::records(call).boxed()),
    ("POST", "topics/*/records.json", "http.write", |call| write::records(call).boxed()),
    ("GET", "topics/*/records", "http.read", |call| read::records(call).boxed()),
    ("GET", "topics/*/records.json", "http.read", |call| read::records(call).boxed()),
    ("GET", "topics/*/events", "http.events", |call| read::events(call).boxed()),
    ("POST", "queues/*", "http.create_queue", |call| audited(call, definitions::create_queue)),
    ("GET", "queues/*", "http.counts", |call| backlog::counts(call).boxed()),
    ("GET", "queues/*/tasks", "http.tasks", |call| backlog::list(call).boxed()),
    ("POST", "queues/*/purge", "http.purge", |call| audited(call, backlog::purge)),
    ("POST", "queues/*/seek", "http.seek", |call| audited(call, backlog::seek)),
    ("POST", "tasks/*/*/*/cancel", "http.cancel", |call| audited(call, backlog::cancel)),
    ("POST", "queues/*/tasks", "http.submit", |call| queues::submit(call).boxed()),
    ("POST", "queues/*/receive", "http.receive", |call| queues::receive(call).boxed()),
    ("POST", "queues/*/receive.json", "http.receive", |call| queues::receive(call).boxed()),
    ("GET", "tasks/*/*/*", "http.task", |call| queues::status(call).boxed()),
    ("POST", "receipts/*/*", SETTLE, |call| queues::settle(call).boxed()),
    ("POST", "tickets", "http.ticket", |call| tickets::issue(call).boxed()),
    ("POST", "tickets/revoke", REVOKE, |call| tickets::revoke(call).boxed()),
    ("GET", "socket", SOCKET, |call| async { socket(call) }.boxed()),
];

const REVOKE: &str = "http.revoke";
const SETTLE: &str = "http.settle";
pub(crate) const SOCKET: &str = "http.socket";

/// What all requests to a broker share.
pub(crate) struct Api {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) streams: Arc<Streams>,
    pub(crate) logins: Logins,
    write_rates: WriteRates,
    invalid_writes: Attempts,
    pub(crate) failed_wills: Attempts,
    /// One permit for each byte that large bodies may take. It is separate from the broker's budget for batches,
    /// because a request needs that one while it still holds its body.
    body_bytes: Arc<Semaphore>,
}

/// A request whose caller is known.
struct Call<'a> {
    api: &'a Api,
    rights: Arc<Rights>,
    address: IpAddr,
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
            Arc::new(Semaphore::new(body::SPLIT_BYTES_MAX.max(cluster.node().config.in_flight_bytes_max as usize)));
        Self {
            streams: Streams::start(Arc::clone(&cluster), logins.requests.permits, Arc::clone(&logins.revocations)),
            cluster,
            logins,
            write_rates: WriteRates::default(),
            invalid_writes: Attempts::default(),
            failed_wills: Attempts::default(),
            body_bytes,
        }
    }

    pub(crate) async fn route(&self, origin: &Origin, head: &Parts, body: &mut RequestBody) -> Result<Reply> {
        let method = if head.method == Method::HEAD { "GET" } else { head.method.as_str() };
        if let Some(file) = File::at(head) {
            return Ok(if method == "GET" { file.reply() } else { wrong_method("GET") });
        }

        let parts: Vec<&str> = head.uri.path().strip_prefix(PATH).unwrap_or_default().split('/').collect();
        let is_path = |path: &str| {
            let mut parts = parts.iter();
            path.split('/').all(|wanted| parts.next().is_some_and(|it| wanted == "*" || wanted == *it))
                && parts.len() == 0
        };
        let of_path = || CALLS.iter().filter(|call| is_path(call.1));
        let Some(&(_, path, name, handler)) = of_path().find(|call| method == call.0) else {
            let methods = of_path().map(|call| call.0).collect::<Vec<_>>().join(", ");
            ensure!(
                !methods.is_empty(),
                404,
                ResourceNotFound,
                "the API has no such path; /v1/openapi.json lists them"
            );
            return Ok(wrong_method(&methods));
        };

        let mut query = Query::parse(head.uri.query().unwrap_or_default())?;
        let mut names = Vec::new();
        let ticket = query.text("ticket")?;
        let rights = Arc::new(self.logins.identify(&head.headers, ticket.as_deref(), (origin, name)).await?);
        if rights.ticket.is_some() {
            self.streams.presence.load_revocations().await?;
            rights.check_unrevoked()?;
        }
        // Settlements are exempt from the quota, because the queue would deliver a job again if its settlement were
        // refused.
        if name != SETTLE {
            rights.count_request()?;
        }

        for (_, part) in path.split('/').zip(&parts).filter(|(wanted, _)| *wanted == "*") {
            names.push(decoded(part)?);
        }
        handler(Call { api: self, rights, address: origin.address, head, names, query, body }).await
    }
}

impl Call<'_> {
    /// Checks whether the caller wants one JSON object instead of lines. The path decides, because generated clients
    /// send `Accept: */*`.
    fn wants_object(&self) -> bool {
        self.head.uri.path().strip_suffix(".json").is_some()
    }

    /// Returns the access for a change, with the URL for the audit log. The URL holds no ticket, because tickets cannot
    /// make changes.
    fn audited_access(&self) -> Result<Access> {
        Ok(self.rights.full()?.clone().about(&format_args!("{}", self.head.uri)))
    }
}

/// Runs a handler, and records in the audit log how its changes have ended.
fn audited<'a, F>(call: Call<'a>, handler: fn(Call<'a>) -> F) -> BoxFuture<'a, Result<Reply>>
where
    F: Future<Output = Result<Reply>> + Send + 'a,
{
    Box::pin(async move {
        let access = call.rights.full()?.clone();
        let reply = handler(call).await;
        let (outcome, message) = match &reply {
            Ok(_) => (Outcome::Done, ""),
            Err(failure) if failure.status == 504 => (Outcome::Unknown, failure.message.as_str()),
            Err(failure) => (Outcome::Failed, failure.message.as_str()),
        };
        access.conclude(outcome, format_args!("{message}"));
        reply
    })
}

fn wrong_method(allowed: &str) -> Reply {
    let allowed = allowed.replace("GET", "GET, HEAD");
    reply::error(&failure!(405, InvalidRequest, "this path takes {allowed}")).with("allow", &allowed)
}

/// Answers the opening handshake of RFC 6455.
fn socket(call: Call<'_>) -> Result<Reply> {
    call.query.finish()?;
    let upgrade = header(&call.head.headers, "upgrade");
    let version = header(&call.head.headers, "sec-websocket-version");
    let key = header(&call.head.headers, "sec-websocket-key");
    if call.head.version != Version::HTTP_11
        || !upgrade.eq_ignore_ascii_case("websocket")
        || version != "13"
        || call.head.method != Method::GET
        || !tokens(&call.head.headers, "connection").iter().any(|option| option == "upgrade")
        || !BASE64.decode(key).is_ok_and(|nonce| nonce.len() == 16)
    {
        let failure = failure!(400, InvalidRequest, "this path needs a client of WebSocket, over HTTP/1.1");
        return Ok(reply::error(&failure).with("sec-websocket-version", "13"));
    }

    let hash = Sha1::digest([key, "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"].concat());
    let reply =
        reply::new(101, Content::Socket(call.rights)).with("connection", "upgrade").with("upgrade", "websocket");
    Ok(reply.with("sec-websocket-accept", &BASE64.encode(hash)))
}

/// Returns a header of a request, or the empty text if it is missing or not ASCII.
fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Returns the items of a header that is a list, in lower case.
pub(crate) fn tokens(headers: &HeaderMap, name: &str) -> Vec<String> {
    let items = headers.get_all(name).into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let items = items.map(|item| String::from_utf8_lossy(item).trim().to_ascii_lowercase());
    items.filter(|item| !item.is_empty()).collect()
}
