//! Rules: each allows or denies one operation on some resources.

use std::fmt;
use std::str::FromStr;

use super::spare_name::matches_usual_name;
use super::{ParseError, RESERVED_TOPICS};
use crate::api::v1;
use crate::group::GroupId;
use crate::ids::TopicName;

/// The beginning of the names of internal topics.
const INTERNAL: &str = "__";

/// `transaction:NAME` is stored and sent as the group with this prefix and NAME, because released clients know no other
/// kinds of resources. Only a rule that has the whole prefix applies to such a name.
pub const TRANSACTION_PREFIX: &str = "__transaction:";

/// The same for `vhost:NAME`, a virtual host of AMQP.
pub const VIRTUAL_HOST_PREFIX: &str = "__vhost:";

/// Returns the group that stands for a virtual host in rules. `shop` and `/shop` are the same virtual host.
#[must_use]
pub fn virtual_host_group(virtual_host: &str) -> String {
    let name = virtual_host.trim_start_matches('/');
    [VIRTUAL_HOST_PREFIX, if name.is_empty() { "/" } else { name }].concat()
}

/// An operation that a rule allows or denies. Names and meanings are Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Every operation.
    All,
    /// Read the records of a topic, or join a group and commit its offsets.
    Read,
    /// Write records.
    Write,
    /// Create a topic.
    Create,
    /// Delete a resource or its records.
    Delete,
    /// Change a resource.
    Alter,
    /// See a resource and its state.
    Describe,
    /// See configs.
    DescribeConfigs,
    /// Change configs.
    AlterConfigs,
}

/// The target of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    /// A topic.
    Topic(&'a str),
    /// A consumer group or a queue, or a transactional id after `__transaction:`.
    Group(&'a str),
    /// The brokers and the placement of replicas.
    Cluster,
    /// Users, roles, rules, tokens and the access mode. Separate from `Cluster`, so that operators cannot grant
    /// permissions to themselves.
    Security,
}

/// The names that a rule applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pattern {
    /// Exactly this name.
    Exact(String),
    /// All names that start with this text, which may be empty.
    Prefix(String),
}

/// The resources that a rule applies to: `topic:orders`, `topic:team-a.*`, `group:*`, `transaction:*`, `vhost:shop`,
/// `cluster` or `security`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResourcePattern {
    /// Topics.
    Topic(Pattern),
    /// Consumer groups and queues, or transactional ids after `__transaction:`.
    Group(Pattern),
    /// [`Resource::Cluster`].
    Cluster,
    /// [`Resource::Security`].
    Security,
}

/// Whether a rule allows or denies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// Takes precedence over every rule that allows.
    Deny,
    /// Allows the operation unless another rule denies it.
    Allow,
}

/// Allows or denies one operation on some resources.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    /// Whether the rule allows or denies.
    pub effect: Effect,
    /// The resources.
    pub resource: ResourcePattern,
    /// The operation.
    pub operation: Operation,
}

impl Operation {
    /// All operations.
    pub const ALL: [Self; 9] = [
        Self::All,
        Self::Read,
        Self::Write,
        Self::Create,
        Self::Delete,
        Self::Alter,
        Self::Describe,
        Self::DescribeConfigs,
        Self::AlterConfigs,
    ];

    /// Returns the name as users write it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Read => "read",
            Self::Write => "write",
            Self::Create => "create",
            Self::Delete => "delete",
            Self::Alter => "alter",
            Self::Describe => "describe",
            Self::DescribeConfigs => "describe-configs",
            Self::AlterConfigs => "alter-configs",
        }
    }
}

impl Rule {
    /// Checks whether the rule applies to an operation on a resource.
    ///
    /// An allowed operation includes describing the resource. A denied one includes nothing else: to deny `describe`
    /// leaves `read` allowed, as in Kafka. Only a rule that spells out the leading `__` allows more than describing an
    /// internal topic. A denial also covers the spare names that an AMQP queue gets if its usual one is taken.
    #[must_use]
    pub fn applies(&self, operation: Operation, resource: Resource<'_>) -> bool {
        use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        let allows = self.effect == Effect::Allow;
        let is_implied = matches!(
            (self.operation, operation),
            (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
        );
        if self.operation != All && self.operation != operation && !(allows && is_implied) {
            return false;
        }
        let covers = |pattern: &Pattern, name| pattern.matches(name) || !allows && matches_usual_name(pattern, name);
        match (&self.resource, resource) {
            (ResourcePattern::Topic(pattern), Resource::Topic(name)) => {
                let is_guarded =
                    allows && RESERVED_TOPICS.contains(&name) && !matches!(operation, Describe | DescribeConfigs);
                covers(pattern, name) && (!is_guarded || pattern.text().starts_with(INTERNAL))
            }
            (ResourcePattern::Group(pattern), Resource::Group(name)) => {
                let is_same_kind = |prefix| name.starts_with(prefix) == pattern.text().starts_with(prefix);
                covers(pattern, name) && is_same_kind(TRANSACTION_PREFIX) && is_same_kind(VIRTUAL_HOST_PREFIX)
            }
            (ResourcePattern::Cluster, Resource::Cluster) | (ResourcePattern::Security, Resource::Security) => true,
            _ => false,
        }
    }
}

impl Pattern {
    /// Returns the name or the prefix.
    #[must_use]
    pub fn text(&self) -> &str {
        match self {
            Self::Exact(text) | Self::Prefix(text) => text,
        }
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        match self {
            Self::Exact(exact) => name == exact,
            Self::Prefix(prefix) => name.starts_with(prefix.as_str()),
        }
    }

