//! Decides which virtual hosts a user may open or manage.
//!
//! A rule for `vhost:NAME` names one. A rule for topics or groups opens those that its text names: `shop.*` opens `shop`,
//! but neither `shop.eu` nor `/`, although native names of these can match it. Nor does `team_a.*` open `team/a`.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Bound;
use std::sync::Arc;

use tidelog_broker::access::Access;
use tidelog_broker::access::identity::Identity;
use tidelog_broker::access::permission::AlterGroup;
use tidelog_proto::group::GroupId;
use tidelog_proto::security::{
    AccessMode, Effect, Grantee, Operation, Pattern, RESERVED_TOPICS, Resource, ResourcePattern, Rule,
    TRANSACTION_PREFIX, VIRTUAL_HOST_PREFIX, virtual_host_group,
};
use tidelog_raft::metadata::security::{Roles, Security};

use super::cluster::Cluster;
use super::declarations::Declarations;
use super::log::TopologyLog;
use crate::session::Session;
use crate::session::rights::Rights;
use crate::topology::entry::{Entry, Kind};
use crate::topology::names;
use crate::wire::fault::{Code, Fault, Result, ensure, fault};

/// The operations that use or change exchanges and queues.
const OPERATIONS: [Operation; 5] =
    [Operation::Read, Operation::Write, Operation::Create, Operation::Alter, Operation::Delete];

/// Admits users to virtual hosts, and creates and removes these.
pub(crate) struct VirtualHosts {
    cluster: Arc<Cluster>,
    log: Arc<TopologyLog>,
    declarations: Arc<Declarations>,
}

/// Proves that the caller may do everything with all present and future exchanges and queues of a virtual host.
pub(crate) struct MayManage(());

impl VirtualHosts {
    pub(super) fn new(cluster: &Arc<Cluster>, log: &Arc<TopologyLog>, declarations: &Arc<Declarations>) -> Self {
        Self { cluster: Arc::clone(cluster), log: Arc::clone(log), declarations: Arc::clone(declarations) }
    }

    /// Authorizes a change that reaches a whole virtual host. A policy can redirect or drop the messages of any queue.
    pub(crate) fn may_manage(&self, access: &Access, virtual_host: &str) -> Result<MayManage> {
        let access = access.in_virtual_host(virtual_host);
        let prefix = names::prefix(virtual_host);
        let any_name = format!("{prefix}*");
        let state = self.cluster.metadata();
        // These names stand for all that a rule could deny to the caller.
        let denied =
            all_rules(state.security()).flat_map(|(_, rules)| rules).filter_map(|rule| pattern_of(rule, Effect::Deny));
        let denied =
            denied.map(Pattern::text).filter(|it| it.starts_with(&prefix) && !it.starts_with(VIRTUAL_HOST_PREFIX));
        let names = [any_name.as_str()].into_iter().chain(denied);
        for resource in names.flat_map(|name| [Resource::Topic(name), Resource::Group(name)]) {
            if let Some(operation) = OPERATIONS.into_iter().find(|operation| !access.may(*operation, resource)) {
                access.record_refusal(operation, resource);
                return Err(fault!(
                    AccessRefused,
                    "this needs all permissions in vhost:{virtual_host}, but {} is not authorized to {operation} \
                     {resource}",
                    access.identity()
                ));
            }
        }
        let all_queues = GroupId::new(any_name.as_str()).map_err(|error| Code::PreconditionFailed.because(&error))?;
        access.permit::<AlterGroup>(all_queues)?;
        Ok(MayManage(()))
    }

    /// Checks that a virtual host exists or may be created, and that the user may open it.
    pub(crate) async fn open_virtual_host(&self, rights: &Rights, virtual_host: &str) -> Result<()> {
        self.admit(rights, virtual_host)?;
        if !self.cluster.node().config.amqp_auto_create_virtual_hosts && !self.has_virtual_host(virtual_host) {
            self.log.catch_up().await?;
            ensure!(self.has_virtual_host(virtual_host), NotAllowed, "vhost {virtual_host} not found");
        }
        Ok(())
    }

    /// Waits until the rules no longer admit a connection to its virtual host.
    pub(crate) async fn expelled(&self, session: &Session) -> Fault {
        loop {
            let changed = session.rights.rules_changed();
            match self.admit(&session.rights, &session.virtual_host) {
                Ok(()) => changed.await,
                Err(fault) => return fault,
            }
        }
    }

