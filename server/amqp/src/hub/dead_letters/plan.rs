//! Decides which routes a dead letter tries, whose rights it needs, and what follows from a copy. Does no I/O.

use crate::hub::publisher::copy::Outcome;
use crate::message::death;
use crate::topology::decoded::Decoded;
use crate::topology::entry::{Declared, Kind, Route};
use crate::topology::{RecordedRoutes, Topology};

/// How long after a change a broker that lags behind may still apply the former limits.
const LAG_MS: i64 = 60_000;

/// What a letter does about one of its queues.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Arrived,
    /// The queue gets no copy, and the loss is counted.
    Dropped,
    /// The letter stays, for this reason.
    Retry(String),
}

/// Returns AMQP's reason for the cause that a native queue has given a letter.
pub(super) fn reason_of(cause: Option<&[u8]>) -> &'static str {
    match cause {
        Some(b"expired" | b"retention") => death::EXPIRED,
        Some(b"overflow") => death::OVERFLOW,
        Some(b"retry" | b"timeout" | b"member_lost" | b"aborted") => death::DELIVERY_LIMIT,
        _ => death::REJECTED,
    }
}

/// Returns the routes of a message that a stored queue has received at `published_ms`, in the order of their trial.
pub(super) fn routes_of(
    present: Option<Route>,
    recorded: RecordedRoutes,
    reason: &str,
    published_ms: i64,
) -> Vec<Route> {
    // No limit causes a rejection, so the lag of limits does not matter for it.
    let lag_ms = if reason == death::REJECTED { 0 } else { LAG_MS };
    let former = recorded.former.filter(|_| published_ms <= recorded.changed_ms + lag_ms);

    let mut routes: Vec<_> = present.into_iter().chain(recorded.route).chain(former).collect();
    routes.dedup();
    routes
}

/// Checks whether the declaration of a queue has authorized the exchange or the queue that gets its letters.
pub(super) fn has_fixed_way(topology: &Topology, queue: &Declared, route: &Route, is_owner_deleted: bool) -> bool {
    if !route.exchange.is_empty() {
        return true;
    }

    let Some(name) = &route.key else {
        // The letters' own keys can name any queue. That needs no owner if the route comes from a policy, whose author
        // may write to all queues, or if the owner was allowed the same and is deleted.
        let was_unrestricted = matches!(
            topology.decoded_mark(queue.id, Kind::Sealed),
            Some(Decoded::Sealed { is_unrestricted: true, .. })
        );
        return queue.own_options.next_exchange.is_none() || is_owner_deleted && was_unrestricted;
    };

    // The declaration may have checked the usual name of the target, which belongs to another virtual host.
    let target = topology.named(Kind::Queue, &queue.virtual_host, name);
    target.is_none_or(|target| target.is_successor || target.usual_name().is_none())
}

/// Judges the copy for `target`. A failed copy is always repeated, because a duplicate is better than a loss.
pub(super) fn verdict(outcome: Outcome, target: &Declared, is_kept: bool) -> Verdict {
    match outcome {
        Outcome::Done => Verdict::Arrived,
        Outcome::Refused if is_kept => Verdict::Retry(format!("{target} is full, closing or unreachable")),
        Outcome::Refused => Verdict::Dropped,
        Outcome::Failed(reason) => Verdict::Retry(reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{table, topology_of};
    use crate::topology::entry::Entry;
    use crate::wire::table::Value;

    const QUEUE: u64 = 0x100;

    fn to(exchange: &str) -> Route {
        Route { exchange: exchange.to_owned(), ..Route::default() }
    }

    #[test]
    fn only_messages_that_the_former_limits_may_have_hit_try_the_former_route() {
        let recorded = RecordedRoutes { route: Some(to("new")), former: Some(to("old")), changed_ms: 1000 };
        let routes = |cause: &[u8], published_ms| {
            routes_of(Some(to("new")), recorded.clone(), reason_of(Some(cause)), published_ms)
        };

        assert_eq!(routes(b"rejected", 1000), [to("new"), to("old")]);
        assert_eq!(routes(b"rejected", 1001), [to("new")]);
        assert_eq!(routes(b"expired", 1000 + LAG_MS), [to("new"), to("old")]);
        assert_eq!(routes(b"expired", 1001 + LAG_MS), [to("new")]);
    }

    #[test]
    fn a_declared_open_route_needs_its_owner_unless_that_was_unrestricted_and_is_deleted() {
        let arguments = table(&[("x-dead-letter-exchange", Value::of_text(""))]).bytes().to_vec();
        let queue = Entry { arguments, ..Kind::Queue.named("/", "q") };
        let is_fixed = |route: &Route, is_unrestricted, is_owner_deleted| {
            let topology =
                topology_of([(QUEUE, Some(queue.clone())), Decoded::Sealed { ends: &[0], is_unrestricted }.on(QUEUE)]);
            has_fixed_way(&topology, topology.get(QUEUE).unwrap(), route, is_owner_deleted)
        };

        assert!(is_fixed(&to("named"), false, false));
        assert!(is_fixed(&to(""), true, true));
        assert!(!is_fixed(&to(""), true, false));
        assert!(!is_fixed(&to(""), false, true));
    }

    #[test]
    fn a_copy_is_dropped_only_if_it_is_refused_and_not_kept() {
        let target = Declared::new(QUEUE, Kind::Queue.named("/", "q"));

        assert_eq!(verdict(Outcome::Done, &target, true), Verdict::Arrived);
        assert_eq!(verdict(Outcome::Refused, &target, false), Verdict::Dropped);
        assert!(matches!(verdict(Outcome::Refused, &target, true), Verdict::Retry(_)));
        assert_eq!(verdict(Outcome::Failed("late".into()), &target, false), Verdict::Retry("late".into()));
    }
}
