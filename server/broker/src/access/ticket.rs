//! Tickets: signed credentials that stand for a part of their issuer's rights. Brokers store nothing about them.
//!
//! [`Gate::authenticate`] refuses a ticket. Only a protocol that enforces its scope may redeem it.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use prost::Message;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::security::Name;
use tidelog_proto::security::crypto::{is_equal, keyed_hash};
use tidelog_raft::metadata::security::Roles;
use zeroize::Zeroizing;

use super::Access;
use super::audit::Kind;
use super::cluster_secret::{Key, Purpose};
use super::gate::{Authenticated, Gate, UNREGISTERED, not_ready};
use super::identity::{Credential, Identity};
use super::jwt::Signer;
use crate::clock::now_ms;
use crate::connections::origin::Origin;

pub const PREFIX: &str = "tidelog_ticket_";

/// A ticket is this message and its HMAC. Its holder can read it, so it names the issuer's credential without a secret.
#[derive(Message)]
struct Signed {
    #[prost(int64, tag = 1)]
    expires_ms: i64,
    #[prost(string, tag = 2)]
    scope: String,
    /// Empty for an anonymous issuer.
    #[prost(string, tag = 3)]
    user: String,
    #[prost(string, repeated, tag = 4)]
    roles: Vec<String>,
    /// As in [`Identity::method`]. It decides what `numbers` and `text` mean.
    #[prost(string, tag = 5)]
    method: String,
    #[prost(uint64, repeated, tag = 6)]
    numbers: Vec<u64>,
    #[prost(string, tag = 7)]
    text: String,
    #[prost(uint64, tag = 8)]
    revocable_from: u64,
}

/// The part of a ticket that its protocol enforces.
#[derive(Debug)]
pub struct Conditions {
    pub scope: String,
    /// The first offset of `__presence` at which a revocation applies to the ticket.
    pub revocable_from: u64,
}

impl Gate {
    /// Returns a ticket, and its expiry: `expires_ms`, or that of the issuer's credentials if they end sooner.
    pub fn issue_ticket(
        &self,
        cluster_id: &str,
        issuer: &Authenticated,
        expires_ms: i64,
        Conditions { scope, revocable_from }: Conditions,
    ) -> Result<(String, i64), v1::Error> {
        let refused = |message| v1::Error::new(ErrorCode::InvalidRequest, message);
        let expires_ms = issuer.expires_ms.map_or(expires_ms, |own| own.min(expires_ms));
        let signed = Signed {
            expires_ms,
            scope,
            revocable_from,
            ..Signed::of(issuer).ok_or(refused("only users issue tickets"))?
        };
        let key = self.ticket_keys(cluster_id, &signed).into_iter().next();
        let key = key.ok_or(refused("the tickets of users need the cluster secret, and this broker has none"))?;
        let mut bytes = signed.encode_to_vec();
        bytes.extend(keyed_hash(&*key, &[&bytes]));
        Ok((format!("{PREFIX}{}", BASE64.encode(bytes)), expires_ms))
    }

    /// Returns the issuer of a valid ticket, and its conditions.
    pub fn redeem_ticket(
        self: &std::sync::Arc<Self>,
        cluster_id: &str,
        ticket: &str,
        origin: &Origin,
        call: &'static str,
    ) -> Result<(Authenticated, Conditions), v1::Error> {
        if !self.is_current() {
            return Err(not_ready(UNREGISTERED));
        }
        let refused = |user: Option<&Name>, reason| {
            self.record_login(Kind::Unauthenticated, user, origin.address, call, reason);
            v1::Error::new(ErrorCode::AuthenticationFailed, reason)
        };
        let read = self.read_ticket(cluster_id, ticket);
        let (issuer, conditions) =
            read.ok_or_else(|| refused(None, "the ticket is altered, or belongs to another cluster"))?;
        if issuer.expires_ms <= Some(now_ms()) {
            // This is not audited, because every `EventSource` reconnects once with its expired ticket.
            return Err(v1::Error::new(ErrorCode::AuthenticationFailed, "the ticket has expired"));
        }
        let valid = Access::new(self, issuer.clone(), None, call).authenticated();
        valid.map_err(|_| {
            refused(issuer.identity.user(), "the issuer of the ticket has no valid credentials any more")
        })?;
        Ok((issuer, conditions))
    }

