//! The possible writers of a record, and the topics that the rules allow them.

use std::collections::BTreeSet;

use tidelog_proto::security::{Effect, Name, Operation, Resource, ResourcePattern, virtual_host_group};
use tidelog_raft::metadata::security::{Roles, Security};

use super::names;

/// A user, a token that is limited to some roles, or the subjects of JWTs with a role.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(crate) struct Writer {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, repeated, tag = "2")]
    roles: Vec<String>,
    /// Whether only these roles allow anything. Otherwise they add to those of the user.
    #[prost(bool, tag = "3")]
    is_limited: bool,
}

impl Writer {
    pub(crate) fn new<'a>(name: &Name, roles: impl IntoIterator<Item = &'a Name>) -> Self {
        Self { name: name.to_string(), roles: roles.into_iter().map(ToString::to_string).collect(), is_limited: false }
    }

    pub(crate) fn all(security: &Security, accepts_jwts: bool) -> BTreeSet<Self> {
        let users = security.users.keys().map(|name| Self::new(name, []));
        let limited = security.tokens.values().filter(|token| !token.roles.is_empty());
        let tokens = limited.map(|token| Self { is_limited: true, ..Self::new(&token.user, &token.roles) });
        let subjects = security.roles.keys().filter(|_| accepts_jwts).map(|role| Self::new(role, [role]));
        users.chain(tokens).chain(subjects).collect()
    }

    /// Checks the rules of a topic, and those of its virtual host if one is given.
    pub(crate) fn may_write(&self, security: &Security, topic: &str, virtual_host: Option<&str>) -> bool {
        let Ok(name) = Name::new(self.name.as_str()) else { return false };
        let roles = self.roles.iter().filter_map(|role| Name::new(role.as_str()).ok()).collect();
        let roles = if self.is_limited { Roles::Only(roles) } else { Roles::Further(roles) };
        let host = virtual_host.map(virtual_host_group);
        let resources = [Resource::Topic(topic)].into_iter().chain(host.as_deref().map(Resource::Group));
        let decisions = resources.filter_map(|it| security.decide(&name, &roles, Operation::Write, it));
        // A rule that denies sorts first.
        decisions.map(|decision| decision.rule.effect).min() == Some(Effect::Allow)
    }

    /// Checks whether the writer may write to all present and later queues of a virtual host.
    pub(crate) fn is_unrestricted(&self, security: &Security, virtual_host: &str) -> bool {
        let prefix = names::prefix(virtual_host);
        let own = Name::new(self.name.as_str()).ok().and_then(|name| security.users.get(&name));
        let of_roles = security.roles.values().flat_map(|role| &role.rules);
        let rules = own.into_iter().flat_map(|user| &user.rules).chain(of_roles).chain(&security.common_rules);
        // These names stand for all that a rule could deny.
        let denied = rules.filter(|rule| rule.effect == Effect::Deny).filter_map(|rule| match &rule.resource {
            ResourcePattern::Topic(pattern) => Some(pattern.text()),
            _ => None,
        });
        let may_write = |topic: &str| self.may_write(security, topic, Some(virtual_host));
        may_write(&format!("{prefix}*")) && denied.filter(|name| name.starts_with(&prefix)).all(may_write)
    }

    pub(crate) fn has_same_rules(&self, before: &Security, after: &Security) -> bool {
        Name::new(self.name.as_str()).is_ok_and(|name| before.users.get(&name) == after.users.get(&name))
            && before.roles == after.roles
            && before.common_rules == after.common_rules
    }
}
