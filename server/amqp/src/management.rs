//! The part of RabbitMQ's management API that monitors, autoscalers and the command line call.
//!
//! A change of an exchange, a queue or a binding runs the AMQP method on a channel without a connection, and so needs
//! the same permits.
//!
//! - `declarations`: exchanges and bindings, and the changes of queues
//! - `queues`: the lists of queues, with their lengths
//! - `hosts`: virtual hosts, with their policies and connections

mod declarations;
mod hosts;
mod queues;

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use percent_encoding::percent_decode_str;
use serde_json::{Value as Json, json};
use tidelog_broker::access::Access;
use tidelog_broker::access::quota::Rate;
use tidelog_proto::text::without_bom;

use crate::channel::Channel;
use crate::definitions::Request;
use crate::definitions::fields::{Fields, NAME_BYTES_MAX};
use crate::hub::Hub;
use crate::session::Session;
use crate::session::rights::{Rights, conclude};
use crate::topology::entry::{Entry, Kind};
use crate::wire::fault::{Code, Fault, Result, ensure, fault};
use crate::wire::table::Table;

/// The name of all calls in the audit log.
pub(crate) const CALL: &str = "amqp.management";

pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    /// JSON, or nothing.
    pub(crate) body: Bytes,
    /// The path of a new binding. Tools take its ID from there.
    pub(crate) location: Option<String>,
}

/// A request whose caller is known.
struct Call<'a> {
    hub: &'a Arc<Hub>,
    rights: &'a Arc<Rights>,
    access: Access,
    query: &'a str,
    body: &'a [u8],
}

pub(crate) async fn answer(hub: &Arc<Hub>, rights: &Arc<Rights>, request: &Request) -> Reply {
    rights.spend(Rate::Requests, 1).await;
    let Request { method, target, body } = request;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let access = rights.access(CALL).about(&format_args!("{method} {path} {}", String::from_utf8_lossy(body)));
    let call = Call { hub, rights, access, query, body };
    let result = call.route(method, path).await;
    conclude(&call.access, result.as_ref().err());
    result.unwrap_or_else(|fault| Reply::refusal(&fault))
}

impl Reply {
    const DONE: Self = Self { status: StatusCode::NO_CONTENT, body: Bytes::new(), location: None };

    /// Returns an error with RabbitMQ's status and name.
    pub(crate) fn refusal(fault: &Fault) -> Self {
        let (status, error) = match fault.code {
            Code::NotFound => (StatusCode::NOT_FOUND, "Object Not Found"),
            Code::AccessRefused | Code::NotAllowed | Code::ConnectionForced => {
                (StatusCode::UNAUTHORIZED, "not_authorized")
            }
            Code::NotImplemented => (StatusCode::NOT_IMPLEMENTED, "not_implemented"),
            Code::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            _ => (StatusCode::BAD_REQUEST, "bad_request"),
        };
        Self { status, ..Self::of(&json!({ "error": error, "reason": fault.reason() })) }
    }

    fn of(value: &Json) -> Self {
        Self { status: StatusCode::OK, body: value.to_string().into(), location: None }
    }

    fn put(is_new: bool) -> Self {
        if is_new { Self { status: StatusCode::CREATED, ..Self::DONE } } else { Self::DONE }
    }
}

