//! `Security.Login` and `Security.DescribeCaller`.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::security::Secret;
use tidelog_proto::security::scram::{Mechanism, ServerLogin};
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::change;
use crate::access::audit::Kind;
use crate::access::gate::{Gate, not_ready};
use crate::access::identity::Identity;
use crate::access::{Access, ClusterSecret};
use crate::replicas::Node;
use crate::reply_error::{invalid_request, status};

/// How long the client may take for each message. It hashes the password before the second.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// A login by SCRAM, between the client's two messages. Both protocols use it.
pub(crate) struct Scram {
    gate: Arc<Gate>,
    secret: ClusterSecret,
    login: ServerLogin,
    generation: u64,
    /// The client's address, and the call.
    from: (IpAddr, &'static str),
}

impl Scram {
    /// Reads the client's first message, and returns the challenge.
    pub(crate) async fn start(
        node: &Node,
        from: (IpAddr, &'static str),
        mechanism: Mechanism,
        message: &str,
    ) -> Result<(Self, String), v1::Error> {
        let gate = Arc::clone(&node.path.gate);
        if !gate.is_current() {
            return Err(not_ready("it is starting"));
        }
        let refuse = |message: &str| {
            gate.record_login(Kind::Unauthenticated, None, from.0, from.1, message);
            v1::Error::new(ErrorCode::AuthenticationFailed, message)
        };
        if gate.security().borrow().users.is_empty() {
            return Err(refuse(
                "this cluster has no users; to create one, run: tidelog user create admin --role admin",
            ));
        }
        let (secret, mut generation) = (change::secret(node).await.map_err(|it| refuse(it.message()))?.clone(), 0);
        let started = ServerLogin::start(message, |user| {
            let found = gate.verifier(&secret, mechanism, user);
            generation = found.1;
            found.0
        });
        let (login, challenge) = started.map_err(|error| refuse(&error.to_string()))?;
        Ok((Self { gate, secret, login, generation, from }, challenge))
    }

    /// Checks the client's proof. Returns the broker's last message, and a session token.
    pub(crate) async fn finish(self, message: &str) -> Result<(String, Secret), v1::Error> {
        let Self { gate, secret, login, generation, from } = self;
        gate.log_in(&secret, (login.user().clone(), generation), from, async { login.finish(message).ok() }).await
    }
}

/// Serves a login, and returns its two responses.
pub(super) async fn login(
    node: &Node,
    address: IpAddr,
    mut requests: Streaming<v1::LoginRequest>,
) -> Result<impl Stream<Item = Result<v1::LoginResponse, Status>> + Send + use<>, Status> {
    let first = next(&mut requests).await?;
    let mechanism = Mechanism::from_name(&first.mechanism);
    let mechanism = mechanism.ok_or_else(|| {
        invalid_request("mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512", Some("mechanism".to_owned()))
    })?;
    let started = Scram::start(node, (address, "Login"), mechanism, &first.message).await;
    let (scram, message) = started.map_err(|error| status(&error))?;
    let lifetime_ms = u64::try_from(node.config.session_lifetime.as_millis()).unwrap_or(u64::MAX);
    let finish = async move {
        let last = next(&mut requests).await?;
        let (message, token) = scram.finish(&last.message).await.map_err(|error| status(&error))?;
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
