//! Orders the steps so that an import can run, or stop, while programs publish.
//!
//! A queue takes messages as soon as it exists, so it comes after the policies. Dead-letter routes can form cycles, so
//! no order of steps completes every route before its first dead letter. Brokers therefore hold dead letters from the
//! first step to the last.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use super::{Planner, Step};
use crate::definitions::request::Request;
use crate::topology::arguments::Options;
use crate::topology::entry::{Declared, Id, Kind};
use crate::topology::names;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    VirtualHosts,
    Hold,
    Exchanges,
    Policies,
    Queues,
    QueueBindings,
    ExchangeBindings,
}

impl Planner<'_> {
    /// Sorts the steps, and adds those that hold letters. `before` has the options of what exists.
    pub(super) fn order_steps(&mut self, before: &HashMap<Id, Arc<Options>>, fingerprint: &str) {
        self.check_alternates(before);
        let hosts = self.hosts_to_hold(before);
        self.note_other_imports(&hosts);
        self.guard_steps(&hosts, fingerprint);
        for host in hosts {
            self.check_incomplete(&host, fingerprint, before);
            self.place = format!("vhost '{host}'");
            let replaced =
                self.topology.all(Kind::Import).filter(|it| self.native.replaces_incomplete && it.is_in(&host));
            let replaced: Vec<_> = replaced.map(|import| import.name.clone()).collect();
            let begin = Request::begin_import(&host, fingerprint, &replaced);
            self.plan.steps.push(self.step(Kind::Import, 0, begin));
            let end = Request::end_import(&host, fingerprint, self.native.skips_unbound);
            self.last_steps.push(self.step(Kind::Import, 0, end));
        }

        let mut steps = std::mem::take(&mut self.plan.steps);
        // A new binding diverts messages from an alternate exchange, so the rest of its route must exist already. The
        // bindings furthest from the publisher therefore come first.
        let mut depths = HashMap::new();
        steps.sort_by_cached_key(|step| {
            let stage = self.stage(step);
            let target = step.subject.filter(|_| stage == Stage::ExchangeBindings);
            let depth = target.map(|id| *depths.entry(id).or_insert_with(|| self.topology.leading_to(id).len()));
            (stage, std::cmp::Reverse(depth))
        });
        // These come after all bindings, because a promoted queue counts as bound once an import has taken it over.
        steps.append(&mut self.last_steps);
        self.plan.steps = steps;
    }

    /// Marks the steps in held virtual hosts with this import's fingerprint, so that the broker refuses them once
    /// another import has ended the hold.
    fn guard_steps(&mut self, hosts: &[String], fingerprint: &str) {
        let held: HashSet<_> = hosts.iter().map(|host| names::host(host)).collect();
        for step in self.plan.steps.iter_mut().chain(&mut self.last_steps) {
            if !step.is_for(Kind::VirtualHost) && held.contains(names::host(&step.request.virtual_host())) {
                step.import = Some(fingerprint.to_owned());
            }
        }
    }

    fn stage(&self, step: &Step) -> Stage {
        let subject = step.subject.and_then(|id| self.topology.get(id));
        match subject.map(|it| it.kind()) {
            None if step.is_for(Kind::Import) => Stage::Hold,
            None => Stage::Policies,
            Some(Kind::Queue) if step.is_for(Kind::Binding) => Stage::QueueBindings,
            Some(Kind::Queue) => Stage::Queues,
            Some(Kind::Exchange) if step.is_for(Kind::Binding) => Stage::ExchangeBindings,
            Some(Kind::Exchange) => Stage::Exchanges,
            Some(_) => Stage::VirtualHosts,
        }
    }

    /// Returns the virtual hosts in which a route can be incomplete between two steps, or after an earlier import.
    fn hosts_to_hold(&mut self, before: &HashMap<Id, Arc<Options>>) -> Vec<String> {
        let subjects: Vec<_> = self.plan.steps.iter().filter_map(|step| self.topology.get(step.subject?)).collect();
        let growing: HashSet<_> = subjects.iter().map(|it| names::host(&it.virtual_host)).collect();
        let all = self.topology.all(Kind::Exchange).chain(self.topology.all(Kind::Queue));
        let rerouted =
            all.filter(|it| it.options().next_exchange.is_some() && before.get(&it.id) != Some(&*it.options()));
        let mut hosts: BTreeSet<_> = rerouted.map(|it| names::host(&it.virtual_host)).collect();

        // Programs can publish to a new exchange, and declare queues under a new policy.
        let exchanges = subjects.into_iter().filter(|it| it.kind() == Kind::Exchange && !before.contains_key(&it.id));
        let policies = self.policies.iter().filter_map(|id| self.topology.get(*id));
        hosts.extend(exchanges.chain(policies).map(|it| names::host(&it.virtual_host)));
        hosts.retain(|host| growing.contains(host));
        hosts.extend(self.topology.all(Kind::Import).map(|it| names::host(&it.virtual_host)));
        if self.native.has_promoted_topics {
            hosts.extend(self.spellings.keys().map(String::as_str));
        }
        hosts.into_iter().filter_map(|host| self.spellings.get(host).cloned()).collect()
    }

    /// Stops the import if its end would release letters that wait for the routes of another file.
    fn check_incomplete(&mut self, host: &str, fingerprint: &str, before: &HashMap<Id, Arc<Options>>) {
        let imports = || self.topology.all(Kind::Import).filter(|import| import.is_in(host));
        if imports().all(|import| import.name == fingerprint) {
            return;
        }
        if self.native.replaces_incomplete {
            self.check_held_routes(host, before);
        } else if imports().all(|import| import.name != fingerprint) {
            self.plan.obstacles.push(format!(
                "the import of another file into vhost '{host}' is incomplete, and dead letters may wait for its \
                 routes; repeat it first, or import a corrected file with --replace-incomplete"
            ));
        }
    }

    /// Stops a replacement that would leave a held queue with a dead-letter exchange from which no queue is reached.
    fn check_held_routes(&mut self, host: &str, before: &HashMap<Id, Arc<Options>>) {
        let topology = &self.topology;
        let routed = self.routed_exchanges();
        let queues = topology.all(Kind::Queue).filter(|queue| queue.is_in(host) && !queue.has_ended());
        for queue in queues.filter(|queue| before.contains_key(&queue.id) && topology.awaits_import(queue)) {
            if queue.options().next_exchange.is_some() && !self.routes_letters(queue, &routed) {
                self.plan.obstacles.push(format!(
                    "the dead letters of {queue} would reach no queue; add their route to the file, or delete the queue"
                ));
            }
        }
    }

    /// Returns the exchanges from which a message can reach a queue.
    pub(super) fn routed_exchanges(&self) -> HashSet<Id> {
        let topology = &self.topology;
        let bindings = topology.all(Kind::Queue).flat_map(|queue| topology.of(queue.id, Kind::Binding));
        let bound: HashSet<_> = bindings.map(|binding| binding.source).collect();
        bound.into_iter().flat_map(|exchange| topology.leading_to(exchange)).collect()
    }

    /// Checks whether the dead letters of a queue can reach another, given the [`Self::routed_exchanges`].
    pub(super) fn routes_letters(&self, queue: &Declared, routed: &HashSet<Id>) -> bool {
        let topology = &self.topology;
        let options = queue.options();
        let key = options.dead_letter_key.as_ref();
        match options.next_exchange.as_deref() {
            None => false,
            Some("") => key.is_none_or(|key| topology.named(Kind::Queue, &queue.virtual_host, key).is_some()),
            Some(_) => topology.next_exchange(queue).is_some_and(|exchange| {
                routed.contains(&exchange.id) && key.is_none_or(|key| topology.may_route(exchange, key))
            }),
        }
    }

    /// Names the virtual hosts that the import of another file continues to hold.
    fn note_other_imports(&mut self, hosts: &[String]) {
        let others = self.topology.all(Kind::Import).filter(|import| !hosts.iter().any(|host| import.is_in(host)));
        for host in others.map(|import| import.virtual_host.clone()).collect::<BTreeSet<_>>() {
            self.place = format!("vhost '{host}'");
            self.note("an earlier import into it stays incomplete; repeat that one".to_owned());
        }
    }

    /// Stops the import if an exchange would lose its alternate exchange before the new route is bound. An exchange
    /// cannot hold messages.
    fn check_alternates(&mut self, before: &HashMap<Id, Arc<Options>>) {
        let bindings = self.plan.steps.iter().filter(|step| step.is_for(Kind::Binding));
        let bound = bindings.filter_map(|step| self.topology.get(step.subject?));
        let hosts: HashSet<_> = bound.map(|it| names::host(&it.virtual_host)).collect();
        for exchange in self.topology.all(Kind::Exchange).filter(|it| hosts.contains(names::host(&it.virtual_host))) {
            let former = before.get(&exchange.id).and_then(|options| options.next_exchange.as_ref());
            if former.is_some() && former != exchange.options().next_exchange.as_ref() {
                self.plan.obstacles.push(format!(
                    "{exchange} would lose its alternate exchange before the new bindings exist; first import the \
                     file without that change of its policy"
                ));
            }
        }
    }
}

impl Step {
    fn is_for(&self, kind: Kind) -> bool {
        self.kind == kind.limit().plural
    }
}