impl Call<'_> {
    async fn route(&self, method: &str, path: &str) -> Result<Reply> {
        let parts = parts_of(method, path)?;
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        self.access.authenticated()?;
        self.hub.log.prepare().await?;
        self.hub.log.catch_up().await?;
        if let (Some(fingerprint), [_, host, ..]) = (self.parameter("import")?, parts.as_slice()) {
            self.hub.virtual_hosts.admit(self.rights, host)?;
            self.hub.imports.current_import(host, &fingerprint)?;
        }

        match (method, parts.as_slice()) {
            ("GET", ["vhosts"]) => Ok(self.list_virtual_hosts()),
            ("GET", ["vhosts", host]) => self.show_virtual_host(host),
            ("PUT", ["vhosts", host]) => self.put_virtual_host(host).await,
            ("DELETE", ["vhosts", host]) => self.delete_virtual_host(host).await,
            ("PUT" | "DELETE", ["imports", host]) => self.set_importing(host, method == "PUT").await,
            ("GET", ["queues"]) => self.list_queues(None).await,
            ("GET", ["queues", host]) => self.list_queues(Some(host)).await,
            ("GET", ["queues", host, name]) => self.show_queue(host, name).await,
            ("PUT", ["queues", host, name]) => self.declare(Kind::Queue.named(host, name)).await,
            ("DELETE", ["queues", host, name]) => self.delete_queue(host, name).await,
            ("DELETE", ["queues", host, name, "contents"]) => self.purge(host, name).await,
            ("PUT", ["queues", host, name, "policies"]) => self.entrust(host, name).await,
            ("POST", ["policies", host]) => self.put_policies(host).await,
            ("GET", ["queues", host, name, "bindings"]) => self.list_bindings_to(&Kind::Queue.named(host, name)).await,
            ("GET", ["exchanges", host @ ..]) if host.len() <= 1 => self.list_exchanges(host.first().copied()),
            ("GET", ["bindings", host @ ..]) if host.len() <= 1 => self.list_all_bindings(host.first().copied()),
            ("GET", ["exchanges", host, name, "bindings", "source"]) => {
                self.list_bindings_from(&Kind::Exchange.named(host, name)).await
            }
            ("GET", ["exchanges", host, name, "bindings", "destination"]) => {
                self.list_bindings_to(&Kind::Exchange.named(host, name)).await
            }
            ("GET", ["exchanges", host, name]) => self.show_exchange(host, name).await,
            ("PUT", ["exchanges", host, name]) => self.declare(Kind::Exchange.named(host, name)).await,
            ("DELETE", ["exchanges", host, name]) => self.delete_exchange(host, name).await,
            ("DELETE", ["connections", id]) => self.close_connection(id).await,
            (_, ["bindings", host, "e", source, kind @ ("e" | "q"), name, rest @ ..]) => {
                let target = if *kind == "e" { Kind::Exchange } else { Kind::Queue }.named(host, name);
                match (method, rest) {
                    ("GET", []) => self.list_bindings(source, &target).await,
                    ("POST", []) => self.bind(source, &target).await,
                    ("GET", [key]) => self.show_binding(source, &target, key).await,
                    ("DELETE", [key]) => self.unbind(source, &target, key).await,
                    _ => Err(unknown(method, path)),
                }
            }
            (_, [list @ ("policies" | "operator-policies"), rest @ ..]) => {
                let is_operator = *list != "policies";
                let named = |host, name| Entry { is_operator, ..Kind::Policy.named(host, name) };
                match (method, rest) {
                    ("GET", [] | [_]) => self.list_policies(rest.first().copied(), is_operator),
                    ("GET", [host, name]) => self.show_policy(&named(host, name)),
                    ("PUT", [host, name]) => self.put_policy(named(host, name)).await,
                    ("DELETE", [host, name]) => self.delete_policy(&named(host, name)).await,
                    _ => Err(unknown(method, path)),
                }
            }
            _ => Err(unknown(method, path)),
        }
    }

    /// Checks that a connection of the caller could open a virtual host.
    async fn open(&self, virtual_host: &str) -> Result<()> {
        self.hub.virtual_hosts.admit(self.rights, virtual_host)?;
        let opened = self.hub.virtual_hosts.open_virtual_host(self.rights, virtual_host).await;
        opened.map_err(
            |fault| if fault.code == Code::NotAllowed { Code::NotFound.because(&fault.reason()) } else { fault },
        )
    }

    /// Checks that a virtual host exists, so that a mistyped name does not pass for an empty one.
    fn check_exists(&self, virtual_host: &str) -> Result<()> {
        self.hub.virtual_hosts.admit(self.rights, virtual_host)?;
        ensure!(
            self.hub.virtual_hosts.has_virtual_host(virtual_host),
            NotFound,
            "no vhost '{virtual_host}'; an import or its first declaration creates it"
        );
        Ok(())
    }

    /// Returns a channel that sends no frames.
    async fn channel(&self, virtual_host: &str) -> Result<Channel> {
        self.open(virtual_host).await?;
        let memory = &self.hub.metrics.pending_bytes;
        let session = Session::new(Arc::clone(self.rights), virtual_host.to_owned(), Table::default(), 0, memory);
        Ok(Channel::new(1, Arc::clone(self.hub), Arc::new(session)))
    }

    fn fields(&self) -> Result<Fields> {
        if self.body.is_empty() {
            return Ok(Fields::default());
        }
        let parsed = serde_json::from_slice(without_bom(self.body));
        parsed.map(Fields).map_err(|error| fault!(PreconditionFailed, "the body is no JSON object: {error}"))
    }

    /// Returns the first value of a parameter.
    ///
    /// `form_urlencoded` only finds the name. It would take `?page`, which is ignored, for `?page=`, which is refused.
    /// It would also replace invalid UTF-8 in the value, and a filter would then silently match nothing.
    fn parameter(&self, name: &str) -> Result<Option<String>> {
        let has_name = |pair: &&str| form_urlencoded::parse(pair.as_bytes()).any(|(key, _)| key == name);
        let value = self.query.split('&').filter(has_name).find_map(|pair| Some(pair.split_once('=')?.1));
        value.map(|value| decoded(&value.replace('+', " "))).transpose()
    }

    fn flag(&self, name: &str) -> Result<bool> {
        let parsed = self.parameter(name)?.map_or(Ok(false), |text| text.to_lowercase().parse());
        parsed.map_err(|_| fault!(PreconditionFailed, "the parameter {name} must be true or false"))
    }
}

/// Returns the parts of a path after `/api/`.
fn parts_of(method: &str, path: &str) -> Result<Vec<String>> {
    let rest = path.strip_prefix("/api/").ok_or_else(|| unknown(method, path))?;
    let mut parts = rest.split_terminator('/').map(decoded).collect::<Result<Vec<_>>>()?;
    // Flower and rascal do not escape the virtual host `/`, so an empty last part stands for it. A deletion is exempt,
    // because a script may have left the name out by mistake.
    if let [_, host] = parts.as_mut_slice()
        && host.is_empty()
        && method != "DELETE"
    {
        host.push('/');
    }
    // The seventh part is the escaped key of a binding, which may be longer than a name.
    let are_valid = parts.iter().take(6).all(|part| (1..=NAME_BYTES_MAX).contains(&part.len()));
    ensure!(are_valid, PreconditionFailed, "a name needs 1 to {NAME_BYTES_MAX} bytes; in a path, write / as %2F");
    Ok(parts)
}

fn decoded(text: &str) -> Result<String> {
    let decoded = percent_decode_str(text).decode_utf8();
    Ok(decoded.map_err(|_| fault!(PreconditionFailed, "'{text:.100}' is not UTF-8"))?.into_owned())
}

fn unknown(method: &str, path: &str) -> Fault {
    fault!(NotImplemented, "{method} {path:.200} is not in Tidelog's part of the management API")
}
