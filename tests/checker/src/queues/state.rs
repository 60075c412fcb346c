//! Finds final counts that are wrong, differ between replicas, or exceed their bounds.

use std::collections::BTreeMap;

use super::observed::{Queue, Record};
use crate::anomalies::{Anomalies, Rule};
use crate::queue_events::Description;

/// The maximum size of the state that a queue keeps for a partition when it tracks no records.
const EMPTY_BYTES_MAX: u64 = 512;

/// The maximum size of one item that a queue stores for a record: its state or its message ID.
const FACT_BYTES_MAX: u64 = 64;

pub(super) fn check(queue: &Queue<'_>, anomalies: &mut Anomalies) {
    let mut firsts = BTreeMap::new();
    for &(broker, description) in &queue.descriptions {
        let Description { queue: name, partition, counts } = description;
        let (first_broker, first) = *firsts.entry(partition).or_insert_with(|| {
            check_counts(queue, description, anomalies);
            (broker, counts)
        });
        for (what, count) in counts.iter().filter(|(what, count)| first.get(*what) != Some(count)) {
            let [one, other] = [first_broker, broker].map(Option::unwrap_or_default);
            let first = first.get(what).unwrap_or(&0);
            anomalies.add(Rule::DivergentState, || {
                format!("queue {name}, {partition}: {what} is {first} at broker {one}, and {count} at broker {other}")
            });
        }
    }
}

/// Compares the counts of a partition with the final states of its records.
fn check_counts(queue: &Queue<'_>, description: &Description, anomalies: &mut Anomalies) {
    let Description { queue: name, partition, counts } = description;
    let records = || queue.records.values().filter(|record| record.partition == partition);
    for what in ["accepted", "dead_letters", "expired", "duplicates", "delayed", "blocked", "cancelled", "missed"] {
        let expected = records().filter(|record| counted_as(record) == what).count() as u64;
        if let Some(count) = counts.get(what).filter(|count| **count != expected) {
            anomalies.add(Rule::WrongCount, || format!("queue {name}, {partition}: {count} {what}, not {expected}"));
        }
    }
    let bytes_max = EMPTY_BYTES_MAX + FACT_BYTES_MAX * records().map(facts).sum::<u64>();
    if let Some(bytes) = counts.get("state_bytes").filter(|bytes| **bytes > bytes_max) {
        anomalies.add(Rule::OversizedState, || format!("queue {name}, {partition}: {bytes} bytes, above {bytes_max}"));
    }
}

fn counted_as<'a>(record: &Record<'a>) -> &'a str {
    match (record.state(), record.cause()) {
        ("done", _) => "accepted",
        ("dead", _) => "dead_letters",
        ("dropped", Some("duplicate")) => "duplicates",
        ("dropped", Some(cause)) => cause,
        (state, _) => state,
    }
}

/// Counts the items that the queue has to store for a record: its state and its message ID. No state is needed if the
/// record was skipped, or was accepted without a result.
fn facts(record: &Record<'_>) -> u64 {
    let has_result = record.status.is_some_and(|status| status.result.is_some());
    let has_state = has_result || !matches!(record.state(), "done" | "skipped");
    u64::from(has_state) + u64::from(record.content.header("tidelog-message-id").is_some())
}
