//! `Security.Login`, `Security.DescribeCaller`, and the logout of the console.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::{Stream, TryStreamExt as _, stream};
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::security::scram::Mechanism;
use tidelog_raft::metadata::security::SecurityCommand;
use tokio::time::timeout;

use super::change;
use crate::access::Access;
use crate::access::identity::{Credential, Identity};
use crate::access::scram::Scram;
use crate::replicas::Node;
use crate::reply_error::{CallError, CallStream, invalid_request};

/// How long the client may take for each message. It hashes the password before the second.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves a login, and returns its two responses.
pub async fn login(
    node: &Node,
    address: IpAddr,
    mut requests: CallStream<v1::LoginRequest>,
) -> Result<impl Stream<Item = Result<v1::LoginResponse, CallError>> + Send + use<>, CallError> {
    let first = next(&mut requests).await?;
    let mechanism = Mechanism::from_name(&first.mechanism);
    let mechanism = mechanism.ok_or_else(|| {
        invalid_request("mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512", Some("mechanism".to_owned()))
    })?;
    let started = Scram::start(
        &node.plane.gate,
        async { change::secret(node).await.cloned() },
        (address, "Login"),
        mechanism,
        &first.message,
    )
    .await;
    let (scram, message) = started?;
    let lifetime_ms = u64::try_from(node.config.session_lifetime.as_millis()).unwrap_or(u64::MAX);
    let finish = async move {
        let last = next(&mut requests).await?;
        let (message, token) = scram.finish(&last.message).await?;
        Ok(v1::LoginResponse { message, token: token.expose().to_owned(), lifetime_ms })
    };
    let challenge = v1::LoginResponse { message, ..v1::LoginResponse::default() };
    Ok(futures_util::StreamExt::chain(stream::iter([Ok(challenge)]), stream::once(finish)))
}

async fn next(requests: &mut CallStream<v1::LoginRequest>) -> Result<v1::LoginRequest, CallError> {
    let late = |_| {
        CallError::from(v1::Error::new(
            ErrorCode::RequestTimedOut,
            "the next message of the login did not arrive in time",
        ))
    };
    timeout(MESSAGE_TIMEOUT, requests.try_next())
        .await
        .map_err(late)??
        .ok_or_else(|| invalid_request("a login has two requests", None))
}

/// Ends the caller's session on all brokers.
pub async fn log_out(node: &Node, access: Access) -> Result<(), CallError> {
    let Identity::User { name, credential: Credential::Session { expires_ms, .. }, .. } = access.identity().clone()
    else {
        return Ok(());
    };
    let permit = access.about(&"Logout").credentials_of(Some(&name), super::tokens::CENTURY)?;
    let command = SecurityCommand::EndSession { name, expires_ms, now_ms: super::tokens::expired_by_ms(node) };
    change::apply(node, &permit, command).await.map(drop)
}

pub async fn describe_caller(
    node: &Node,
    access: Access,
    _: v1::DescribeCallerRequest,
) -> Result<v1::DescribeCallerResponse, CallError> {
    access.authenticated()?;
    let ((mode, security), identity) = (node.plane.gate.settings(), access.identity());
    let roles = match identity {
        Identity::User { name, roles, .. } => {
            let held = security.roles_of(name, roles).filter(|(role, allows)| *allows && security.role(role).is_some());
            held.map(|(role, _)| role.to_string()).collect()
        }
        _ => Vec::new(),
    };
    Ok(v1::DescribeCallerResponse {
        user: (*identity != Identity::Anonymous).then(|| identity.to_string()),
        roles,
        method: identity.method().to_owned(),
        expires_ms: access.expires_ms(),
        mode: mode.to_field(),
    })
}
