//! Users, roles, tokens and access settings: the part of the metadata that decides what a caller may do.
//!
//! - `command`: the changes, and why they are rejected
//! - `apply`: applies a change
//! - `built_in`: the roles that every cluster has
//! - `copies`: takes over the logins of another cluster

mod apply;
mod built_in;
mod command;
mod copies;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_proto::ids::BrokerId;
use tidelog_proto::security::scram::{Mechanism, Verifier};
use tidelog_proto::security::{AccessMode, Effect, Grantee, JWT_PREFIX, Name, Operation, Quota, Resource, Rule};

pub use self::built_in::{admin, built_in_roles, monitor};
pub use self::command::{SecurityCommand, SecurityError, UserChange};

/// Marks the subject of a client certificate among the names that identify a user.
pub const SUBJECT_PREFIX: &str = "subject:";

/// The users and access settings of a cluster. The default is an open cluster without users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    /// The number of changes so far.
    pub version: u64,
    /// Which callers the cluster serves.
    pub mode: AccessMode,
    /// Whether brokers must prove that they know the cluster secret. Always `true` in [`AccessMode::Login`].
    pub brokers_authenticate: bool,
    /// The users.
    pub users: BTreeMap<Name, Arc<User>>,
    /// The roles that are not built in.
    pub roles: BTreeMap<Name, Arc<Role>>,
    /// The rules of all users. Empty below cluster version 3.
    pub common_rules: BTreeSet<Rule>,
    /// The API tokens, by ID. Each belongs to an existing user.
    pub tokens: BTreeMap<u64, Arc<Token>>,
    /// The join tokens, by ID.
    pub join_tokens: BTreeMap<u64, JoinToken>,
    /// The quota of users that have none of their own.
    pub default_quota: Option<Quota>,
    /// When a password was last reset with the cluster secret.
    pub recovered_ms: Option<i64>,
    /// The user of each certificate name. Follows from `users`.
    pub(super) certificates: BTreeMap<String, Name>,
    /// The users for which a JWT stands by their name alone. Follows from `users` and `tokens`.
    pub(super) jwt_namesakes: BTreeSet<Name>,
}

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The roles. Each exists.
    pub roles: BTreeSet<Name>,
    /// The verifiers of the password; empty if the user has none.
    pub verifiers: Vec<Verifier>,
    /// Whether the user's credentials are accepted.
    pub enabled: bool,
    /// A session is valid only while it carries this number. It is taken from [`Security::version`], so a user that is
    /// deleted and created again never accepts an old session.
    pub generation: u64,
    /// The names of the client certificates that identify the user, `dns:NAME`, `uri:URI` or `subject:DN`, and the
    /// subjects of JWTs that do, `jwt:SUBJECT`.
    pub certificate_names: BTreeSet<String>,
    /// The user's own rules.
    pub rules: BTreeSet<Rule>,
    /// The user's own quota.
    pub quota: Option<Quota>,
    /// Whether only a linked subject identifies the user in a JWT. Never `true` below cluster version 3.
    pub needs_jwt_link: bool,
    /// The sessions that have logged out, each by the time at which it expires. Empty below cluster version 3.
    pub ended_sessions: Vec<i64>,
}

/// A named set of rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The rules.
    pub rules: BTreeSet<Rule>,
}

/// An API token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The user that the token identifies.
    pub user: Name,
    /// The SHA-256 of the token's random bytes.
    pub hash: [u8; 32],
    /// The roles to which the token is restricted; empty if it is not restricted.
    pub roles: BTreeSet<Name>,
    /// When the token expires, in milliseconds since the Unix epoch.
    pub expires_ms: i64,
    /// What the token is for.
    pub description: String,
}

/// A join token. Its secret follows from the cluster secret and is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinToken {
    /// The only broker that may use the token; `None` until the first one presents it.
    pub broker_id: Option<BrokerId>,
    /// When the token expires, in milliseconds since the Unix epoch.
    pub expires_ms: i64,
}

/// How credentials change the roles of their user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Roles {
    /// The user has its own roles and rules.
    #[default]
    Own,
    /// Only these of the user's roles allow anything. All other rules still deny.
    Only(BTreeSet<Name>),
    /// The user has these roles in addition to its own. It need not exist.
    Further(BTreeSet<Name>),
}

/// The rule that decides about an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision<'a> {
    /// The rule.
    pub rule: &'a Rule,
    /// Its holder.
    pub grantee: Grantee,
}

impl Security {
    /// Checks whether a user with the role `admin` can log in with a password.
    #[must_use]
    pub fn has_admin(&self) -> bool {
        let admin = admin();
        self.users.values().any(|user| user.enabled && !user.verifiers.is_empty() && user.roles.contains(&admin))
    }

    /// Returns a role, which may be built in.
    #[must_use]
    pub fn role(&self, name: &Name) -> Option<&Role> {
        built_in_roles().get(name).or_else(|| self.roles.get(name).map(Arc::as_ref))
    }

    /// Returns a user whose credentials are accepted.
    #[must_use]
    pub fn enabled_user(&self, name: &Name) -> Option<&User> {
        self.users.get(name).map(Arc::as_ref).filter(|user| user.enabled)
    }

    /// Returns the user that a name in a client certificate identifies.
    #[must_use]
    pub fn user_of_certificate(&self, certificate_name: &str) -> Option<&Name> {
        self.certificates.get(certificate_name)
    }

