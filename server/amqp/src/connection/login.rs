//! Logins, with the users, tokens and certificates of the other protocols. A token takes the place of a password.

use std::sync::Arc;

use tidelog_broker::access::audit::Kind;
use tidelog_broker::access::gate::{Authenticated, Gate, Requirement};
use tidelog_broker::access::identity::Identity;
use tidelog_broker::access::tokens;
use tidelog_broker::config::TlsMode;
use tidelog_broker::connections::origin::Origin;
use tidelog_proto::security::{Name, Secret};

use crate::session::rights::Rights;
use crate::wire::fault::{Code, Fault, Result, ensure, fault};
use crate::wire::table::Entries;

/// The protocol of a login.
#[derive(Clone, Copy)]
pub(crate) struct Protocol {
    /// The name of the login in the audit log.
    pub(crate) call: &'static str,
    /// The scheme of a URL with TLS.
    pub(crate) secure_scheme: &'static str,
}

const AMQP: Protocol = Protocol { call: "connection.start-ok", secure_scheme: "amqps" };

pub(super) async fn log_in(
    gate: &Arc<Gate>,
    origin: &Arc<Origin>,
    mechanism: &str,
    response: &[u8],
) -> Result<Arc<Rights>> {
    if gate.config.tls == TlsMode::Required && !origin.is_encrypted {
        return Err(refuse(gate, origin, AMQP, "this broker requires TLS: use amqps://"));
    }
    let [user, password] = match mechanism {
        "PLAIN" => [1, 2].map(|place| response.splitn(3, |byte| *byte == 0).nth(place)),
        "AMQPLAIN" => ["LOGIN", "PASSWORD"].map(|key| Entries(response).get(key)?.string()),
        "EXTERNAL" => [None; 2],
        other => return Err(fault!(CommandInvalid, "unknown authentication mechanism '{other}'")),
    };
    let user = String::from_utf8_lossy(user.unwrap_or_default()).into_owned();
    rights_of(gate, origin, AMQP, user, password).await
}

/// Returns the rights of a password or a token, or else those of the connection's certificate.
pub(crate) async fn rights_of(
    gate: &Arc<Gate>,
    origin: &Arc<Origin>,
    protocol: Protocol,
    user: String,
    password: Option<&[u8]>,
) -> Result<Arc<Rights>> {
    let caller = authenticate(gate, origin, protocol, &user, password).await?;
    if caller.identity == Identity::Anonymous {
        gate.note_anonymous(origin);
    }
    Ok(Arc::new(Rights::new(Arc::clone(gate), Arc::clone(origin), user, caller)))
}

/// Replaces the credentials of a connection before they expire.
pub(super) async fn update_secret(rights: &Rights, secret: &[u8]) -> Result<()> {
    let caller = authenticate(&rights.gate, &rights.origin, AMQP, &rights.login, Some(secret)).await?;
    ensure!(caller.identity.user() == rights.user.as_ref(), NotAllowed, "a new secret cannot change the user");
    rights.replace(caller);
    Ok(())
}

async fn authenticate(
    gate: &Gate,
    origin: &Origin,
    protocol: Protocol,
    user: &str,
    password: Option<&[u8]>,
) -> Result<Authenticated> {
    let identify =
        |token: Option<&Secret>| Ok(gate.authenticate(token.map(Secret::expose), origin, protocol.call, false)?);
    let Some(password) = password.map(|it| Secret::new(String::from_utf8_lossy(it))) else { return identify(None) };
    let (security, text) = (gate.settings().1, password.expose());
    let is_jwt = gate.config.accepts_jwts() && text.starts_with("ey") && text.split('.').count() == 3;
    if is_jwt || text.starts_with(tokens::PREFIX) && !security.users.is_empty() {
        return identify(Some(&password));
    }
    // Every client sends some login, by default as `guest`.
    let is_meant = origin.is_encrypted && Name::new(user).is_ok_and(|name| security.users.contains_key(&name));
    if !is_meant && gate.requirement() != Requirement::Login {
        return identify(None);
    }
    if !origin.is_encrypted {
        let reason = format!("a password needs TLS: use {}://, or a token as the password", protocol.secure_scheme);
        return Err(refuse(gate, origin, protocol, &reason));
    }
    let mut caller = identify(Some(&gate.check_password(user, password, (origin.address, protocol.call)).await?))?;
    // A client cannot log in again on its connection. A change of the user still ends the session.
    caller.expires_ms = None;
    Ok(caller)
}

fn refuse(gate: &Gate, origin: &Origin, protocol: Protocol, reason: &str) -> Fault {
    gate.record_login(Kind::Unauthenticated, None, origin.address, protocol.call, "no TLS");
    Code::AccessRefused.because(&reason)
}
