//! Finds deliveries that are altered, too early, too late, out of order or from the wrong queue.

use super::locks::keeps_locks;
use super::observed::{Admission, Delivery, Queue, Record, events, submitted};
use super::outcomes::is_unsettled;
use super::timeline::Timeline;
use crate::anomalies::{Anomalies, Rule};
use crate::history::History;
use crate::logs::Logs;
use crate::queue_events::{QueueEvent, Verb};

/// How far the clock readings of two hosts can differ. The hosts share one clock, but simulated hosts take turns within
/// each tick.
const CLOCK_ERROR_MS: u64 = 20;

pub(super) fn check(queue: &Queue<'_>, timeline: &Timeline<'_>, anomalies: &mut Anomalies) {
    for record in queue.records.values() {
        for delivery in &record.deliveries {
            if delivery.event.content != *record.content {
                anomalies.add(Rule::AlteredRecord, || format!("{record}: {delivery} differs from the sent record"));
            }
            if record.admission != Admission::Wanted {
                anomalies.add(Rule::UnwantedDelivery, || format!("{record}: {delivery}, but {:?}", record.admission));
            }
        }
        check_times(queue, record, timeline, anomalies);
    }
    for sequence in queue.sequences() {
        // The index of the previous delivered record. The records before it have already been checked.
        let mut from = 0;
        for (place, record) in sequence.iter().enumerate() {
            let Some(first) = record.deliveries.first() else { continue };
            for earlier in sequence[from..place].iter().filter(|earlier| blocks(queue, earlier, first)) {
                anomalies.add(Rule::KeyOrder, || format!("{record}: {first} overtook offset {}", earlier.offset));
            }
            from = place;
        }
    }
}

/// Checks that queues do not change what plain consumers read: the sent records, at consecutive offsets.
pub(super) fn check_topics(history: &History, logs: &Logs<'_>, anomalies: &mut Anomalies) {
    let contents = submitted(history);
    for event in events(history) {
        if let QueueEvent::Read { partition, value, content } = event
            && contents.get(&(partition.as_str(), *value)).is_some_and(|sent| *sent != content)
        {
            anomalies.add(Rule::AlteredRecord, || format!("{partition}: a consumer read {value} with other fields"));
        }
    }
    for (partition, log) in logs.iter().filter(|(name, _)| contents.keys().any(|(partition, _)| partition == *name)) {
        let records = log.places.len() as u64;
        if let Some((end, _)) = log.drained.filter(|(end, _)| *end > records) {
            anomalies.add(Rule::OffsetGap, || format!("{partition}: {records} records take {end} offsets"));
        }
    }
}

fn check_times(queue: &Queue<'_>, record: &Record<'_>, timeline: &Timeline<'_>, anomalies: &mut Anomalies) {
    let deliver_at = record.content.deliver_at().unwrap_or(0);
    for delivery in &record.deliveries {
        let (clock_ms, now_ms) = (delivery.event.clock_ms, delivery.received.ms);
        if clock_ms + CLOCK_ERROR_MS < deliver_at {
            anomalies
                .add(Rule::EarlyDelivery, || format!("{record}: {delivery} is {} ms early", deliver_at - clock_ms));
        }
        // The earliest time at which the leader can have sent the delivery.
        let mut issued_ms = deliver_at.max(record.content.timestamp_ms);
        if !timeline.has_fault(record.partition, now_ms, now_ms) {
            issued_ms = issued_ms.max(clock_ms.saturating_sub(queue.policy.latency_max_ms));
        }
        if record.content.expires_at().is_some_and(|at| at + CLOCK_ERROR_MS < issued_ms) {
            anomalies.add(Rule::ExpiredDelivery, || format!("{record}: {delivery} was sent after its expiry"));
        }
    }
    for (first, second) in record.redeliveries().filter(|(first, second)| keeps_locks(timeline, first, second)) {
        let due_ms = queue.timely_settlement(first).and_then(|it| Some(it.begun.ms + it.event.delay_ms?));
        if due_ms.is_some_and(|due_ms| second.received.ms + CLOCK_ERROR_MS < due_ms) {
            anomalies.add(Rule::EarlyDelivery, || format!("{record}: {second} precedes the end of its retry delay"));
        }
    }
}

/// Returns whether `record` should certainly have blocked the delivery `later`. That delivery is of a later record with
/// the same key.
fn blocks(queue: &Queue<'_>, record: &Record<'_>, later: &Delivery<'_>) -> bool {
    let is_open = |verb| record.settlements(verb).all(|it| it.begun > later.received);
    record.deliveries.last().is_some_and(|last| last.event.lock > later.event.lock)
        || match (record.state(), record.cause()) {
            ("done", _) => is_open(Verb::Accept),
            (_, Some("expired")) => record.content.expires_at() > Some(later.event.clock_ms + CLOCK_ERROR_MS),
            ("dead", cause) => queue.policy.dead_letters_block || (cause == Some("rejected") && is_open(Verb::Reject)),
            (state, _) => is_unsettled(state),
        }
}