    /// Returns a warning if a prefix rule matches a stored queue of a virtual host that its holder cannot open.
    pub(crate) fn overlapping_rule(&self) -> Option<String> {
        let state = self.cluster.metadata();
        if state.security().mode == AccessMode::Open {
            return None;
        }
        let stored: Vec<_> = self.log.topology().all(Kind::Queue).filter(|it| it.creates_topic).cloned().collect();
        let queues: BTreeMap<&str, _> = stored.iter().map(|queue| (queue.native.as_str(), queue)).collect();
        for (grantee, rules) in all_rules(state.security()) {
            let listed: Vec<_> = rules.iter().collect();
            let is_meant = |virtual_host: &str| self.admits(&listed, virtual_host);
            for rule in rules.iter().filter(|rule| rule.effect == Effect::Allow) {
                let ResourcePattern::Topic(Pattern::Prefix(text)) = &rule.resource else { continue };
                let from_text = queues.range::<str, _>((Bound::Included(text.as_str()), Bound::Unbounded));
                let mut matched = from_text.take_while(|(native, _)| native.starts_with(text)).map(|(_, queue)| queue);
                let mut seen = HashSet::new();
                if let Some(queue) = matched.find(|it| seen.insert(&it.virtual_host) && !is_meant(&it.virtual_host)) {
                    let message = format!(
                        "the rule \"{rule}\" of {grantee} does not open the virtual host of {queue}, but other protocols \
                         can reach that queue by it; replace it by a rule for vhost:NAME, or allow it describe on that \
                         virtual host"
                    );
                    return Some(message);
                }
            }
        }
        None
    }

    /// Checks that the user may open a virtual host, and records a refusal.
    pub(crate) fn admit(&self, rights: &Rights, virtual_host: &str) -> Result<()> {
        let Some(name) = rights.user.as_ref().filter(|_| !self.is_admitted(rights, virtual_host)) else {
            return Ok(());
        };
        let group = virtual_host_group(virtual_host);
        let resource = Resource::Group(&group);
        rights.access("connection.open").record_refusal(Operation::Describe, resource);
        Err(fault!(
            NotAllowed,
            "access to vhost '{virtual_host}' refused for user '{name}': it needs a rule for {resource}"
        ))
    }

    pub(crate) fn is_admitted(&self, rights: &Rights, virtual_host: &str) -> bool {
        let (mode, security) = rights.gate.settings();
        let access = rights.access("connection.open");
        let identity = access.identity();
        let Identity::User { name, roles, .. } = identity else { return true };
        // The end of credentials has a reply code of its own.
        if mode != AccessMode::Login || identity.is_revoked(&security) {
            return true;
        }
        let group = virtual_host_group(virtual_host);
        let resource = Resource::Group(&group);
        match identity.effect(&security, Operation::Describe, resource) {
            Some(Effect::Deny) => false,
            _ => {
                let own = security.users.get(name).map(|user| &user.rules).into_iter().chain([&security.common_rules]);
                let own = own.filter(|_| !matches!(roles, Roles::Only(_)));
                let allowing = security.roles_of(name, roles).filter(|(_, allows)| *allows);
                let of_roles = allowing.filter_map(|(role, _)| Some(&security.role(role)?.rules));
                let rules: Vec<_> = own.chain(of_roles).flatten().filter(|rule| allowed(rule).is_some()).collect();
                // A user without rules learns from each refused method which one it lacks.
                rules.is_empty() && names::host(virtual_host).is_empty() || self.admits(&rules, virtual_host)
            }
        }
    }

    pub(crate) fn has_virtual_host(&self, virtual_host: &str) -> bool {
        let host = names::host(virtual_host);
        let has_entries = self.log.topology().hosts().any(|other| other == host);
        let is_created = self.log.topology().virtual_host(host).is_some();
        let named = ResourcePattern::Group(Pattern::Exact(virtual_host_group(host)));
        let state = self.cluster.metadata();
        host.is_empty()
            || has_entries
            || is_created
            || !self.log.entries_in(host, Kind::Policy).is_empty()
            || all_rules(state.security()).flat_map(|(_, rules)| rules).any(|rule| rule.resource == named)
    }

    pub(crate) async fn put_virtual_host(&self, _: &MayManage, host: Entry) -> Result<()> {
        self.declarations.add(host.named_id(), host, None).await
    }