    /// Parses a name, or a prefix that ends in `*`.
    fn parse(text: &str, is_name: impl Fn(&str) -> bool) -> Option<Self> {
        match text.strip_suffix('*') {
            // A prefix such as `.` is not a name itself, but begins one.
            Some(prefix) => {
                (is_name(prefix) || is_name(&format!("{prefix}a"))).then(|| Self::Prefix(prefix.to_owned()))
            }
            None => is_name(text).then(|| Self::Exact(text.to_owned())),
        }
    }
}

impl ResourcePattern {
    /// Returns the only resource that matches; `None` for a prefix.
    #[must_use]
    pub fn exact(&self) -> Option<Resource<'_>> {
        match self {
            Self::Topic(Pattern::Exact(name)) => Some(Resource::Topic(name)),
            Self::Group(Pattern::Exact(name)) => Some(Resource::Group(name)),
            Self::Cluster => Some(Resource::Cluster),
            Self::Security => Some(Resource::Security),
            Self::Topic(_) | Self::Group(_) => None,
        }
    }
}

impl FromStr for Operation {
    type Err = ParseError;

    /// Also accepts Kafka's spellings, such as `DescribeConfigs` and `DESCRIBE_CONFIGS`.
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let plain = |text: &str| text.trim().replace(['-', '_'], "").to_ascii_lowercase();
        let expected =
            "an operation: read, write, create, delete, alter, describe, describe-configs, alter-configs or all";
        Self::ALL
            .into_iter()
            .find(|known| plain(known.as_str()) == plain(text))
            .ok_or_else(|| ParseError::new(text, expected))
    }
}

impl FromStr for ResourcePattern {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let (kind, name) = text.split_once(':').map_or((text, None), |(kind, name)| (kind, Some(name)));
        let parsed = match (kind.to_ascii_lowercase().as_str(), name) {
            ("topic", Some(name)) => Pattern::parse(name, |name| TopicName::new(name).is_ok()).map(Self::Topic),
            ("group" | "queue", Some(name)) => Pattern::parse(name, |name| GroupId::new(name).is_ok()).map(Self::Group),
            ("transaction", Some(name)) if !name.is_empty() => format!("group:{TRANSACTION_PREFIX}{name}").parse().ok(),
            ("vhost", Some(name)) if !name.is_empty() => format!("group:{}", virtual_host_group(name)).parse().ok(),
            ("cluster", None) => Some(Self::Cluster),
            ("security", None) => Some(Self::Security),
            _ => None,
        };
        let expected = "a resource: topic:NAME, group:NAME, transaction:NAME, vhost:NAME, cluster or security; a name \
                        that ends in * is a prefix";
        parsed.ok_or_else(|| ParseError::new(text, expected))
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topic(name) => write!(f, "topic:{name}"),
            Self::Group(name) if let Some(host) = name.strip_prefix(VIRTUAL_HOST_PREFIX) => write!(f, "vhost:{host}"),
            Self::Group(name) => match name.strip_prefix(TRANSACTION_PREFIX) {
                Some(id) => write!(f, "transaction:{id}"),
                None => write!(f, "group:{name}"),
            },
            Self::Cluster => f.write_str("cluster"),
            Self::Security => f.write_str("security"),
        }
    }
}

impl fmt::Display for ResourcePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let star = if self.exact().is_some() { "" } else { "*" };
        match self {
            Self::Topic(pattern) => write!(f, "topic:{}{star}", pattern.text()),
            Self::Group(pattern) => write!(f, "{}{star}", Resource::Group(pattern.text())),
            Self::Cluster => Resource::Cluster.fmt(f),
            Self::Security => Resource::Security.fmt(f),
        }
    }
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Allow { "allow" } else { "deny" })
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.effect, self.operation, self.resource)
    }
}

