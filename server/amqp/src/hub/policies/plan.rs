//! Decides which configs and routes a native queue needs to follow its policies. Does no I/O.

use crate::hub::storage::QUEUE_CONFIGS;
use crate::topology::Topology;
use crate::topology::arguments::Options;
use crate::topology::decoded::Decoded;
use crate::topology::entry::{Change, Declared, Kind, Route};

/// The configs that a policy can change.
const KEYS: [&str; 5] = ["attempts_max", "length_bytes_max", "length_max", "lock_max_ms", "on_overflow"];

/// Returns the keys of the configs that policies change, or have ever changed. The latter must be set back when their
/// policy ends. All other configs are left to operators.
pub(super) fn governed_keys(marked: &[String], declared: &Options, with_policies: &Options) -> Vec<String> {
    let mut keys = KEYS.map(str::to_owned).to_vec();
    keys.retain(|key| marked.contains(key) || wanted(with_policies, key) != wanted(declared, key));
    keys
}

/// Returns a config that a new queue with these options gets.
pub(super) fn wanted(options: &Options, key: &str) -> Option<String> {
    let defaults = QUEUE_CONFIGS.into_iter().map(|(key, value)| (key, value.to_owned()));
    options.configs().into_iter().chain(defaults).find(|(other, _)| *other == key).map(|(_, value)| value)
}

/// Returns the mark that records the route of `options`; `None` if that route is recorded already.
pub(super) fn route_mark(topology: &Topology, queue: &Declared, options: &Options) -> Option<Change> {
    let route = Route::of(options);
    let last = topology.recorded_routes(queue);
    if route == last.route {
        return None;
    }

    // A mistyped exchange must not displace the route that older messages still need.
    let is_dead_end = last.route.as_ref().is_some_and(|it| {
        !it.keeps_letters
            && !it.exchange.is_empty()
            && topology.named(Kind::Exchange, &queue.virtual_host, &it.exchange).is_none()
    });
    let former = last.former.filter(|_| is_dead_end).or(last.route);
    Some(Decoded::Route { route: route.as_ref(), former: former.as_ref() }.on(queue.id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::topology_of;

    const QUEUE: u64 = 0x100;

    #[test]
    fn a_config_stays_governed_after_its_policy_so_that_it_is_set_back() {
        let declared = Options { length_max: Some(10), ..Options::default() };
        let limited = Options { delivery_limit: Some(2), ..declared.clone() };

        let marked = governed_keys(&[], &declared, &limited);
        assert_eq!(marked, ["attempts_max"]);
        assert_eq!(wanted(&limited, "attempts_max").as_deref(), Some("3"));

        assert_eq!(governed_keys(&marked, &declared, &declared), marked);
        assert_eq!(wanted(&declared, "attempts_max").as_deref(), Some("none"));
    }

    #[test]
    fn a_mistyped_exchange_does_not_displace_the_former_route() {
        let mut changes =
            vec![(QUEUE, Some(Kind::Queue.named("/", "q"))), (0x200, Some(Kind::Exchange.named("/", "old")))];
        let mut former_after = |exchange: &str| {
            let options = Options { next_exchange: Some(exchange.to_owned()), ..Options::default() };
            let before = topology_of(changes.clone());
            changes.extend(route_mark(&before, before.get(QUEUE).unwrap(), &options));

            let after = topology_of(changes.clone());
            let queue = after.get(QUEUE).unwrap();
            assert_eq!(route_mark(&after, queue, &options), None);
            after.recorded_routes(queue).former.map_or_default(|route| route.exchange)
        };

        assert_eq!(["old", "typo", "new"].map(&mut former_after), ["", "old", "old"]);
    }
}
