//! The identity of a caller, and what the rules allow it.

use std::fmt;

use tidelog_proto::group::COORDINATOR_TOPIC;
use tidelog_proto::security::{Effect, Name, Operation, Resource};
use tidelog_raft::metadata::security::{Roles, Security, built_in_roles, monitor};

use super::claims::Claims;

/// A caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    Anonymous,
    /// A broker of this cluster, which may do everything.
    Broker,
    /// The console of a broker, which has the role `monitor`.
    Console,
    /// An operator that has read the cluster secret. No rule applies to it; it may only reset a password.
    Recovery,
    User {
        name: Name,
        roles: Roles,
        credential: Credential,
    },
}

/// How a user has authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credential {
    Session { generation: u64, issued_ms: i64, expires_ms: i64 },
    Token { id: u64 },
    Certificate { name: String },
    Jwt { subject: String },
}

impl Identity {
    /// Returns the stored user for which a JWT stands, or else a user that exists only by the JWT.
    pub(super) fn of_jwt(Claims { subject, name, roles }: Claims, security: &Security) -> Self {
        let name = security.user_of_jwt(&subject).cloned().unwrap_or(name);
        Self::User { name, roles: Roles::Further(roles), credential: Credential::Jwt { subject } }
    }

    /// Returns the user, if the caller is one.
    pub const fn user(&self) -> Option<&Name> {
        if let Self::User { name, .. } = self { Some(name) } else { None }
    }

    /// Returns the kind of the credentials, as `DescribeCaller` names it.
    pub const fn method(&self) -> &'static str {
        match self {
            Self::Anonymous => "",
            Self::Broker | Self::Console | Self::Recovery => "cluster-secret",
            Self::User { credential: Credential::Session { .. }, .. } => "password",
            Self::User { credential: Credential::Token { .. }, .. } => "token",
            Self::User { credential: Credential::Certificate { .. }, .. } => "certificate",
            Self::User { credential: Credential::Jwt { .. }, .. } => "jwt",
        }
    }

    /// Names the credentials for the audit log, without a secret.
    pub(super) fn credential(&self) -> String {
        match self {
            Self::User { credential: Credential::Token { id }, .. } => format!("token:{id:016x}"),
            Self::User { credential: Credential::Certificate { name }, .. } => format!("certificate:{name}"),
            Self::User { credential: Credential::Jwt { subject }, .. } => format!("jwt:{subject}"),
            _ => self.method().to_owned(),
        }
    }

    /// Checks whether the user was disabled or deleted, or its credential revoked.
    pub fn is_revoked(&self, security: &Security) -> bool {
        let Self::User { name, roles, credential } = self else { return false };
        let Some(user) = security.users.get(name) else {
            // The issuer of a JWT may vouch for a user that the cluster does not know, by naming a role that it knows.
            // Once the subject is linked, the rules of the stored user apply, so the caller must authenticate again.
            let is_unlinked =
                matches!(credential, Credential::Jwt { subject } if security.user_of_jwt(subject).is_none());
            return !(is_unlinked && security.roles_of(name, roles).any(|(role, _)| security.role(role).is_some()));
        };
        !user.enabled
            || match credential {
                Credential::Session { generation, expires_ms, .. } => {
                    user.generation != *generation || user.ended_sessions.contains(expires_ms)
                }
                Credential::Token { id } => !security.tokens.contains_key(id),
                Credential::Certificate { name } => !user.certificate_names.contains(name),
                Credential::Jwt { subject } => security.user_of_jwt(subject) != Some(name),
            }
    }

    /// Returns the subject of the caller's JWT, unless it stands for a stored user.
    pub(crate) fn unlinked_subject(&self, security: &Security) -> Option<&str> {
        let Self::User { credential: Credential::Jwt { subject }, .. } = self else { return None };
        security.user_of_jwt(subject).is_none().then_some(subject)
    }

    /// Evaluates the rules, whatever the access mode. Returns `None` if no rule applies.
    pub fn effect(&self, security: &Security, operation: Operation, resource: Resource<'_>) -> Option<Effect> {
        match self {
            Self::Anonymous | Self::Recovery => None,
            Self::Broker => Some(Effect::Allow),
            // Clients find the coordinator of a group by the metadata of this topic.
            _ if (operation, resource) == (Operation::Describe, Resource::Topic(COORDINATOR_TOPIC)) => {
                Some(Effect::Allow)
            }
            Self::Console => {
                let rules = &built_in_roles().get(&monitor())?.rules;
                rules.iter().find(|rule| rule.applies(operation, resource)).map(|rule| rule.effect)
            }
            Self::User { name, roles, .. } => {
                security.decide(name, roles, operation, resource).map(|decision| decision.rule.effect)
            }
        }
    }
}

impl fmt::Display for Identity {
    /// Writes the name of a user. Other callers stand in parentheses, which no name contains.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Anonymous => "(anonymous)",
            Self::Broker => "(broker)",
            Self::Console => "(console)",
            Self::Recovery => "(recovery)",
            Self::User { name, .. } => name.as_str(),
        })
    }
}
