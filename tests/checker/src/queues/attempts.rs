//! Finds records whose failed delivery attempts the queue has counted wrongly.

use super::locks::keeps_locks;
use super::observed::{Delivery, Queue, Record};
use super::timeline::Timeline;
use crate::anomalies::{Anomalies, Rule};
use crate::queue_events::Verb;

/// Once a record has been released this many times, the queue counts a release as a failed attempt.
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
            // If the delivery count grew by more than 1, there were deliveries in between that no member recorded.
            let is_next = second.event.delivery_count == first.event.delivery_count + 1;
            let is_released = queue.timely_settlement(first).is_some_and(|it| it.event.verb == Verb::Release);
            let is_free = is_next && is_released && first.event.delivery_count < RELEASES_MAX;
            if keeps_locks && is_free && second.event.attempt > first.event.attempt {
                anomalies.add(Rule::CountedRelease, || format!("{record}: {second} follows the release of {first}"));
            }
        }
    }
}

/// Returns whether a member asked to retry the delivery `first`, and the leader must have known this when it sent
/// `second`.
fn is_retried(queue: &Queue<'_>, record: &Record<'_>, first: &Delivery<'_>, second: &Delivery<'_>) -> bool {
    let confirmed = first.settlement.filter(|it| it.event.verb == Verb::Retry).and_then(|it| it.confirmed);
    // A confirmation alone does not prove that the retry took effect. The queue also confirms a retry if the record is
    // already settled, or if a new leader has released the record.
    second.event.delivery_count <= first.event.delivery_count
        && confirmed.is_some_and(|at| queue.follows(second, at) && record.final_settlements().all(|it| it.begun > at))
}

/// Returns whether the first delivery can only have ended as a failure: by a retry, a timeout or a crash.
fn is_lost(queue: &Queue<'_>, first: &Delivery<'_>, second: &Delivery<'_>) -> bool {
    let Some(member) = queue.members.get(&first.member) else { return false };
    let has_left = !member.has_crashed && member.ended.is_some_and(|at| at < second.received);
    match first.settlement.filter(|it| it.begun < second.received).map(|it| it.event.verb) {
        _ if has_left => false,
        // A new leader releases a record if no member reports holding its lock. That does not count as a failure.
        _ if first.event.epoch != second.event.epoch && queue.timely_settlement(first).is_none() => false,
        Some(verb) => verb == Verb::Retry,
        // The queue releases the records of a lost member if it cannot tell which of them caused the crash.
        None if member.has_crashed && second.event.delivery_count > first.event.delivery_count => false,
        None => second.received.ms >= queue.locked_until_ms(first),
    }
}
