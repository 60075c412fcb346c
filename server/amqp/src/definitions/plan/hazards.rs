//! Finds the ways in which an import could drop messages that its author has meant to keep: by its policies, or because
//! dead letters take another way without the parts that it skips.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use serde_json::Value as Json;

use super::Planner;
use crate::definitions::fields::{Fields, to_object};
use crate::definitions::file::File;
use crate::topology::arguments::Options;
use crate::topology::entry::{Declared, Entry, Id, Kind, new_id};
use crate::topology::names;
use crate::wire::table::Value;

/// The keys by which a policy removes messages.
const LIMITS: [&str; 5] = ["delivery-limit", "expires", "max-length", "max-length-bytes", "message-ttl"];

/// A place that a message can reach in a virtual host, whether it exists or not.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Stop {
    Exchange(String),
    Queue(String),
    /// The default exchange, without a fixed key.
    AnyQueue,
}

impl Planner<'_> {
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

    /// Returns the options of all exchanges and queues.
    pub(super) fn options(&self) -> HashMap<Id, Arc<Options>> {
        let all = self.topology.all(Kind::Exchange).chain(self.topology.all(Kind::Queue));
        all.map(|entry| (entry.id, Arc::clone(&entry.options()))).collect()
    }

    /// Names the existing queues that the import may shorten or delete.
    pub(super) fn check_lengths(&mut self, before: &HashMap<Id, Arc<Options>>) {
        let limits = |options: &Options| {
            let limits = [options.length_max, options.length_bytes_max];
            limits.map(|limit| limit.filter(|_| !options.overflow.rejects()).unwrap_or(i64::MAX))
        };
        let routed = self.routed_exchanges();
        self.place = "policies".into();
        for queue in self.topology.all(Kind::Queue).cloned().collect::<Vec<_>>() {
            let Some(before) = before.get(&queue.id) else { continue };
            let options = queue.options();
            let has_route = self.routes_letters(&queue, &routed);
            let verb = if has_route { "dead-letters" } else { "drops" };
            // Without a fixed key, the route depends on each message.
            let proviso = if has_route && options.dead_letter_key.is_none() {
                "; a letter whose key has no route is dropped"
            } else {
                ""
            };
            for ((kept, earlier), unit) in limits(&options).into_iter().zip(limits(before)).zip(["messages", "bytes"]) {
                if kept < earlier {
                    self.note(format!("{queue} exists, and {verb} all but its newest {kept} {unit}{proviso}"));
                }
            }
            if let Some(ms) = shortened(options.ttl_ms, before.ttl_ms) {
                self.note(format!("{queue} exists, and {verb} its messages after {ms} ms{proviso}"));
            }
            if let Some(ms) = shortened(options.expires_ms, before.expires_ms) {
                self.note(format!("{queue} exists, and is deleted with its messages once it is unused for {ms} ms"));
            }
        }
    }

    /// Reports the options that will act otherwise than their author may expect.
    pub(super) fn check_effects(&mut self) {
        let all = self.topology.all(Kind::Exchange).chain(self.topology.all(Kind::Queue));
        let of_file = all.filter(|it| !it.exclusive && self.spellings.contains_key(names::host(&it.virtual_host)));
        let mut unlimited = 0;
        for entry in of_file.cloned().collect::<Vec<_>>() {
            self.place = entry.kind().limit().plural.into();
            let options = entry.options();
            if let Some(name) =
                options.next_exchange.as_ref().filter(|it| !it.is_empty() && names::built_in(it).is_none())
                && self.topology.next_exchange(&entry).is_none()
            {
                self.note(format!("{entry} passes messages to the exchange '{name}', which does not exist yet"));
            }
            unlimited += usize::from(options.is_quorum && options.delivery_limit.is_none());
        }
        if unlimited > 0 {
            self.note(format!("quorum queues that lose RabbitMQ 4's default delivery limit of 20: {unlimited}"));
        }
    }

    /// Stops an import if dead letters would take another way without the parts that it skips.
    ///
    /// Any queue can reject a message, and any policy can get a queue later. So every route counts, with or without a
    /// limit, and whatever the keys of the bindings.
    pub(super) fn check_skipped(&mut self, file: &File) {
        let skipped: HashSet<_> =
            self.plan.findings.iter().filter(|it| it.is_unsupported).map(|it| &it.place).collect();
        let mut obstacles = Vec::new();
        let mut reached = HashMap::new();
        for (list, objects) in [
            ("exchanges", &file.exchanges),
            ("queues", &file.queues),
            ("bindings", &file.bindings),
            ("policies", &file.policies),
            ("parameters", &file.parameters),
        ] {
            for (index, object) in objects.iter().enumerate() {
                let place = format!("{list}[{index}]");
                if !skipped.contains(&place) || self.intact_policies.contains(&place) {
                    continue;
                }
                // An object without a virtual host may be meant for any.
                let named = object["vhost"].as_str().or(self.default_host.as_deref());
                let mut hosts = self
                    .spellings
                    .values()
                    .filter(|it| named.is_none_or(|named| names::host(named) == names::host(it)));
                let harm = hosts.find_map(|host| {
                    let reached = reached.entry(host).or_insert_with(|| self.reached_by_letters(host));
                    self.harm(list, object, host, reached)
                });
                obstacles.extend(
                    harm.map(|harm| format!("{place} cannot be skipped, because {harm}; correct or remove it")),
                );
            }
        }
        self.plan.obstacles.extend(obstacles);
    }

    /// Returns what could be lost without an object of a list.
    fn harm(&self, list: &str, object: &Json, host: &str, reached: &HashMap<Stop, String>) -> Option<String> {
        let name = object[if list == "bindings" { "source" } else { "name" }].as_str();
        let source = match (list, name) {
            ("policies", _) => return self.harm_of_policy(object, host, false),
            ("parameters", _) if object["component"] != "operator_policy" => None,
            ("parameters", _) => return self.harm_of_policy(&object["value"], host, true),
            (_, None) => reached.values().min(),
            ("queues", Some(name)) => match self.topology.named(Kind::Queue, host, name) {
                Some(queue) => return harm_of_arguments(object, queue),
                None => reached.get(&Stop::Queue(name.to_owned())).or(reached.get(&Stop::AnyQueue)),
            },
            (_, Some(name)) => reached.get(&Stop::Exchange(name.to_owned())),
        };
        source.map(|source| format!("the dead letters of {source} may then reach no queue"))
    }

    /// Returns what could be lost without a policy. It may define a route itself, or override another policy that drops
    /// messages.
    fn harm_of_policy(&self, policy: &Json, host: &str, is_operator: bool) -> Option<String> {
        let fields = Fields::of(policy.clone()).unwrap_or_default().0;
        let definition = fields.get("definition").cloned().and_then(Fields::of).unwrap_or_default().0;
        if let Some(key) = definition.keys().find(|key| saves_messages(key)) {
            return Some(format!("messages could be dropped without its '{key}'"));
        }
        if matches!(fields.get("apply-to").and_then(Json::as_str), Some("exchanges" | "streams")) {
            return None;
        }

        let priority = fields.get("priority").and_then(Json::as_i64).unwrap_or(i64::MAX);
        let exposed = self.topology.all(Kind::Policy).find(|other| {
            other.is_in(host)
                && (other.is_operator != is_operator || other.priority <= priority)
                && other.apply_to != "exchanges"
                && other.keys().any(|key| LIMITS.contains(&key))
        });
        exposed.map(|other| format!("{other} could then drop messages"))
    }

    /// Returns all that dead letters can reach after the import, each with a queue or a policy that they come from.
    fn reached_by_letters(&self, host: &str) -> HashMap<Stop, String> {
        let all = |kind| self.topology.all(kind).filter(|it| it.is_in(host));
        let mut left = Vec::new();
        for policy in all(Kind::Policy) {
            let text = |key| policy.table().get(key).and_then(Value::text);
            let key = text("dead-letter-routing-key");
            // The declaration can add the exchange to a key. An exchange that is declared later can get the alternate.
            let exchange = text("dead-letter-exchange").or(key.map(|_| ""));
            left.extend(exchange.into_iter().chain(text("alternate-exchange")).map(|it| (Stop::of(it, key), policy)));
        }
        for queue in all(Kind::Queue) {
            let options = queue.options();
            left.extend(
                options.next_exchange.as_ref().map(|it| (Stop::of(it, options.dead_letter_key.as_deref()), queue)),
            );
        }

        let mut next = HashMap::<Stop, Vec<Stop>>::new();
        for exchange in all(Kind::Exchange) {
            let stop = Stop::Exchange(exchange.name.clone());
            for source in self.topology.of(exchange.id, Kind::Binding).filter_map(|it| self.topology.get(it.source)) {
                next.entry(Stop::Exchange(source.name.clone())).or_default().push(stop.clone());
            }
            next.entry(stop).or_default().extend(exchange.options().next_exchange.clone().map(Stop::Exchange));
        }
        let mut reached = HashMap::new();
        while let Some((stop, source)) = left.pop() {
            left.extend(next.remove(&stop).into_iter().flatten().map(|further| (further, source)));
            reached.entry(stop).or_insert_with(|| source.to_string());
        }
        reached
    }
}

