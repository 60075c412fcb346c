//! Logins by SCRAM.

use std::net::IpAddr;
use std::sync::Arc;

use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::security::Secret;
use tidelog_proto::security::scram::{Mechanism, ServerLogin};

use super::ClusterSecret;
use super::audit::Kind;
use super::gate::{Gate, UNREGISTERED, not_ready};
use crate::reply_error::CallError;

/// A login by SCRAM, between the client's two messages. Both protocols use it.
pub struct Scram {
    gate: Arc<Gate>,
    secret: ClusterSecret,
    login: ServerLogin,
    generation: u64,
    /// The client's address, and the call.
    from: (IpAddr, &'static str),
}

impl Scram {
    /// Reads the client's first message, and returns the challenge.
    pub async fn start(
        gate: &Arc<Gate>,
        secret: impl Future<Output = Result<ClusterSecret, CallError>>,
        from: (IpAddr, &'static str),
        mechanism: Mechanism,
        message: &str,
    ) -> Result<(Self, String), v1::Error> {
        let gate = Arc::clone(gate);
        if !gate.is_current() {
            return Err(not_ready(UNREGISTERED));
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
        let (secret, mut generation) = (secret.await.map_err(|it| refuse(&it.to_string()))?, 0);
        let started = ServerLogin::start(message, |user| {
            let found = gate.verifier(&secret, mechanism, user);
            generation = found.1;
            found.0
        });
        let (login, challenge) = started.map_err(|error| refuse(&error.to_string()))?;
        Ok((Self { gate, secret, login, generation, from }, challenge))
    }

    /// Checks the client's proof. Returns the broker's last message, and a session token.
    pub async fn finish(self, message: &str) -> Result<(String, Secret), v1::Error> {
        let Self { gate, secret, login, generation, from } = self;
        gate.log_in(&secret, (login.user().clone(), generation), from, async { login.finish(message).ok() }).await
    }
}