impl From<&Rule> for v1::Rule {
    fn from(rule: &Rule) -> Self {
        let operation = rule.operation.to_string();
        let resource = match &rule.resource {
            ResourcePattern::Group(Pattern::Exact(name)) => format!("group:{name}"),
            ResourcePattern::Group(Pattern::Prefix(prefix)) => format!("group:{prefix}*"),
            other => other.to_string(),
        };
        Self { deny: rule.effect == Effect::Deny, operation, resource }
    }
}

impl TryFrom<&v1::Rule> for Rule {
    type Error = ParseError;

    fn try_from(rule: &v1::Rule) -> Result<Self, ParseError> {
        let effect = if rule.deny { Effect::Deny } else { Effect::Allow };
        Ok(Self { effect, resource: rule.resource.parse()?, operation: rule.operation.parse()? })
    }
}

#[cfg(test)]
mod tests {
    use super::Effect::{Allow, Deny};
    use super::Operation::{Describe, Read, Write};
    use super::*;

    fn rule(effect: Effect, operation: &str, resource: &str) -> Rule {
        Rule { effect, resource: resource.parse().unwrap(), operation: operation.parse().unwrap() }
    }

    #[test]
    fn resources_are_printed_as_they_are_parsed() {
        for text in ["topic:a", "topic:a.*", "topic:*", "topic:.*", "group:g", "group:*", "cluster", "security"] {
            assert_eq!(text.parse::<ResourcePattern>().unwrap().to_string(), text);
        }
        for text in ["topic", "topic:", "topic:a*b", "topic:**", "cluster:a", "orders"] {
            assert!(text.parse::<ResourcePattern>().is_err(), "{text}");
        }
        assert_eq!("DESCRIBE_CONFIGS".parse(), Ok(Operation::DescribeConfigs));
    }

    /// `all group:*` let a consumer fence every producer.
    #[test]
    fn groups_and_transactional_ids_share_no_rules() {
        let (id, all_ids) = (Resource::Group("__transaction:a"), rule(Allow, "all", "transaction:*"));
        assert!(all_ids.applies(Write, id) && !all_ids.applies(Describe, Resource::Group("a")));
        for (effect, groups) in [(Allow, "group:*"), (Deny, "group:*"), (Allow, "group:a"), (Allow, "group:__*")] {
            assert!(!rule(effect, "all", groups).applies(Write, id), "{groups}");
        }
        assert_eq!(all_ids.resource.to_string(), "transaction:*");
        assert_eq!(v1::Rule::from(&all_ids).resource, "group:__transaction:*", "released clients must parse it");
    }

    #[test]
    fn groups_and_virtual_hosts_share_no_rules() {
        let shop = rule(Allow, "all", "vhost:/shop");
        assert!(shop.applies(Read, Resource::Group("__vhost:shop")));
        assert!(!shop.applies(Read, Resource::Group("__vhost:shop.eu")));
        assert!(!rule(Allow, "all", "group:*").applies(Read, Resource::Group("__vhost:shop")));
        assert_eq!(shop.resource.to_string(), "vhost:shop");
        assert_eq!(v1::Rule::from(&shop).resource, "group:__vhost:shop", "released clients must parse it");
    }

    #[test]
    fn an_exact_name_is_not_a_prefix() {
        assert!(!rule(Allow, "read", "topic:a").applies(Read, Resource::Topic("ab")));
        assert!(rule(Allow, "read", "topic:a*").applies(Read, Resource::Topic("ab")));
        assert!(!rule(Allow, "read", "topic:a*").applies(Read, Resource::Group("ab")));
    }

    #[test]
    fn only_an_allowed_operation_includes_describing() {
        assert!(rule(Allow, "write", "topic:a").applies(Describe, Resource::Topic("a")));
        assert!(!rule(Deny, "write", "topic:a").applies(Describe, Resource::Topic("a")));
        assert!(!rule(Allow, "read", "topic:a").applies(Write, Resource::Topic("a")));
    }

    #[test]
    fn internal_topics_are_allowed_only_by_name_and_denied_by_any_pattern() {
        assert!(rule(Allow, "all", "topic:*").applies(Read, Resource::Topic("__debezium-heartbeat.db")));
        assert!(
            RESERVED_TOPICS.iter().all(|name| !rule(Allow, "all", "topic:*").applies(Write, Resource::Topic(name)))
        );
        let audit = Resource::Topic("__audit");
        assert!(
            !rule(Allow, "all", "topic:*").applies(Read, audit) && !rule(Allow, "all", "topic:_*").applies(Read, audit)
        );
        assert!(
            rule(Allow, "read", "topic:__*").applies(Read, audit) && rule(Deny, "all", "topic:*").applies(Read, audit)
        );
    }
}