impl Stop {
    fn of(exchange: &str, key: Option<&str>) -> Self {
        match (exchange, key) {
            ("", Some(queue)) => Self::Queue(queue.to_owned()),
            ("", None) => Self::AnyQueue,
            _ => Self::Exchange(exchange.to_owned()),
        }
    }
}

/// Returns a limit if it is new, or lower than the earlier one.
fn shortened(limit: Option<i64>, earlier: Option<i64>) -> Option<i64> {
    limit.filter(|limit| earlier.is_none_or(|earlier| *limit < earlier))
}

/// Returns a classic queue that matches a policy whose pattern is a plain name, prefix or suffix.
fn example_queue(policy: &Entry) -> Arc<Declared> {
    let literal = policy.pattern.replace(".*", "").replace(['^', '$', '\\'], "");
    let name = if literal.is_empty() { "any" } else { literal.as_str() };
    Arc::new(Declared::new(new_id(), Entry { creates_topic: true, ..Kind::Queue.named(&policy.virtual_host, name) }))
}

/// Returns what could be lost if an existing queue keeps its arguments. It still receives dead letters, but may lack
/// the route that the file gives to its own.
fn harm_of_arguments(wanted: &Json, queue: &Declared) -> Option<String> {
    let current = to_object(&queue.arguments);
    let wanted = Fields::of(wanted["arguments"].clone())?.0;
    let (key, _) = wanted.iter().find(|(key, value)| saves_messages(key) && current.get(*key) != Some(value))?;
    Some(format!("{queue} could drop messages without its '{key}'"))
}

/// Checks whether an argument, or a key of a policy, keeps messages from being dropped.
fn saves_messages(key: &str) -> bool {
    let key = key.trim_start_matches("x-");
    key.starts_with("dead") || matches!(key, "alternate-exchange" | "overflow")
}
