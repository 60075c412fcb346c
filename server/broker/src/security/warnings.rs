//! Finds settings that still work but should be changed, for `tidelog cluster health`.

use tidelog_proto::security::{AccessMode, Operation, Resource};
use tidelog_raft::metadata::{MetadataState, Queue, Topic};

use crate::access::Access;
use crate::clock::{after, now_ms};
use crate::cluster::{extra_listeners, layout};
use crate::queues::{holds, owner};
use crate::replicas::Node;

/// How many users or queues a warning names.
const NAMED_MAX: usize = 5;

/// The tolerated difference between the clocks of brokers.
const CLOCK_SKEW_MS: i64 = 60_000;

/// Returns the warnings, each with its remedy. They name only the users and queues that the caller may describe.
pub(super) fn list(node: &Node, access: &Access) -> Vec<String> {
    let state = node.metadata.state().borrow().clone();
    let security = state.security();
    let mut warnings = Vec::new();
    if security.mode != AccessMode::Open {
        let remedy = "for each, run: tidelog queue alter QUEUE --owner USER";
        // A topic with `queue_hold_max_ms` has consented to the holds within it.
        let is_unlimited = |topic: &Topic| node.defaults().settings(&topic.configs).queue_hold_max_ms.is_none();
        let holds_unasked = |queue: &Queue| {
            queue.configs.retention_hold() > holds::UNASKED_MAX
                && state.topic(queue.topic_id).is_some_and(|it| is_unlimited(it))
        };
        let is_privileged = |queue: &Queue| queue.dead_letter_topic.is_some() || holds_unasked(queue);
        warnings.extend(queues(&state, access, |queue| queue.owner.is_none() && is_privileged(queue)).map(|names| {
            format!(
                "queues without an owner write dead letters and hold records whatever the rules say ({names}); {remedy}"
            )
        }));
        let verb = if security.mode == AccessMode::Login { "are" } else { "would be" };
        warnings.extend(queues(&state, access, |queue| owner::lacking(node, &state, queue).is_some()).map(|names| {
            format!(
                "queues {verb} suspended because their owners lack permissions ({names}); restore these, or {remedy}"
            )
        }));
    }
    let sees_users = access.may(Operation::Describe, Resource::Security);
    let namesakes = security.jwt_namesakes().iter().filter(|_| node.config.accepts_unprefixed_jwts());
    warnings.extend(listed(namesakes.map(|name| (name.as_str(), sees_users))).map(|names| {
        let remedy = "for each, run: tidelog user alter NAME --add-jwt SUBJECT";
        format!("JWTs stand for users by their name alone ({names}); {remedy}")
    }));
    let latest_ms = after(now_ms(), node.config.token_lifetime_max);
    let outlasting = security.tokens.iter().filter(|(_, token)| token.expires_ms > latest_ms + CLOCK_SKEW_MS);
    let outlasting: Vec<String> = outlasting.map(|(id, _)| format!("{id:016x}")).collect();
    warnings.extend(listed(outlasting.iter().map(|id| (id.as_str(), sees_users))).map(|ids| {
        format!("tokens last longer than token_lifetime_max_ms ({ids}); replace each, and run: tidelog token revoke ID")
    }));
    if sees_users {
        warnings.extend(node.plane.listeners.rules_warnings());
    }
    warnings.extend(node.plane.gate.jwt.problem());
    warnings.extend(extra_listeners::warnings(&state, &node.config));
    warnings.extend(node.defaults().mismatch());
    warnings.extend(node.defaults().remembered(node.config.node_id));
    warnings.extend(crate::replicas::clock_skew::warnings(node));
    warnings.extend(failing_links(node, &state));
    warnings.extend(drill(node));
    if state.cluster_configs().queues_frozen {
        let remedy = "unless a standby takes over, run: tidelog cluster config reset queues_frozen";
        warnings.push(format!("queues are frozen, so no job is delivered and no schedule ticks; {remedy}"));
    }
    warnings.extend(refused_connections(node));
    warnings.extend(crate::replicas::findings::missing_journal(node));
    warnings.extend(layout::warnings(&state));
    warnings
}

/// Says that clients are locked out. The health check itself gets a reserved connection, and would not notice.
fn refused_connections(node: &Node) -> Option<String> {
    let limit = node.plane.last_refusal.recent()?;
    Some(format!(
        "broker {} refuses connections at its limit {limit}: look for a client that leaks connections, or raise the limit",
        node.config.node_id
    ))
}

/// Says that this cluster is a drill, if it has objects.
fn drill(node: &Node) -> Option<String> {
    let has_objects = node.metadata.state().borrow().tier().store_id.is_some();
    let drill = match node.host.me().identity.fork.owns_store() {
        false => "is a fork without --own",
        true if node.config.tier_read_only => "has tier_read_only",
        true => return None,
    };
    has_objects.then(|| {
        format!("this cluster {drill}: it uploads nothing, and its original may delete the objects that it reads")
    })
}

/// Names the cause for each broker that this one cannot connect to.
fn failing_links(node: &Node, state: &MetadataState) -> Vec<String> {
    let me = node.config.node_id;
    let failing = node.peers().failing_links().into_iter().filter(|(broker, _)| state.broker(*broker).is_some());
    failing.map(|(broker, cause)| format!("broker {me} cannot connect to broker {broker} at {cause}")).collect()
}

fn queues(state: &MetadataState, access: &Access, is_meant: impl Fn(&Queue) -> bool) -> Option<String> {
    let names = state.queues().filter(|queue| is_meant(queue)).map(|queue| queue.name.as_str());
    listed(names.map(|name| (name, access.sees_group(name))))
}

/// Lists some of the names that are visible, and counts the others. Returns `None` if there are no names.
fn listed<'a>(names: impl Iterator<Item = (&'a str, bool)>) -> Option<String> {
    let names: Vec<_> = names.collect();
    let named: Vec<&str> =
        names.iter().filter_map(|(name, is_seen)| is_seen.then_some(*name)).take(NAMED_MAX).collect();
    match (named.join(", "), names.len() - named.len()) {
        _ if names.is_empty() => None,
        (named, 0) => Some(named),
        (named, more) if named.is_empty() => Some(format!("{more} in all")),
        (named, more) => Some(format!("{named} and {more} more")),
    }
}
