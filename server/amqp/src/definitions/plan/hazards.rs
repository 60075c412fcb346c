//! Finds the ways in which the policies of an import could drop messages that their author has meant to keep.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use serde_json::Value as Json;

use super::Planner;
use super::order::{flows, has_limits, targets_first};
use crate::definitions::fields::Fields;
use crate::definitions::file::File;
use crate::topology::arguments::Options;
use crate::topology::entry::{Declared, Entry, Id, Kind, Route, new_id};
use crate::topology::names;

/// The keys by which a policy removes messages.
const LIMITS: [&str; 5] = ["delivery-limit", "expires", "max-length", "max-length-bytes", "message-ttl"];

impl Planner<'_> {
    /// Stops the import if a policy that it skips or weakens may hide the limits of another, or guard against them.
    pub(super) fn check_gaps(&mut self, file: &File) {
        for (index, object) in file.policies.iter().enumerate() {
            self.check_gap(&format!("policies[{index}]"), object, false);
        }
        for (index, object) in file.parameters.iter().enumerate() {
            if object["component"] == "operator_policy" {
                self.check_gap(&format!("parameters[{index}]"), object, true);
            }
        }
    }

    /// Stops the import if it skips a part of the topology, and the letters of a queue with limits may then be lost.
    pub(super) fn check_dead_ends(&mut self, file: &File) {
        let skips = |list: &str| self.plan.findings.iter().any(|it| it.is_unsupported && it.place.starts_with(list));
        let skips_queue = skips("queues[");
        if !skips_queue && !skips("exchanges[") && !skips("bindings[") {
            return;
        }
        let topology = &self.topology;
        let flows = flows(topology);
        let is_queue = |id: Id| topology.get(id).is_some_and(|it| it.kind() == Kind::Queue);
        let cut = self.cut_exchanges(file);
        let mut checked = HashSet::new();
        for queue in topology.all(Kind::Queue) {
            let options = queue.options();
            let needs_target = self.spellings.contains_key(names::host(&queue.virtual_host))
                && has_limits(&options)
                && Route::of(&options).is_some_and(|route| !route.keeps_letters);
            let next = flows.get(&queue.id).cloned().unwrap_or_default();
            // Without a fixed key, any queue can be the target.
            let is_open = options.has_open_route();
            if !needs_target || is_open && !skips_queue || !checked.insert(next.clone()) {
                continue;
            }
            let reached = targets_first(&flows, next);
            if is_open || !reached.keys().copied().any(is_queue) || reached.keys().any(|id| cut.contains(id)) {
                self.plan.obstacles.push(format!(
                    "without the unsupported parts, the dead letters of {queue} may reach no queue; correct or \
                     remove these parts"
                ));
            }
        }
    }

    /// Returns the exchanges of which the import skips a binding, or whose alternate exchange is missing.
    fn cut_exchanges(&self, file: &File) -> HashSet<Id> {
        let skipped = self.plan.findings.iter().filter(|it| it.is_unsupported);
        let sources = skipped.filter_map(|finding| {
            let index: usize = finding.place.strip_prefix("bindings[")?.strip_suffix(']')?.parse().ok()?;
            let binding = file.bindings.get(index)?;
            let virtual_host = binding["vhost"].as_str().or(self.default_host.as_deref())?;
            self.topology.named(Kind::Exchange, virtual_host, binding["source"].as_str()?)
        });
        let lacks_alternate =
            |it: &&Arc<Declared>| it.options().next_exchange.is_some() && self.topology.next_exchange(it).is_none();
        sources.chain(self.topology.all(Kind::Exchange).filter(lacks_alternate)).map(|exchange| exchange.id).collect()
    }

    /// Reports policies of equal priority for one queue or exchange. RabbitMQ may have chosen either.
    pub(super) fn check_ties(&mut self, file: &File) {
        if file.others.get("product_name").is_some_and(|name| name == "Tidelog") {
            return;
        }
        let mut ties = BTreeMap::new();
        // Programs can declare queues that the file does not have.
        let later: Vec<_> = self.topology.all(Kind::Policy).map(|policy| example_queue(policy)).collect();
        for target in self.topology.all(Kind::Exchange).chain(self.topology.all(Kind::Queue)).chain(&later) {
            for pair in [false, true].into_iter().filter_map(|it| self.topology.policies.tie(target, it)) {
                let ids = pair.map(Entry::named_id);
                if ids.iter().all(|id| self.policies.contains(id)) {
                    let [first, rival] = pair.map(|policy| &policy.name);
                    let text = format!("the policies '{first}' and '{rival}' have the same priority for {target}");
                    ties.entry(ids).or_insert(text);
                }
            }
        }
        let obstacles =
            ties.into_values().map(|tie| format!("{tie}; raise that of the one that RabbitMQ shows for it"));
        self.plan.obstacles.extend(obstacles);
    }

    pub(super) fn queue_options(&self) -> HashMap<Id, Arc<Options>> {
        self.topology.all(Kind::Queue).map(|queue| (queue.id, Arc::clone(&queue.options()))).collect()
    }

    /// Names the existing queues that the import may shorten.
    pub(super) fn check_lengths(&mut self, before: &HashMap<Id, Arc<Options>>) {
        let limits = |options: &Options| {
            let limits = [options.length_max, options.length_bytes_max];
            limits.map(|limit| limit.filter(|_| !options.overflow.rejects()).unwrap_or(i64::MAX))
        };
        self.place = "policies".into();
        for queue in self.topology.all(Kind::Queue).cloned().collect::<Vec<_>>() {
            let Some(before) = before.get(&queue.id) else { continue };
            let options = queue.options();
            let verb = if options.next_exchange.is_some() { "dead-letters" } else { "drops" };
            for ((kept, earlier), unit) in limits(&options).into_iter().zip(limits(before)).zip(["messages", "bytes"]) {
                if kept < earlier {
                    self.note(format!("{queue} exists, and {verb} all but its newest {kept} {unit}"));
                }
            }
        }
    }

    fn check_gap(&mut self, place: &str, object: &Json, is_operator: bool) {
        let fields = Fields::of(object.get("value").unwrap_or(object).clone()).unwrap_or_default().0;
        let spares_queues = matches!(fields.get("apply-to").and_then(Json::as_str), Some("exchanges" | "streams"));
        let definition = fields.get("definition").cloned().and_then(Fields::of).unwrap_or_default().0;
        // Dead letters can need an alternate exchange.
        let has_alternate = definition.contains_key("alternate-exchange");
        if spares_queues && !has_alternate || self.intact_policies.contains(place) {
            return;
        }
        let virtual_host = object["vhost"].as_str().or(self.default_host.as_deref());
        let priority = fields.get("priority").and_then(Json::as_i64).unwrap_or(i64::MAX);
        let exposed = self.topology.all(Kind::Policy).find(|other| {
            virtual_host.is_none_or(|host| other.is_in(host))
                && (other.is_operator != is_operator || other.priority <= priority)
                && other.apply_to != "exchanges"
                && other.keys().any(|key| LIMITS.contains(&key))
        });
        // The limit can also be an argument of a queue. Without a usable pattern, any queue may be meant.
        let has_guard = definition.keys().any(|key| key.starts_with("dead") || key == "overflow");
        let unguarded = self.topology.all(Kind::Queue).find(|queue| {
            has_guard
                && virtual_host.is_none_or(|host| queue.is_in(host))
                && queue.own_options.next_exchange.is_none()
                && has_limits(&queue.own_options)
        });
        let routed = self.topology.all(Kind::Queue).find(|queue| {
            has_alternate
                && virtual_host.is_none_or(|host| queue.is_in(host))
                && queue.options().next_exchange.is_some()
                && has_limits(&queue.options())
        });
        if let Some(other) = exposed.or(unguarded).filter(|_| !spares_queues).or(routed) {
            self.plan.obstacles.push(format!(
                "{place} cannot be skipped, because {other} could then drop messages; correct or remove it"
            ));
        }
    }
}

/// Returns a classic queue that matches a policy whose pattern is a plain name, prefix or suffix.
fn example_queue(policy: &Entry) -> Arc<Declared> {
    let literal = policy.pattern.replace(".*", "").replace(['^', '$', '\\'], "");
    let name = if literal.is_empty() { "any" } else { literal.as_str() };
    Arc::new(Declared::new(new_id(), Entry { creates_topic: true, ..Kind::Queue.named(&policy.virtual_host, name) }))
}
