//! Identifies the caller of a request, by the users, tokens and certificates of the other protocols, or by a ticket.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::{HeaderMap, header};
use parking_lot::Mutex;
use tidelog_broker::access::audit::Kind;
use tidelog_broker::access::gate::{Authenticated, Gate, Requirement};
use tidelog_broker::access::identity::Identity;
use tidelog_broker::access::{Access, ticket, tokens};
use tidelog_broker::config::TlsMode;
use tidelog_broker::connections::origin::Origin;
use tidelog_client::{Name, Secret};
use tidelog_port::http_api::bearer_token;
use tidelog_proto::security::crypto::{keyed_hash, random};
use tokio::time::Instant;

use super::Rights;
use super::revocations::Revocations;
use super::ticket::Scope;
use crate::failure::{Failure, Result, ensure, failure, invalid};
use crate::shares::Shares;

const SESSIONS_MAX: usize = 256;

/// The broker limits the open requests, event streams and WebSockets of each subject, because browsers are untrusted.
const REQUESTS_PER_SUBJECT_MAX: usize = 100;

/// A connection, and the name of its call for the audit log.
type From<'a> = (&'a Origin, &'static str);

pub(crate) struct Logins {
    gate: Arc<Gate>,
    pub(super) cluster_id: String,
    /// The sessions of recent passwords, by their keyed hashes. To check a password takes tens of milliseconds.
    sessions: Mutex<Vec<([u8; 32], Instant, Secret)>>,
    key: [u8; 32],
    pub(crate) requests: Shares,
    pub(crate) revocations: Arc<Revocations>,
}

impl Logins {
    pub(crate) fn new(gate: Arc<Gate>, cluster_id: String) -> Self {
        let requests = Shares::new(REQUESTS_PER_SUBJECT_MAX.min(gate.config.connections_max.div_ceil(4)));
        Self {
            gate,
            cluster_id,
            sessions: Mutex::default(),
            key: random(),
            requests,
            revocations: Arc::new(Revocations::new()),
        }
    }

    /// Returns the rights of a request. `ticket` is from its address.
    pub(crate) async fn identify(&self, headers: &HeaderMap, ticket: Option<&str>, from: From<'_>) -> Result<Rights> {
        let (origin, call) = from;
        let gate = &self.gate;
        if gate.config.tls == TlsMode::Required && !origin.is_encrypted {
            return Err(self.refuse(from, "this broker requires TLS: use https://"));
        }

        let header = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
        let of = |scheme| header.filter(|(it, _)| it.eq_ignore_ascii_case(scheme)).map(|(_, text)| text.trim());
        if let Some(ticket) = ticket.or(of("bearer").filter(|token| token.starts_with(ticket::PREFIX))) {
            let mut rights = self.redeem(ticket, from)?;
            let share = rights.take_share(&self.requests, "open requests, event streams and WebSockets")?;
            rights.held = (share, origin.socket.as_ref().map(|socket| Arc::clone(&socket.ticket_calls)));
            return Ok(rights);
        }
        ensure!(
            !origin.is_of_page_port,
            403,
            ClusterAuthorizationFailed,
            "the port for pages accepts only tickets; other callers use the main port"
        );

        let has_none = header.is_none() && origin.certificate.is_none() && origin.certificate_fault.is_none();
        let caller = match of("basic") {
            Some(encoded) => Box::pin(self.basic(encoded, from)).await?,
            None => gate.authenticate(bearer_token(gate, headers), origin, call, false).map_err(|error| match error
                .into()
            {
                Failure { status: 401, .. } if has_none => failure!(
                    401,
                    AuthenticationFailed,
                    "this cluster requires a ticket, or the header Authorization: Bearer TOKEN"
                ),
                other => other,
            })?,
        };
        Ok(self.rights(caller, None, from))
    }

    pub(crate) fn redeem(&self, ticket: &str, from: From<'_>) -> Result<Rights> {
        ensure!(
            ticket.starts_with(ticket::PREFIX),
            401,
            AuthenticationFailed,
            "this is not a ticket; a token belongs into the header Authorization"
        );
        let (issuer, conditions) = self.gate.redeem_ticket(&self.cluster_id, ticket, from.0, from.1)?;
        let mut scope: Scope = serde_json::from_str(&conditions.scope).map_err(invalid)?;
        scope.revocable_from = conditions.revocable_from;
        Ok(self.rights(issuer, Some(scope), from))
    }

    fn rights(&self, caller: Authenticated, ticket: Option<Scope>, (origin, call): From<'_>) -> Rights {
        if caller.identity == Identity::Anonymous {
            self.gate.note_anonymous(origin);
        }
        let access = Access::new(&self.gate, caller.clone(), Some(origin.address), call);
        ticket.iter().for_each(|scope| access.name_subject(&scope.subject));
        let revocations = Arc::clone(&self.revocations);
        Rights { gate: Arc::clone(&self.gate), caller, access, ticket, revocations, held: (None, None) }
    }

    async fn basic(&self, encoded: &str, from: From<'_>) -> Result<Authenticated> {
        let (origin, call) = from;
        let gate = &self.gate;
        let identify = |token: Option<&str>| Ok(gate.authenticate(token, origin, call, false)?);
        let decoded = Secret::new(String::from_utf8_lossy(&BASE64.decode(encoded).unwrap_or_default()));
        let (user, password) = decoded.expose().split_once(':').unwrap_or_default();

        // A proxy in front of an open cluster may have its own users.
        let is_known = Name::new(user).is_ok_and(|name| gate.security().borrow().users.contains_key(&name));
        if !is_known && gate.requirement() != Requirement::Login {
            return identify(None);
        }
        if password.starts_with(tokens::PREFIX) {
            return identify(Some(password));
        }
        if !origin.is_encrypted {
            return Err(self.refuse(from, "a password needs TLS: use https://, or a token"));
        }

        // The address is part of the hash, so that the cache tells no other client whether it has guessed right.
        let hash = keyed_hash(&self.key, &[origin.address.to_string().as_bytes(), encoded.as_bytes()]);
        let is_fresh = |since: &Instant| since.elapsed() < gate.config.session_lifetime / 2;
        let known = self.sessions.lock().iter().find(|it| it.0 == hash && is_fresh(&it.1)).map(|it| it.2.clone());
        if let Some(Ok(caller)) = known.map(|session| identify(Some(session.expose()))) {
            return Ok(caller);
        }

        self.sessions.lock().retain(|it| it.0 != hash);
        let session = gate.check_password(user, Secret::new(password), (origin.address, call)).await?;
        let mut sessions = self.sessions.lock();
        sessions.truncate(SESSIONS_MAX - 1);
        sessions.insert(0, (hash, Instant::now(), session.clone()));
        identify(Some(session.expose()))
    }

    fn refuse(&self, (origin, call): From<'_>, reason: &str) -> Failure {
        self.gate.record_login(Kind::Unauthenticated, None, origin.address, call, "no TLS");
        failure!(401, AuthenticationFailed, "{reason}")
    }
}
