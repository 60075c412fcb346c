//! Finds failures that are counted wrongly.

use super::events::Verb;
use super::locks::keeps_locks;
use super::observed::{Delivery, Queue, Record};
use super::timeline::Timeline;
use crate::anomalies::{Anomalies, Rule};

/// The number of releases from which a release counts as a failure.
const RELEASES_MAX: u32 = 100;

pub(super) fn check(queue: &Queue<'_>, timeline: &Timeline<'_>, anomalies: &mut Anomalies) {
    let attempts_max = queue.policy.attempts_max;
    for record in queue.records.values() {
        for delivery in record.deliveries.iter().filter(|it| it.event.attempt > attempts_max) {
            anomalies.add(Rule::ExcessAttempt, || format!("{record}: {delivery}, but the limit is {attempts_max}"));
        }
        for (first, second) in record.redeliveries() {
            let keeps_locks = keeps_locks(timeline, first, second);
            let has_failed = is_retried(queue, record, first, second) || (keeps_locks && is_lost(queue, first, second));
            if second.event.attempt < first.event.attempt + u32::from(has_failed) {
                anomalies.add(Rule::LostAttempt, || format!("{record}: {second} follows {first}"));
            }
            // A larger step of the delivery count reveals deliveries that no member recorded.
            let is_next = second.event.delivery_count == first.event.delivery_count + 1;
            let is_released = queue.timely_settlement(first).is_some_and(|it| it.event.verb == Verb::Release);
            let is_free = is_next && is_released && first.event.delivery_count < RELEASES_MAX;
            if keeps_locks && is_free && second.event.attempt > first.event.attempt {
                anomalies.add(Rule::CountedRelease, || format!("{record}: {second} follows the release of {first}"));
            }
        }
    }
}

/// Returns whether the leader of the second delivery knew of a retry of the first.
fn is_retried(queue: &Queue<'_>, record: &Record<'_>, first: &Delivery<'_>, second: &Delivery<'_>) -> bool {
    let confirmed = first.settlement.filter(|it| it.event.verb == Verb::Retry).and_then(|it| it.confirmed);
    // A retry is confirmed without an effect if the record is settled, or if a new leader has released it.
    second.event.delivery_count <= first.event.delivery_count
        && confirmed.is_some_and(|at| queue.follows(second, at) && record.final_settlements().all(|it| it.begun > at))
}

/// Returns whether the first delivery can only have ended as a failure: by a retry, a timeout or a crash.
fn is_lost(queue: &Queue<'_>, first: &Delivery<'_>, second: &Delivery<'_>) -> bool {
    let Some(member) = queue.members.get(&first.member) else { return false };
    let has_left = !member.has_crashed && member.ended.is_some_and(|at| at < second.received);
    match first.settlement.filter(|it| it.begun < second.received).map(|it| it.event.verb) {
        _ if has_left => false,
        // A new leader releases the locks that no member reports.
        _ if first.event.epoch != second.event.epoch && queue.timely_settlement(first).is_none() => false,
        Some(verb) => verb == Verb::Retry,
        None => second.received.ms >= queue.locked_until_ms(first),
    }
}