    /// Removes the exchanges, the policies and the entry of a virtual host.
    pub(crate) async fn remove_virtual_host(&self, _: &MayManage, virtual_host: &str) -> Result<()> {
        let kinds = [Kind::Exchange, Kind::Policy, Kind::VirtualHost];
        let ids = kinds.into_iter().flat_map(|kind| self.log.entries_in(virtual_host, kind)).map(|it| it.id).collect();
        self.declarations.remove(ids).await
    }

    /// Checks whether rules open a virtual host. Those for all topics or groups do not if the prefix of another virtual
    /// host would then allow more in it than they do.
    fn admits(&self, rules: &[&Rule], virtual_host: &str) -> bool {
        let group = virtual_host_group(virtual_host);
        let prefix = names::prefix(virtual_host);
        let mut general = Vec::new();
        let mut reaching = Vec::new();
        for &rule in rules {
            let Some(pattern) = allowed(rule) else { continue };
            let text = pattern.text();
            if text.is_empty() {
                general.push(rule);
            } else if rule.applies(Operation::Describe, Resource::Group(&group)) || self.opens(pattern, virtual_host) {
                return true;
            } else if prefix.starts_with(text) {
                reaching.push(rule);
            }
        }
        let allows_more = |operation: Operation| {
            [Resource::Topic(&prefix), Resource::Group(&prefix)].into_iter().any(|resource| {
                let applies = |rule: &&Rule| rule.applies(operation, resource);
                reaching.iter().any(applies) && !general.iter().any(applies)
            })
        };
        !general.is_empty() && !OPERATIONS.into_iter().any(allows_more)
    }

    /// Checks whether a pattern of topics or groups names a virtual host.
    fn opens(&self, pattern: &Pattern, virtual_host: &str) -> bool {
        let text = pattern.text();
        let prefix = &names::prefix(virtual_host);
        // The prefix replaces some characters and cuts a long name, so from there on, it stands for other hosts too.
        let spelled = format!("{}.", names::host(virtual_host));
        let is_ambiguous = !prefix.is_empty() && *prefix != spelled;
        if is_ambiguous && !spelled.starts_with(text) {
            return false;
        }
        if text == prefix {
            return true;
        }
        // `team-*` names `team-a`, but no wildcard stands for a further part of a name.
        let completes_word = |rest: &str| !text.ends_with('.') && rest.matches('.').count() <= 1;
        let is_named = text.starts_with(prefix)
            || matches!(pattern, Pattern::Prefix(_)) && prefix.strip_prefix(text).is_some_and(completes_word);
        is_named && !text.starts_with(VIRTUAL_HOST_PREFIX) && !self.is_taken(text, prefix)
    }

    /// Checks whether a text is the prefix of a virtual host that has used it before the one with `prefix`.
    fn is_taken(&self, text: &str, prefix: &str) -> bool {
        let topology = self.log.topology();
        let first_use = |of_host: &str| {
            let first = |kind| {
                topology
                    .all(kind)
                    .find(|it| it.native.as_str().starts_with(text) && names::prefix(&it.virtual_host) == of_host)
            };
            [Kind::Exchange, Kind::Queue].into_iter().filter_map(first).map(|it| it.offset).min().unwrap_or(u64::MAX)
        };
        let is_in_use = topology.hosts().any(|host| names::prefix(host) == text);
        is_in_use && first_use(text) <= first_use(prefix)
    }
}

/// Returns the topics, groups or virtual hosts on which a rule allows something, unless they are internal.
fn allowed(rule: &Rule) -> Option<&Pattern> {
    pattern_of(rule, Effect::Allow)
}

fn pattern_of(rule: &Rule, effect: Effect) -> Option<&Pattern> {
    let (ResourcePattern::Topic(pattern) | ResourcePattern::Group(pattern)) = &rule.resource else { return None };
    let is_internal = pattern.text().starts_with(TRANSACTION_PREFIX) || RESERVED_TOPICS.contains(&pattern.text());
    (rule.effect == effect && !is_internal).then_some(pattern)
}

fn all_rules(security: &Security) -> impl Iterator<Item = (Grantee, &BTreeSet<Rule>)> {
    let of_users = security.users.iter().map(|(name, user)| (Grantee::User(name.clone()), &user.rules));
    let of_roles = security.roles.iter().map(|(name, role)| (Grantee::Role(name.clone()), &role.rules));
    of_users.chain(of_roles).chain([(Grantee::all_users(), &security.common_rules)])
}