    fn read_ticket(&self, cluster_id: &str, ticket: &str) -> Option<(Authenticated, Conditions)> {
        let bytes = BASE64.decode(ticket.strip_prefix(PREFIX)?).ok()?;
        let (bytes, signature) = bytes.split_last_chunk::<32>()?;
        let signed = Signed::decode(bytes).ok()?;
        self.ticket_keys(cluster_id, &signed).iter().find(|key| is_equal(&keyed_hash(&***key, &[bytes]), signature))?;
        Some((signed.issuer()?, Conditions { scope: signed.scope, revocable_from: signed.revocable_from }))
    }

    /// An open cluster may have no secret. Its tickets need none: they allow only what it allows without a ticket.
    fn ticket_keys(&self, cluster_id: &str, signed: &Signed) -> Vec<Key> {
        if signed.user.is_empty() {
            return vec![Zeroizing::new(keyed_hash(cluster_id.as_bytes(), &[PREFIX.as_bytes()]))];
        }
        self.secret.get().map_or_else(Vec::new, |secret| secret.keys(Purpose::Ticket).collect())
    }
}

impl Signed {
    fn of(issuer: &Authenticated) -> Option<Self> {
        let Identity::User { name, roles, credential } = &issuer.identity else {
            return (issuer.identity == Identity::Anonymous).then(Self::default);
        };
        let (numbers, text) = match credential {
            Credential::Session { generation, expires_ms, .. } => (vec![*generation, expires_ms.cast_unsigned()], ""),
            Credential::Token { id } => (vec![*id], ""),
            Credential::Certificate { name } => (Vec::new(), name.as_str()),
            Credential::Jwt { subject } => {
                (issuer.jwt_key.map(|key| vec![key.issuer as u64, key.fingerprint])?, subject.as_str())
            }
        };
        let roles = match roles {
            Roles::Own => Vec::new(),
            Roles::Only(roles) | Roles::Further(roles) => roles.iter().map(Name::to_string).collect(),
        };
        let (user, method) = (name.to_string(), issuer.identity.method().to_owned());
        Some(Self { user, roles, method, numbers, text: text.to_owned(), ..Self::default() })
    }

    fn issuer(&self) -> Option<Authenticated> {
        let (expires_ms, mut jwt_key) = (Some(self.expires_ms), None);
        if self.user.is_empty() {
            return Some(Authenticated { identity: Identity::Anonymous, expires_ms, jwt_key });
        }
        let mut roles = std::collections::BTreeSet::new();
        for role in &self.roles {
            roles.insert(Name::new(role).ok()?);
        }
        let (roles, credential) = match (self.method.as_str(), &self.numbers[..]) {
            ("password", &[generation, expires_ms]) => {
                (Roles::Own, Credential::Session { generation, issued_ms: 0, expires_ms: expires_ms.cast_signed() })
            }
            ("token", &[id]) => {
                (if roles.is_empty() { Roles::Own } else { Roles::Only(roles) }, Credential::Token { id })
            }
            ("certificate", []) => (Roles::Own, Credential::Certificate { name: self.text.clone() }),
            ("jwt", &[issuer, fingerprint]) => {
                jwt_key = Some(Signer { issuer: issuer.try_into().ok()?, fingerprint });
                (Roles::Further(roles), Credential::Jwt { subject: self.text.clone() })
            }
            _ => return None,
        };
        let identity = Identity::User { name: Name::new(&self.user).ok()?, roles, credential };
        Some(Authenticated { identity, expires_ms, jwt_key })
    }
}
