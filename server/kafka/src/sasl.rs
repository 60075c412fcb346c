//! Logins of Kafka clients, with the users and tokens of gRPC. A client may log in again before its session ends.

use bytes::Bytes;
use tidelog_broker::access::gate::Authenticated;
use tidelog_broker::access::origin::Origin;
use tidelog_broker::access::scram::Scram;
use tidelog_broker::access::tokens;
use tidelog_broker::clock::now_ms;
use tidelog_broker::replicas::Node;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::security::Secret;
use tidelog_proto::security::scram::Mechanism;

use super::administration::Administration;
use super::codec::{Api as _, Writer, sasl_authenticate, sasl_handshake};
use super::failure::{Failure, ILLEGAL_SASL_STATE, UNSUPPORTED_SASL_MECHANISM};
use super::frames::{Closing, Header};

const CALL: &str = "SaslAuthenticate";

const MECHANISMS: [&str; 4] = ["SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "PLAIN"];

/// The login of a connection.
pub(crate) struct Sasl {
    admin: &'static Administration,
    caller: Option<Authenticated>,
    expected: Option<Expected>,
    /// After a handshake of version 0, tokens arrive without a header.
    is_bare: bool,
}

/// The next token of a login.
enum Expected {
    ScramFirst(Mechanism),
    ScramLast(Box<Scram>),
    Bearer,
    Plain,
}

impl Sasl {
    pub(crate) fn new(admin: &'static Administration) -> Self {
        Self { admin, caller: None, expected: None, is_bare: false }
    }

    pub(crate) fn serves(header: &Header) -> bool {
        [sasl_handshake::Request::KEY, sasl_authenticate::Request::KEY].contains(&header.key)
    }

    pub(crate) const fn caller(&self) -> Option<&Authenticated> {
        self.caller.as_ref()
    }

    pub(crate) const fn is_in_progress(&self) -> bool {
        self.expected.is_some()
    }

    pub(crate) const fn expects_bare_token(&self) -> bool {
        self.is_bare && self.is_in_progress()
    }

    /// Returns the response, and an error if the connection must close after it.
    pub(crate) async fn serve(
        &mut self,
        node: &Node,
        origin: &Origin,
        header: &Header,
        rest: Bytes,
    ) -> Result<(Writer, Result<(), Closing>), Closing> {
        if header.key == sasl_handshake::Request::KEY {
            let name = header.request::<sasl_handshake::Request>(rest)?.mechanism;
            // PLAIN sends the password itself.
            let offered = &MECHANISMS[..if origin.is_encrypted { 4 } else { 3 }];
            self.is_bare = header.version == 0;
            self.expected = offered.contains(&name.as_str()).then(|| match Mechanism::from_name(&name) {
                Some(mechanism) => Expected::ScramFirst(mechanism),
                None if name == "PLAIN" => Expected::Plain,
                None => Expected::Bearer,
            });
            let error_code = if self.is_in_progress() { 0 } else { UNSUPPORTED_SASL_MECHANISM };
            let mechanisms = offered.iter().map(|name| (*name).to_owned()).collect();
            let response = sasl_handshake::Response { error_code, mechanisms };
            return Ok((header.response::<sasl_handshake::Request>(&response), Ok(())));
        }
        let token = header.request::<sasl_authenticate::Request>(rest)?.auth_bytes;
        let (auth_bytes, Failure { code, message }) = match self.step(node, origin, &token).await {
            Ok(answer) => (answer, Failure::default()),
            // Clients give up after a failed login, but retry after a closed connection.
            Err(error) if error.retriable => return Err(Closing::Unauthenticated(error.message)),
            Err(error) if error.known_code() == Some(ErrorCode::InvalidRequest) => {
                (Bytes::new(), Failure { code: ILLEGAL_SASL_STATE, message: Some(error.message) })
            }
            Err(error) => (Bytes::new(), error.into()),
        };
        let expires_ms =
            self.caller.as_ref().and_then(|(_, expires_ms)| *expires_ms).filter(|_| !self.is_in_progress());
        // Java's client computes with nanoseconds, which overflow after 292 years.
        let session_lifetime_ms = expires_ms.map_or(0, |at| at.saturating_sub(now_ms()).clamp(1, i32::MAX.into()));
        let outcome = message.clone().map_or(Ok(()), |reason| Err(Closing::Unauthenticated(reason)));
        let response =
            sasl_authenticate::Response { error_code: code, error_message: message, auth_bytes, session_lifetime_ms };
        Ok((header.response::<sasl_authenticate::Request>(&response), outcome))
    }

    /// Answers a token that has arrived without a header.
    pub(crate) async fn bare_token(&mut self, node: &Node, origin: &Origin, token: &[u8]) -> Result<Writer, Closing> {
        let answer = self.step(node, origin, token).await.map_err(|error| Closing::Unauthenticated(error.message))?;
        let mut response = Writer::new(0, false);
        response.raw(&answer);
        Ok(response.framed())
    }

    async fn step(&mut self, node: &Node, origin: &Origin, token: &[u8]) -> Result<Bytes, v1::Error> {
        let (gate, text, from) =
            (&node.plane.gate, Secret::new(String::from_utf8_lossy(token)), (origin.address, CALL));
        let (answer, token) = match self.expected.take() {
            None => return Err(v1::Error::new(ErrorCode::InvalidRequest, "a login begins with SaslHandshake")),
            Some(Expected::ScramFirst(mechanism)) => {
                let (scram, challenge) =
                    Scram::start(gate, (self.admin.cluster_secret)(node), from, mechanism, text.expose()).await?;
                self.expected = Some(Expected::ScramLast(Box::new(scram)));
                return Ok(challenge.into());
            }
            Some(Expected::ScramLast(scram)) => scram.finish(text.expose()).await?,
            Some(Expected::Bearer) => {
                let token = text.expose().split('\x01').find_map(|pair| pair.strip_prefix("auth=")?.split_once(' '));
                (String::new(), Secret::new(token.unwrap_or_default().1.trim()))
            }
            Some(Expected::Plain) => {
                let mut fields = text.expose().splitn(3, '\0').skip(1);
                let (user, password) =
                    (fields.next().unwrap_or_default(), Secret::new(fields.next().unwrap_or_default()));
                let is_token = user == "token" || password.expose().starts_with(tokens::PREFIX);
                (String::new(), if is_token { password } else { gate.check_password(user, password, from).await? })
            }
        };
        self.caller = Some(gate.authenticate(Some(token.expose()), origin, CALL, false)?);
        Ok(answer.into())
    }
}