    /// Returns the quota in force for a user.
    #[must_use]
    pub fn quota(&self, name: &Name) -> Quota {
        self.users.get(name).and_then(|user| user.quota).or(self.default_quota).unwrap_or_default()
    }

    /// Lists the roles of a user, each with whether its rules may allow operations.
    pub fn roles_of<'a>(&'a self, name: &Name, roles: &'a Roles) -> impl Iterator<Item = (&'a Name, bool)> + use<'a> {
        let own = self.users.get(name).into_iter().flat_map(|user| &user.roles);
        let further = if let Roles::Further(further) = roles { Some(further) } else { None };
        let allows = move |role| !matches!(roles, Roles::Only(only) if !only.contains(role));
        own.chain(further.into_iter().flatten()).map(move |role| (role, allows(role)))
    }

    /// Returns the rule that decides about an operation of a user, whatever the access mode. A rule that denies takes
    /// precedence. Without a rule, the operation is denied.
    #[must_use]
    pub fn decide<'a>(
        &'a self,
        name: &Name,
        roles: &'a Roles,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Option<Decision<'a>> {
        let is_unrestricted = !matches!(roles, Roles::Only(_));
        let common = |effect| {
            let rule = self.common_rules.iter().find(|rule| rule.effect == effect && rule.applies(operation, resource));
            rule.map(|rule| Decision { rule, grantee: Grantee::all_users() })
        };
        if let Some(denied) = common(Effect::Deny) {
            return Some(denied);
        }
        let own = self.users.get(name).map(|user| (None, &user.rules, is_unrestricted));
        let of_roles = self.roles_of(name, roles);
        let of_roles = of_roles.filter_map(|(role, allows)| Some((Some(role), &self.role(role)?.rules, allows)));
        let mut allowed = None;
        for (role, rules, allows) in own.into_iter().chain(of_roles) {
            for rule in rules.iter().filter(|rule| rule.applies(operation, resource)) {
                let grantee = role.map_or_else(|| Grantee::User(name.clone()), |role| Grantee::Role(role.clone()));
                match rule.effect {
                    Effect::Deny => return Some(Decision { rule, grantee }),
                    Effect::Allow if allows && allowed.is_none() => allowed = Some(Decision { rule, grantee }),
                    Effect::Allow => {}
                }
            }
        }
        let allowed = allowed.or_else(|| common(Effect::Allow).filter(|_| is_unrestricted));
        // As in Kafka, `create` on the cluster allows creating every topic.
        let creates_topic = operation == Operation::Create && matches!(resource, Resource::Topic(_));
        allowed.or_else(|| creates_topic.then(|| self.decide(name, roles, operation, Resource::Cluster))?)
    }

    /// Rebuilds `certificates` from the users.
    pub(super) fn index_certificates(&mut self) {
        let names = |(user, held): (&Name, &Arc<User>)| -> Vec<_> {
            held.certificate_names.iter().map(|name| (name.clone(), user.clone())).collect()
        };
        self.certificates = self.users.iter().flat_map(names).collect();
    }
}

// The users for which JWTs stand.
//
// A JWT stands for the user to which its subject is linked. Below cluster version 3 there are no links, and a JWT
// stands for its *namesake*: the user with the subject's name. That is safe only if the user has no password, token or
// certificate, and so was created for JWTs. Such users keep working after an upgrade, but no new ones arise.
impl Security {
    /// Returns the stored user for which a JWT with this subject stands.
    #[must_use]
    pub fn user_of_jwt(&self, subject: &str) -> Option<&Name> {
        let linked = self.certificates.get(&[JWT_PREFIX, subject].concat());
        linked.or_else(|| self.jwt_namesakes.get(&Name::new(subject).ok()?))
    }

    /// Returns the users for which a JWT stands by their name alone.
    #[must_use]
    pub const fn jwt_namesakes(&self) -> &BTreeSet<Name> {
        &self.jwt_namesakes
    }

    /// Rebuilds `jwt_namesakes` from the users and tokens.
    pub(super) fn index_jwt_namesakes(&mut self) {
        let bare = self.users.iter().filter(|(_, user)| user.verifiers.is_empty() && user.certificate_names.is_empty());
        self.jwt_namesakes = bare.filter(|(_, user)| !user.needs_jwt_link).map(|(name, _)| name.clone()).collect();
        for token in self.tokens.values() {
            self.jwt_namesakes.remove(&token.user);
        }
    }

    /// Requires a link of each user that a change has made a namesake: a new one, or one that has lost its last
    /// credential.
    pub(super) fn require_jwt_links(&mut self, before: &Self) {
        for name in &self.jwt_namesakes - &before.jwt_namesakes {
            self.jwt_namesakes.remove(&name);
            self.users.entry(name).and_modify(|user| Arc::make_mut(user).needs_jwt_link = true);
        }
    }
}

impl SecurityCommand {
    /// Checks whether the command links the subject of a JWT to a user.
    fn links_jwt(&self) -> bool {
        let Self::AlterUser(change) = self else { return false };
        change.add_certificate_names.iter().any(|name| name.starts_with(JWT_PREFIX))
    }
}

impl User {
    /// Returns the verifier of the user's password for a mechanism.
    #[must_use]
    pub fn verifier(&self, mechanism: Mechanism) -> Option<&Verifier> {
        self.verifiers.iter().find(|verifier| verifier.mechanism() == mechanism)
    }
}
