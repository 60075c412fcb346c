//! Finds records that are delivered although they are settled or locked.

use std::collections::HashSet;

use super::events::Verb;
use super::observed::{Delivery, Queue, Record};
use super::timeline::Timeline;
use crate::anomalies::{Anomalies, Rule};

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

/// Returns whether a record was delivered again although its member had neither returned it nor held it too long.
pub(super) fn is_repeated(queue: &Queue<'_>, first: &Delivery<'_>, second: &Delivery<'_>) -> bool {
    let until_ms = queue.locked_until_ms(first);
    match first.settlement.filter(|it| it.begun < second.received) {
        Some(it) if matches!(it.event.verb, Verb::Retry | Verb::Release) => false,
        // A member that ends may not have sent its last settlements.
        Some(it) if it.begun.ms + queue.policy.latency_max_ms < until_ms => true,
        _ => second.received.ms < until_ms,
    }
}

/// Returns whether there was no fault between two deliveries, and no other leader change than a planned one.
pub(super) fn keeps_locks(timeline: &Timeline<'_>, first: &Delivery<'_>, second: &Delivery<'_>) -> bool {
    let (partition, from_ms, to_ms) = (&first.event.partition, first.received.ms, second.received.ms);
    !timeline.has_fault(partition, from_ms, to_ms)
        && (first.event.epoch == second.event.epoch || !timeline.is_calm(partition, from_ms, to_ms))
}

/// Finds deliveries with a later lock than the one that settled the record.
fn check_settled(queue: &Queue<'_>, record: &Record<'_>, timeline: &Timeline<'_>, anomalies: &mut Anomalies) {
    let Some(finished) = record.finished() else { return };
    // A queue confirms any outcome of a settled record, so each earlier settlement can be the one that took effect.
    let lock = record.final_settlements().filter(|it| it.begun < finished).map(|it| it.event.lock).max();
    // A late reject is also confirmed after the record has expired, or has failed for the last time.
    let had_effect = record.is_confirmed(Verb::Accept) || record.cause().is_none_or(|cause| cause == "rejected");
    for (previous, delivery) in record.redeliveries().filter(|(_, it)| Some(it.event.lock) > lock) {
        // After a failover, a leader can take a late accept without knowing that its predecessor delivered again.
        let is_known = keeps_locks(timeline, previous, delivery)
            && !timeline.has_fault(record.partition, delivery.received.ms, finished.ms);
        if (is_known && had_effect) || queue.follows(delivery, finished) {
            let line = finished.line + 1;
            anomalies.add(Rule::SettledRedelivery, || format!("{record}: {delivery}, but settled in line {line}"));
        }
    }
}
