//! Finds dead letters that are missing, repeated, altered or without cause.

use super::observed::{Admission, Queue, Record};
use crate::anomalies::{Anomalies, Rule};
use crate::queue_events::{Content, Verb};

pub(super) fn check(queue: &Queue<'_>, anomalies: &mut Anomalies) {
    for record in queue.records.values() {
        match record.dead_letters.len() {
            0 if queue.is_inspected() && record.state() == "dead" => {
                anomalies.add(Rule::LostDeadLetter, || format!("{record} is dead, but has no dead letter"));
            }
            0 | 1 => {}
            count => anomalies.add(Rule::DuplicateDeadLetter, || format!("{record} has {count} dead letters")),
        }
        for &letter in &record.dead_letters {
            let mut original = letter.clone();
            original.headers.retain(|(name, _)| !name.starts_with("tidelog-dlq-"));
            if original != *record.content || letter.header("tidelog-dlq-queue") != Some(&queue.policy.queue) {
                anomalies.add(Rule::AlteredDeadLetter, || format!("{record}: {letter:?} is not the sent record"));
            }
            if !matches!(record.state(), "dead" | "") || !has_cause(queue, record, letter) {
                anomalies.add(Rule::UnfoundedDeadLetter, || format!("{record}: nothing explains {:?}", letter.headers));
            }
        }
    }
}

/// Checks the cause, the reason and the attempts of a dead letter against the history of its record.
fn has_cause(queue: &Queue<'_>, record: &Record<'_>, letter: &Content) -> bool {
    let reason = letter.header("tidelog-dlq-reason");
    let is_reported = |verb| record.settlements(verb).any(|it| it.event.text.as_deref() == reason);
    let attempts = letter.header("tidelog-dlq-attempts").and_then(|text| text.parse().ok());
    let is_exhausted = attempts == Some(queue.policy.attempts_max);
    match letter.header("tidelog-dlq-cause") {
        Some("rejected") => is_reported(Verb::Reject),
        Some("retry") => is_exhausted && is_reported(Verb::Retry),
        Some("timeout" | "member_lost") => is_exhausted,
        Some("expired") => !queue.policy.drops_expired && record.has_expired(),
        Some("invalid_header") => record.admission == Admission::Malformed,
        _ => false,
    }
}
