//! Issues and revokes tickets.

use serde::Deserialize;
use serde_json::json;
use tidelog_broker::access::audit::Kind;
use tidelog_broker::access::permission::AlterSecurity;
use tidelog_client::Name;

use super::reply::{self, Reply};
use super::{Call, REVOKE, body};
use crate::failure::{Result, invalid};
use crate::json::parse;
use crate::rights::ticket::check_subject;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with subject")]
struct Revocation {
    subject: String,
    issuer: Option<String>,
}

pub(super) async fn issue(mut call: Call<'_>) -> Result<Reply> {
    let body = call.body(body::SMALL_BYTES_MAX).await?;
    let revocable_from = call.api.streams.presence.revocations_end().await;
    let (ticket, expires_ms) = call.api.logins.issue(&call.rights, body::text(&body)?.as_bytes(), revocable_from)?;
    Ok(reply::json(json!({ "ticket": ticket, "expires_ms": expires_ms }).to_string()))
}

/// Revokes the tickets of one issuer for a subject. An issuer needs no permission for its own tickets.
pub(super) async fn revoke(mut call: Call<'_>) -> Result<Reply> {
    let body = call.body(body::SMALL_BYTES_MAX).await?;
    call.rights.full()?.authenticated()?;
    let Revocation { subject, issuer } = parse(body::text(&body)?.as_bytes())?;
    check_subject(&subject)?;
    let issuer = issuer.unwrap_or_else(|| call.rights.name());
    if issuer != call.rights.name() {
        Name::new(&issuer).map_err(|error| invalid(error).at(&"issuer"))?;
        let _permit = call.rights.full()?.permit::<AlterSecurity>(())?;
    }
    call.api.streams.presence.revoke(&issuer, &subject).await?;
    let revoked = json!({ "issuer": issuer, "subject": subject }).to_string();
    call.api.cluster.node().plane.gate.record_login(Kind::Change, call.rights.user(), call.address, REVOKE, &revoked);
    Ok(reply::json(revoked))
}
