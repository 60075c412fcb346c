//! Finds records that are delivered although they are settled or locked.

use std::collections::HashSet;

use super::observed::{Delivery, Queue, Record};
use super::timeline::Timeline;
use crate::anomalies::{Anomalies, Rule};
use crate::queue_events::Verb;

pub(super) fn check(queue: &Queue<'_>, timeline: &Timeline<'_>, anomalies: &mut Anomalies) {
    let mut locks = HashSet::new();
    for record in queue.records.values() {
        for delivery in record.deliveries.iter().filter(|it| !locks.insert((record.partition, it.event.lock))) {
            anomalies.add(Rule::LockReuse, || format!("{record}: {delivery} has the lock ID of another delivery"));
        }
        check_settled(queue, record, timeline, anomalies);
        for (first, second) in record.redeliveries() {
            let is_settled = record.finished().is_some_and(|finished| finished < second.received);
            if !is_settled && is_repeated(queue, first, second) && keeps_locks(timeline, first, second) {
                anomalies.add(Rule::DoubleLock, || format!("{record}: {second} arrived while {first} was locked"));
            }
        }
    }
}

/// Returns whether a record was delivered again too early: its member had not returned it, and had not held it for too
/// long.
pub(super) fn is_repeated(queue: &Queue<'_>, first: &Delivery<'_>, second: &Delivery<'_>) -> bool {
    let until_ms = queue.locked_until_ms(first);
    let has_ended = queue.members.get(&first.member).and_then(|it| it.ended).is_some_and(|at| at < second.received);
    match first.settlement.filter(|it| it.begun < second.received) {
        Some(it) if matches!(it.event.verb, Verb::Retry | Verb::Release) => false,
        // An accept or a reject counts only if it had time to reach the leader before the lock ended. A member that
        // leaves or crashes may not have sent its last answers.
        Some(it) if has_ended && it.confirmed.is_none() => second.received.ms < until_ms,
        Some(it) if it.begun.ms + queue.policy.latency_max_ms < until_ms => true,
        _ => second.received.ms < until_ms,
    }
}

/// Returns whether the queue must have kept its locks between two deliveries: there was no fault, and any leader change
/// was a planned transfer.
pub(super) fn keeps_locks(timeline: &Timeline<'_>, first: &Delivery<'_>, second: &Delivery<'_>) -> bool {
    let (partition, from_ms, to_ms) = (&first.event.partition, first.received.ms, second.received.ms);
    !timeline.has_fault(partition, from_ms, to_ms)
        && (first.event.epoch == second.event.epoch || !timeline.is_calm(partition, from_ms, to_ms))
}

/// Finds records that were delivered again after a member had accepted or rejected an earlier delivery. Deliveries are
/// ordered by their lock IDs.
fn check_settled(queue: &Queue<'_>, record: &Record<'_>, timeline: &Timeline<'_>, anomalies: &mut Anomalies) {
    let Some(finished) = record.finished() else { return };
    // Once a record is settled, the queue confirms further answers too. So the answer that took effect may be any
    // accept or reject that started before the first confirmation. Assume the one with the highest lock ID.
    let lock = record.final_settlements().filter(|it| it.begun < finished).map(|it| it.event.lock).max();
    // A confirmed reject may have had no effect: the queue confirms a reject even if the record has already expired or
    // used up its attempts.
    let had_effect = record.is_confirmed(Verb::Accept) || record.cause().is_none_or(|cause| cause == "rejected");
    for (previous, delivery) in record.redeliveries().filter(|(_, it)| Some(it.event.lock) > lock) {
        // After a failover, the new leader may apply a late accept without knowing that the old leader had already
        // redelivered the record. That is no violation.
        let is_known = keeps_locks(timeline, previous, delivery)
            && !timeline.has_fault(record.partition, delivery.received.ms, finished.ms);
        if (is_known && had_effect) || queue.follows(delivery, finished) {
            let line = finished.line + 1;
            anomalies.add(Rule::SettledRedelivery, || format!("{record}: {delivery}, but settled in line {line}"));
        }
    }
}
