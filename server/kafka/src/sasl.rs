//! Logins of Kafka clients, with the users and tokens of gRPC. Before its session ends, a client may log in again as
//! the same user (KIP-368).

use bytes::Bytes;
use tidelog_broker::access::audit::Kind;
use tidelog_broker::access::gate::{Authenticated, Gate};
use tidelog_broker::access::identity::{Credential, Identity};
use tidelog_broker::access::scram::Scram;
use tidelog_broker::access::tokens;
use tidelog_broker::clock::now_ms;
use tidelog_broker::connections::origin::Origin;
use tidelog_broker::replicas::Node;
use tidelog_broker::security::change;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::security::Secret;
use tidelog_proto::security::scram::Mechanism;

use super::codec::{Api as _, Writer, sasl_authenticate, sasl_handshake};
use super::failure::{Failure, ILLEGAL_SASL_STATE, UNSUPPORTED_SASL_MECHANISM};
use super::frames::{Closing, Header};

const CALL: &str = "SaslAuthenticate";

/// The challenge that reports a refused bearer token (RFC 7628, section 3.2.2).
const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

const MECHANISMS: [&str; 4] = ["SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "PLAIN"];

/// The login of a connection.
pub(crate) struct Sasl {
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
    /// The acknowledgement of a refused bearer token, after which the login fails with this error (RFC 7628, 3.2.3).
    Acknowledgement(Box<v1::Error>),
}

impl Sasl {
    pub(crate) fn new() -> Self {
        Self { caller: None, expected: None, is_bare: false }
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
        let expires_ms = self.caller.as_ref().and_then(|caller| caller.expires_ms).filter(|_| !self.is_in_progress());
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
                    Scram::start(gate, async { change::secret(node).await.cloned() }, from, mechanism, text.expose())
                        .await?;
                self.expected = Some(Expected::ScramLast(Box::new(scram)));
                return Ok(challenge.into());
            }
            Some(Expected::ScramLast(scram)) => scram.finish(text.expose()).await?,
            Some(Expected::Bearer) => return self.bearer(gate, origin, text.expose()),
            Some(Expected::Acknowledgement(error)) => return Err(*error),
            Some(Expected::Plain) => {
                let mut fields = text.expose().splitn(3, '\0');
                let [acts_as, user, password] = [(); 3].map(|()| fields.next().unwrap_or_default());
                let (is_token, password) =
                    (user == "token" || password.starts_with(tokens::PREFIX), Secret::new(password));
                let token = if is_token { password } else { gate.check_password(user, password, from).await? };
                // Some clients repeat the user, which is arbitrary beside a token.
                self.log_in(gate, origin, token.expose(), if acts_as == user { "" } else { acts_as })?;
                return Ok(Bytes::new());
            }
        };
        self.log_in(gate, origin, token.expose(), "").map(|()| answer.into())
    }

    fn bearer(&mut self, gate: &Gate, origin: &Origin, message: &str) -> Result<Bytes, v1::Error> {
        let (header, pairs) = message.split_once('\x01').unwrap_or_default();
        let acts_as = header.split(',').nth(1).and_then(|field| field.strip_prefix("a=")).unwrap_or_default();
        let acts_as = acts_as.replace("=2C", ",").replace("=3D", "=");
        let token = pairs.split('\x01').find_map(|pair| pair.strip_prefix("auth=")?.split_once(' '));
        match self.log_in(gate, origin, token.unwrap_or_default().1.trim(), &acts_as) {
            // Without headers, clients take any answer for a success.
            Err(error) if !error.retriable && !self.is_bare => {
                self.expected = Some(Expected::Acknowledgement(Box::new(error)));
                Ok(INVALID_TOKEN.into())
            }
            logged_in => logged_in.map(|()| Bytes::new()),
        }
    }

    /// Makes the holder of a token the caller. `acts_as` is the authorization identity of SASL, which may be empty.
    fn log_in(&mut self, gate: &Gate, origin: &Origin, token: &str, acts_as: &str) -> Result<(), v1::Error> {
        let caller = gate.authenticate(Some(token), origin, CALL, false)?;
        let is_named = match &caller.identity {
            Identity::User { credential: Credential::Jwt { subject }, .. } if subject == acts_as => true,
            identity => acts_as.is_empty() || identity.user().is_none_or(|user| user.as_str() == acts_as),
        };
        let before = self.caller.as_ref().and_then(|before| before.identity.user());
        let reason = if !is_named {
            "a user cannot act as another one; leave out the authorization identity"
        } else if before.is_some_and(|before| Some(before) != caller.identity.user()) {
            "a second login cannot change the user of a connection"
        } else {
            self.caller = Some(caller);
            return Ok(());
        };
        gate.record_login(Kind::Unauthenticated, caller.identity.user(), origin.address, CALL, reason);
        Err(v1::Error::new(ErrorCode::AuthenticationFailed, reason))
    }
}
