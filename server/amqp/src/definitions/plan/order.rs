//! Orders the steps so that an import can run, or stop, while programs publish.
//!
//! A queue takes messages as soon as it exists. So it comes after the policies, and after the queues that get its dead
//! letters. Only the queues that existing ones need under their new policies come before those.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use super::Planner;
use crate::topology::Topology;
use crate::topology::arguments::Options;
use crate::topology::entry::{Declared, Id, Kind, Route};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// Virtual hosts, exchanges, and bindings to them or to existing queues.
    Routes,
    NeededQueues,
    Policies,
    OtherQueues,
}

/// How soon a new queue makes dead letters. This decides in a circle, such as that of a queue and its retries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Letters {
    Never,
    InUse,
    ByTime,
}

impl Planner<'_> {
    /// Sorts the steps. `before` has the options of the existing queues.
    pub(super) fn order_steps(&mut self, before: &HashMap<Id, Arc<Options>>) {
        let topology = &self.topology;
        let flows = flows(topology);
        // A queue without limits loses nothing new while its first route is incomplete.
        let is_changed = |queue: &&Arc<Declared>| {
            let after = queue.options();
            before.get(&queue.id).is_some_and(|it| *it != *after && (it.next_exchange.is_some() || has_limits(&after)))
        };
        let changed: Vec<_> = topology.all(Kind::Queue).filter(is_changed).collect();
        let needs_any = changed.iter().any(|it| Route::of(&it.options()).is_some_and(|route| route.is_open()));
        let needed = targets_first(&flows, changed.iter().map(|queue| queue.id).collect());
        let positions = targets_first(&flows, topology.all(Kind::Queue).map(|queue| queue.id).collect());
        let mut exposed = BTreeSet::new();
        self.plan.steps.sort_by_cached_key(|step| {
            let subject = step.subject.and_then(|id| topology.get(id));
            let Some(queue) = subject.filter(|it| it.kind() == Kind::Queue && !before.contains_key(&it.id)) else {
                let stage = if step.kind == Kind::Policy.limit().plural { Stage::Policies } else { Stage::Routes };
                return (stage, Letters::Never, None);
            };
            let options = queue.options();
            let letters = match (&options.next_exchange, options.ttl_ms) {
                (None, _) => Letters::Never,
                (Some(_), None) => Letters::InUse,
                (Some(_), Some(_)) => Letters::ByTime,
            };
            let is_needed = needed.contains_key(&queue.id) || needs_any && letters != Letters::ByTime;
            if is_needed && has_limits(&queue.own_options) && Route::of(&queue.own_options) != Route::of(&options) {
                exposed.insert(queue.to_string());
            }
            let stage = if is_needed { Stage::NeededQueues } else { Stage::OtherQueues };
            (stage, letters, positions.get(&queue.id))
        });
        self.place = "queues".into();
        for queue in exposed {
            self.note(format!("{queue} can drop messages until the policies are imported; stop its publishers first"));
        }
    }
}

/// Checks whether a queue can remove messages that no consumer has rejected.
pub(super) fn has_limits(options: &Options) -> bool {
    let length = options.length_max.or(options.length_bytes_max).filter(|_| !options.overflow.rejects());
    length.or(options.ttl_ms).or(options.delivery_limit).is_some()
}

/// Returns where each exchange and queue can pass messages, whatever the keys of the bindings.
pub(super) fn flows(topology: &Topology) -> HashMap<Id, Vec<Id>> {
    let mut flows = HashMap::<Id, Vec<Id>>::new();
    for binding in topology.all(Kind::Binding) {
        flows.entry(binding.source).or_default().push(binding.target);
    }
    for entry in topology.all(Kind::Exchange).chain(topology.all(Kind::Queue)) {
        let key = Route::of(&entry.options()).filter(|route| route.exchange.is_empty()).and_then(|route| route.key);
        let queue = key.and_then(|name| topology.named(Kind::Queue, &entry.virtual_host, &name));
        flows.entry(entry.id).or_default().extend(queue.or(topology.next_exchange(entry)).map(|next| next.id));
    }
    flows
}

/// Numbers all that the roots reach, each after its targets unless they form a circle.
pub(super) fn targets_first(flows: &HashMap<Id, Vec<Id>>, roots: Vec<Id>) -> HashMap<Id, usize> {
    let mut positions = HashMap::new();
    let mut seen = HashSet::new();
    let mut stack: Vec<Id> = roots.into_iter().rev().collect();
    while let Some(id) = stack.pop() {
        if seen.insert(id) {
            stack.push(id);
            stack.extend(flows.get(&id).into_iter().flatten().filter(|target| !seen.contains(*target)));
        } else {
            let next = positions.len();
            positions.entry(id).or_insert(next);
        }
    }
    positions
}
