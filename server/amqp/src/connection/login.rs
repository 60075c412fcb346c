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

const CALL: &str = "connection.start-ok";

pub(super) async fn log_in(gate: &Arc<Gate>, origin: &Arc<Origin>, mechanism: &str, response: &[u8]) -> Result<Rights> {
    if gate.config.tls == TlsMode::Required && !origin.is_encrypted {
        return Err(refuse(gate, origin, "this broker requires TLS: use amqps://"));
    }
    let [user, password] = match mechanism {
        "PLAIN" => [1, 2].map(|place| response.splitn(3, |byte| *byte == 0).nth(place)),
        "AMQPLAIN" => ["LOGIN", "PASSWORD"].map(|key| Entries(response).get(key)?.string()),
        "EXTERNAL" => [None; 2],
        other => return Err(fault!(CommandInvalid, "unknown authentication mechanism '{other}'")),
    };
    let user = String::from_utf8_lossy(user.unwrap_or_default()).into_owned();
    let caller = authenticate(gate, origin, &user, password).await?;
    if caller.identity == Identity::Anonymous {
        gate.note_anonymous(origin);
    }
    Ok(Rights::new(Arc::clone(gate), Arc::clone(origin), user, caller))
}

/// Replaces the credentials of a connection before they expire.
pub(super) async fn update_secret(rights: &Rights, secret: &[u8]) -> Result<()> {
    let caller = authenticate(&rights.gate, &rights.origin, &rights.login, Some(secret)).await?;
    ensure!(caller.identity.user() == rights.user.as_ref(), NotAllowed, "a new secret cannot change the user");
    rights.replace(caller);
    Ok(())
}

async fn authenticate(gate: &Gate, origin: &Origin, user: &str, password: Option<&[u8]>) -> Result<Authenticated> {
    let identify = |token: Option<&Secret>| Ok(gate.authenticate(token.map(Secret::expose), origin, CALL, false)?);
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
        return Err(refuse(gate, origin, "a password needs TLS: use amqps://, or a token as the password"));
    }
    let mut caller = identify(Some(&gate.check_password(user, password, (origin.address, CALL)).await?))?;
    // A client cannot log in again on its connection. A change of the user still ends the session.
    caller.expires_ms = None;
    Ok(caller)
}

fn refuse(gate: &Gate, origin: &Origin, reason: &str) -> Fault {
    gate.record_login(Kind::Unauthenticated, None, origin.address, CALL, "no TLS");
    Code::AccessRefused.because(&reason)
}
