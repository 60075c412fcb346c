//! The calls that manage API tokens and join tokens.

use std::time::Duration;

use tidelog_proto::api::v1;
use tidelog_proto::ids::BrokerId;
use tidelog_proto::security::crypto::random;
use tidelog_proto::security::{Name, Operation, Resource};
use tidelog_proto::text::DurationText;
use tidelog_raft::metadata::security::{SecurityCommand, Token};

use super::change;
use super::users::{invalid, names, parsed};
use crate::access::cluster_secret::Purpose;
use crate::access::permission::AlterSecurity;
use crate::access::tokens::{JoinToken, new_api_token};
use crate::access::{Access, ClusterSecret};
use crate::clock::after;
use crate::replicas::Node;
use crate::reply_error::CallError;

const HOUR: Duration = Duration::from_secs(60 * 60);
const YEAR: Duration = Duration::from_secs(365 * 24 * HOUR.as_secs());

/// Longer than any session lasts.
pub(super) const CENTURY: Duration = Duration::from_secs(100 * YEAR.as_secs());

pub async fn create_token(
    node: &Node,
    access: Access,
    request: v1::CreateTokenRequest,
) -> Result<v1::CreateTokenResponse, CallError> {
    let user: Name = match request.user.as_str() {
        "" => {
            access.identity().user().cloned().ok_or_else(|| invalid("user", "name the user that the token is for"))?
        }
        name => parsed("user", name)?,
    };
    let permit = access.credentials_of(Some(&user), CENTURY)?;
    if request.description.contains(char::is_control) {
        return Err(invalid("description", "the description must be one line of text"));
    }
    let (id, hash, text) = new_api_token();
    let roles = names("roles", &request.roles)?;
    let expires_ms = expiry(node, request.lifetime_ms, YEAR)?;
    let token = Token { user, hash, roles, expires_ms, description: request.description };
    let listed = Some(listed(id, &token));
    change::apply(node, &permit, SecurityCommand::CreateToken { id, token, now_ms: expired_by_ms(node) }).await?;
    Ok(v1::CreateTokenResponse { token: text.expose().to_owned(), listed })
}

pub async fn delete_token(
    node: &Node,
    access: Access,
    request: v1::DeleteTokenRequest,
) -> Result<v1::SecurityChanged, CallError> {
    // The error does not quote the text, which may be a whole token.
    let id = u64::from_str_radix(&request.id, 16)
        .map_err(|_| invalid("id", "the ID of a token has 16 hexadecimal digits"))?;
    let owner = node.plane.gate.settings().1.tokens.get(&id).map(|token| token.user.clone());
    change::apply(node, &access.credentials_of(owner.as_ref(), CENTURY)?, SecurityCommand::DeleteToken { id }).await
}

pub async fn list_tokens(
    node: &Node,
    access: Access,
    _: v1::ListTokensRequest,
) -> Result<v1::ListTokensResponse, CallError> {
    access.authenticated()?;
    let (sees_all, security) = (access.may(Operation::Describe, Resource::Security), node.plane.gate.settings().1);
    let seen = security.tokens.iter().filter(|(_, token)| sees_all || access.identity().user() == Some(&token.user));
    Ok(v1::ListTokensResponse { tokens: seen.map(|(id, token)| listed(*id, token)).collect() })
}

/// Creates a join token. `authority` returns the certificate of the authority that follows from the cluster secret.
pub async fn create_join_token(
    node: &Node,
    access: Access,
    request: v1::CreateJoinTokenRequest,
    authority: impl FnOnce(&ClusterSecret) -> Vec<u8>,
) -> Result<v1::CreateJoinTokenResponse, CallError> {
    let permit = access.permit::<AlterSecurity>(())?;
    // A join token is as good as the cluster secret, which must stay secret while the cluster is still open.
    super::settings::check_admin(node, &access, "to create a join token")?;
    let secret = change::secret(node).await?;
    let id = u64::from_be_bytes(random());
    let broker_id = request.broker_id.map(BrokerId::new);
    let expires_ms = expiry(node, request.lifetime_ms, HOUR)?;
    change::apply(
        node,
        &permit,
        SecurityCommand::CreateJoinToken { id, broker_id, expires_ms, now_ms: expired_by_ms(node) },
    )
    .await?;
    let token = JoinToken::of(id, &secret.key(Purpose::JoinToken), authority(secret)).text();
    Ok(v1::CreateJoinTokenResponse { token: token.expose().to_owned(), expires_ms })
}

/// Returns the time for a command that also deletes the tokens or sessions which have expired by then.
pub(super) fn expired_by_ms(node: &Node) -> i64 {
    node.clock().running().map_or(0, |now| now.undisputed_ms())
}

fn expiry(node: &Node, lifetime_ms: u64, default: Duration) -> Result<i64, CallError> {
    let now_ms = node.clock().now_ms();
    let longest = node.config.token_lifetime_max;
    match Duration::from_millis(lifetime_ms) {
        Duration::ZERO => Ok(after(now_ms, default.min(longest))),
        lifetime if lifetime <= longest => Ok(after(now_ms, lifetime)),
        _ => {
            let longest = DurationText(longest);
            Err(invalid("lifetime_ms", format!("a token is valid for at most {longest} (token_lifetime_max_ms)")))
        }
    }
}

fn listed(id: u64, token: &Token) -> v1::Token {
    v1::Token {
        id: format!("{id:016x}"),
        user: token.user.to_string(),
        roles: token.roles.iter().map(Name::to_string).collect(),
        expires_ms: token.expires_ms,
        description: token.description.clone(),
    }
}
