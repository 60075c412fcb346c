//! Issues and revokes tickets.

use serde::Deserialize;
use serde_json::json;

use super::reply::{self, Reply};
use super::{Call, body};
use crate::failure::Result;
use crate::json::parse;
use crate::rights::ticket::check_subject;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with subject")]
struct Revocation {
    subject: String,
}

pub(super) async fn issue(mut call: Call<'_>) -> Result<Reply> {
    let body = call.body(body::SMALL_BYTES_MAX).await?;
    let revocable_from = call.api.streams.presence.revocations_end().await;
    let (ticket, expires_ms) = call.api.logins.issue(&call.rights, body::text(&body)?.as_bytes(), revocable_from)?;
    Ok(reply::json(json!({ "ticket": ticket, "expires_ms": expires_ms }).to_string()))
}

/// Ends the tickets that the caller has issued for a subject. That needs no permission, because it only takes back.
pub(super) async fn revoke(mut call: Call<'_>) -> Result<Reply> {
    let body = call.body(body::SMALL_BYTES_MAX).await?;
    call.rights.full()?.authenticated()?;
    let Revocation { subject } = parse(body::text(&body)?.as_bytes())?;
    check_subject(&subject)?;
    call.api.streams.presence.revoke(&call.rights.name(), &subject).await?;

    Ok(reply::json(json!({ "subject": subject }).to_string()))
}
