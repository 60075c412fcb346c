//! Policies give options to the exchanges and queues whose names match a pattern. Declarations never compare them.
//!
//! At most one policy and one operator policy apply: the matching ones with the highest priority.

pub(crate) mod pattern;
pub(crate) mod settings;

use std::collections::HashMap;
use std::sync::Arc;

use self::pattern::Pattern;
use self::settings::Settings;
use super::arguments::Options;
use super::entry::{Declared, Entry, Id, Kind};
use super::{Topology, names};
use crate::wire::fault::{Result, fault};

/// The policies of each virtual host, with the highest rank first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policies(HashMap<String, Vec<Arc<Policy>>>);

#[derive(Debug)]
pub(crate) struct Policy {
    id: Id,
    entry: Entry,
    pattern: Pattern,
    targets: &'static [Target],
    settings: Settings,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Exchange,
    ClassicQueue,
    QuorumQueue,
}

impl Policy {
    pub(crate) fn of(entry: &Entry) -> Result<Self> {
        entry.check_size()?;
        let targets: &[Target] = match entry.apply_to.as_str() {
            "all" => &[Target::Exchange, Target::ClassicQueue, Target::QuorumQueue],
            "exchanges" => &[Target::Exchange],
            "queues" => &[Target::ClassicQueue, Target::QuorumQueue],
            "classic_queues" => &[Target::ClassicQueue],
            "quorum_queues" => &[Target::QuorumQueue],
            other => {
                let allowed = "all, exchanges, queues, classic_queues or quorum_queues";
                return Err(fault!(PreconditionFailed, "{entry} applies to '{other}', but must apply to {allowed}"));
            }
        };
        let pattern = Pattern::new(&entry.pattern)?;
        Ok(Self { id: entry.named_id(), entry: entry.clone(), pattern, targets, settings: Settings::of(entry)? })
    }

    fn matches(&self, candidate: &Declared) -> bool {
        let is_quorum = candidate.own_options.is_quorum;
        let target = match candidate.kind() {
            Kind::Exchange => Target::Exchange,
            Kind::Queue if !candidate.takes_policies() => return false,
            Kind::Queue if is_quorum => Target::QuorumQueue,
            Kind::Queue if !candidate.is_for_replies() => Target::ClassicQueue,
            _ => return false,
        };
        self.targets.contains(&target)
            && candidate.is_in(&self.entry.virtual_host)
            && self.pattern.matches(&candidate.name)
            && (target == Target::Exchange || self.entry.keys().all(|key| settings::suits(key, is_quorum)))
    }
}

impl Policies {
    /// Returns the options of an exchange or a queue, with those of its policies.
    pub(crate) fn options_for(&self, target: &Declared) -> Options {
        let mut options = target.own_options.clone();
        let of_host = self.0.get(names::host(&target.virtual_host)).map_or_default(Vec::as_slice);
        let first = |is_operator| of_host.iter().find(|it| it.entry.is_operator == is_operator && it.matches(target));
        if let Some(policy) = first(false) {
            policy.settings.apply(target, &mut options);
            options.policy = Some(policy.entry.name.clone());
        }
        if let Some(policy) = first(true) {
            policy.settings.apply(target, &mut options);
            options.operator_policy = Some(policy.entry.name.clone());
        }
        options
    }

    /// Returns the policy that applies, and one with another effect that loses only by its name.
    pub(crate) fn tie(&self, target: &Declared, is_operator: bool) -> Option<[&Entry; 2]> {
        let of_host = self.0.get(names::host(&target.virtual_host))?;
        let effect = |policy: &Policy| {
            let mut options = target.own_options.clone();
            policy.settings.apply(target, &mut options);
            options
        };
        let mut matching = of_host.iter().filter(|it| it.entry.is_operator == is_operator && it.matches(target));
        let first = matching.next()?;
        let rival = matching.find(|it| it.entry.priority == first.entry.priority && effect(it) != effect(first))?;
        Some([&first.entry, &rival.entry])
    }

    /// Replaces or removes the policy with the name of an entry. Returns the former one.
    pub(crate) fn replace(&mut self, named: &Entry, new: Option<Arc<Policy>>) -> Option<Arc<Policy>> {
        let id = named.named_id();
        let host = names::host(&named.virtual_host);
        let of_host = self.0.entry(host.to_owned()).or_default();
        let old = of_host.iter().position(|it| it.id == id).map(|place| of_host.remove(place));
        if let Some(new) = new {
            let place = of_host.partition_point(|other| rank(&other.entry) > rank(&new.entry));
            of_host.insert(place, new);
        } else if of_host.is_empty() {
            self.0.remove(host);
        }
        old
    }
}

impl Topology {
    /// Replaces or removes a policy.
    pub(super) fn replace_policy(&mut self, named: &Entry, new: Option<&Entry>) {
        let new = new.and_then(|entry| Policy::of(entry).ok()).map(Arc::new);
        let old = self.policies.replace(named, new.clone());
        self.changed_policies.extend(old.into_iter().chain(new));
    }

    /// Takes each exchange and queue from its old options to its new ones in one step.
    pub(crate) fn follow_policies(&mut self) {
        let changed = std::mem::take(&mut self.changed_policies);
        if changed.is_empty() {
            return;
        }
        self.policies_version += 1;
        for target in self.all(Kind::Exchange).chain(self.all(Kind::Queue)) {
            if changed.iter().any(|policy| policy.matches(target)) {
                self.configure(target);
            }
        }
    }

    /// Applies the policies to an exchange or a queue. Returns whether that has changed its options.
    pub(crate) fn configure(&self, target: &Declared) -> bool {
        target.set_options(self.policies.options_for(target))
    }
}

/// Returns what decides between policies. The name breaks a tie, so that the order of the log does not matter.
fn rank(policy: &Entry) -> (i64, &str) {
    (policy.priority, &policy.name)
}
