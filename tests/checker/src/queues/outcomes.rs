//! Finds records whose final state contradicts their history.

use std::collections::HashSet;

use super::observed::{Admission, Queue, Record};
use crate::anomalies::{Anomalies, Rule};
use crate::queue_events::Verb;

pub(super) fn check(queue: &Queue<'_>, anomalies: &mut Anomalies) {
    if !queue.is_inspected() {
        return;
    }
    let mut blocked_keys = HashSet::new();
    for record in queue.records.values() {
        let key = record.content.key.as_deref().filter(|_| queue.policy.is_ordered).map(|key| (record.partition, key));
        let (state, is_blocked) = (record.state(), key.is_some_and(|key| blocked_keys.contains(&key)));
        if let Some((rule, but)) = contradiction(queue, record, is_blocked) {
            anomalies.add(rule, || format!("{record} ends as {state:?}, but {but}"));
        }
        if is_unsettled(state) || (state == "dead" && queue.policy.dead_letters_block) {
            blocked_keys.extend(key);
        }
    }
}

pub(super) fn is_unsettled(state: &str) -> bool {
    matches!(state, "available" | "delayed" | "blocked" | "acquired" | "backoff")
}

/// Returns why the final state of a record contradicts its history; `None` if it does not. `is_blocked` is true if an
/// earlier record with the same key holds this record back.
fn contradiction(queue: &Queue<'_>, record: &Record<'_>, is_blocked: bool) -> Option<(Rule, &'static str)> {
    let Some(status) = record.status else { return Some((Rule::LostRecord, "the queue does not list it")) };
    let state = record.state();
    if record.is_confirmed(Verb::Accept) && state != "done" {
        return Some((Rule::LostSettlement, "an accept was confirmed"));
    }
    if record.is_confirmed(Verb::Reject) && is_unsettled(state) {
        return Some((Rule::LostSettlement, "a reject was confirmed"));
    }
    let is_delayed = record.content.deliver_at().is_some_and(|at| at > status.clock_ms);
    match (record.admission, state, record.cause()) {
        (Admission::Filtered, "skipped", _)
        | (Admission::Duplicate, "dropped", Some("duplicate"))
        | (Admission::Wanted | Admission::Malformed, "dead", _) => None,
        (Admission::Wanted, "dropped", Some("expired")) if queue.policy.drops_expired && record.has_expired() => None,
        (Admission::Wanted, "delayed", _) if is_delayed => None,
        (Admission::Wanted | Admission::Malformed, "blocked", _) if is_blocked => None,
        (_, "done", _) if record.settlements(Verb::Accept).next().is_some() => {
            let is_known = record.settlements(Verb::Accept).any(|accept| accept.event.text == status.result);
            (!is_known).then_some((Rule::WrongResult, "no accept had its result"))
        }
        _ if is_unsettled(state) => Some((Rule::Unfinished, "nothing keeps the queue from finishing it")),
        _ => Some((Rule::LostRecord, "no settlement and no config explains that")),
    }
}
