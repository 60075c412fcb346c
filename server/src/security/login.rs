//! `Security.Login` and `Security.DescribeCaller`.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::security::scram::{Mechanism, ServerLogin};
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::change;
use crate::access::Access;
use crate::access::audit::Kind;
use crate::access::gate::not_ready;
use crate::access::identity::Identity;
use crate::replicas::Node;
use crate::reply_error::{invalid_request, status};

/// How long the client may take for each message. It hashes the password before the second.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves a login, and returns its two responses.
pub(super) async fn login(
    node: &Node,
    address: IpAddr,
    mut requests: Streaming<v1::LoginRequest>,
) -> Result<impl Stream<Item = Result<v1::LoginResponse, Status>> + Send + use<>, Status> {
    let gate = Arc::clone(&node.path.gate);
    if !gate.is_current() {
        return Err(status(&not_ready("it is starting")));
    }
    let first = next(&mut requests).await?;
    let mechanism = Mechanism::from_name(&first.mechanism);
    let mechanism = mechanism.ok_or_else(|| {
        invalid_request("mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512", Some("mechanism".to_owned()))
    })?;
    let refuse = |message: String| {
        gate.record_login(Kind::Unauthenticated, None, address, "Login", &message);
        status(&v1::Error::new(ErrorCode::AuthenticationFailed, message))
    };
    if gate.security().borrow().users.is_empty() {
        return Err(refuse(
            "this cluster has no users; to create one, run: tidelog user create admin --role admin".to_owned(),
        ));
    }
    let (secret, mut generation) = (change::secret(node).await?.clone(), 0);
    let started = ServerLogin::start(&first.message, |user| {
        let found = gate.verifier(&secret, mechanism, user);
        generation = found.1;
        found.0
    });
    let (login, message) = started.map_err(|error| refuse(error.to_string()))?;
    let finish = async move {
        let (last, user) = (next(&mut requests).await?, (login.user().clone(), generation));
        let logged_in =
            gate.log_in(&secret, user, (address, "Login"), async { login.finish(&last.message).ok() }).await;
        let (message, token) = logged_in.map_err(|error| status(&error))?;
        let lifetime_ms = u64::try_from(gate.config.session_lifetime.as_millis()).unwrap_or(u64::MAX);
        Ok(v1::LoginResponse { message, token: token.expose().to_owned(), lifetime_ms })
    };
    let challenge = v1::LoginResponse { message, ..v1::LoginResponse::default() };
    Ok(futures_util::StreamExt::chain(stream::iter([Ok(challenge)]), stream::once(finish)))
}

async fn next(requests: &mut Streaming<v1::LoginRequest>) -> Result<v1::LoginRequest, Status> {
    let late =
        |_| status(&v1::Error::new(ErrorCode::RequestTimedOut, "the next message of the login did not arrive in time"));
    timeout(MESSAGE_TIMEOUT, requests.message())
        .await
        .map_err(late)??
        .ok_or_else(|| invalid_request("a login has two requests", None))
}

pub(super) async fn describe_caller(
    node: &Node,
    access: Access,
    _: v1::DescribeCallerRequest,
) -> Result<v1::DescribeCallerResponse, Status> {
    access.authenticated()?;
    let ((mode, security), identity) = (node.path.gate.settings(), access.identity());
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
