//! Finds members that receive more records than their prefetch, and records that wait although a member has room.

use std::collections::{BTreeMap, BTreeSet};

use super::observed::{Delivery, Queue, Record};
use super::timeline::Timeline;
use crate::anomalies::{Anomalies, Rule};
use crate::queue_events::Verb;

/// How many records each member holds over time. Maps a member to pairs of (time in ms, number held from then on).
type Loads = BTreeMap<u64, Vec<(u64, usize)>>;

pub(super) fn check(queue: &Queue<'_>, timeline: &Timeline<'_>, anomalies: &mut Anomalies) {
    check_credit(queue, timeline, anomalies);
    // A queue is allowed to stop delivering when it reaches `unsettled_max`. So look for stalls only if the topic has
    // too few records to exceed that limit.
    if queue.policy.unsettled_max >= queue.records.len() {
        check_stalls(queue, timeline, anomalies);
    }
}

/// Counts the records that each member holds over time. A record counts from its delivery until the time that
/// `until_ms` returns.
fn loads(queue: &Queue<'_>, until_ms: impl Fn(&Delivery<'_>) -> u64) -> Loads {
    let mut changes: BTreeMap<(u64, u64), isize> = BTreeMap::new();
    for delivery in queue.records.values().flat_map(|record| &record.deliveries) {
        *changes.entry((delivery.member, delivery.received.ms)).or_default() += 1;
        *changes.entry((delivery.member, until_ms(delivery).max(delivery.received.ms))).or_default() -= 1;
    }
    let mut loads = Loads::new();
    for ((member, ms), change) in changes {
        let steps = loads.entry(member).or_default();
        let held = steps.last().map_or(0, |(_, held)| *held);
        steps.push((ms, held.saturating_add_signed(change)));
    }
    loads
}

fn check_credit(queue: &Queue<'_>, timeline: &Timeline<'_>, anomalies: &mut Anomalies) {
    let certainly_held = loads(queue, |delivery| {
        let until_ms = delivery.settlement.map_or(u64::MAX, |it| it.begun.ms).min(queue.locked_until_ms(delivery));
        // During a fault the queue may revoke the lock at any time and deliver another record instead, so this record
        // does not count as held.
        if timeline.has_fault(&delivery.event.partition, delivery.received.ms, until_ms) { 0 } else { until_ms }
    });
    for (process, member) in &queue.members {
        let (name, prefetch) = (&queue.policy.queue, member.prefetch);
        if let Some((ms, held)) = certainly_held.get(process).into_iter().flatten().find(|(_, held)| *held > prefetch) {
            anomalies.add(Rule::ExcessDelivery, || {
                format!(
                    "queue {name}: process {process} holds {held} records at {ms} ms, with a prefetch of {prefetch}"
                )
            });
        }
    }
}

fn check_stalls(queue: &Queue<'_>, timeline: &Timeline<'_>, anomalies: &mut Anomalies) {
    let latency_ms = queue.policy.latency_max_ms;
    let possibly_held = loads(queue, |delivery| delivery.settlement.map_or(u64::MAX, |it| it.begun.ms + 1));
    let partitions = queue.records.keys().map(|(partition, _)| partition).collect::<BTreeSet<_>>().len();
    // A member divides its prefetch among the partition leaders. So a given leader is certain to have a free share only
    // if most of the prefetch is unused.
    let has_room = |from_ms: u64, to_ms: u64| {
        queue.members.iter().any(|(process, member)| {
            let steps = possibly_held.get(process).map_or(&[][..], Vec::as_slice);
            let first = steps.partition_point(|(ms, _)| *ms <= from_ms).saturating_sub(1);
            let mut during = steps[first..].iter().take_while(|(ms, _)| *ms <= to_ms);
            member.joined.ms + latency_ms <= from_ms
                && member.ended.is_none_or(|at| at.ms > to_ms)
                && during.all(|(_, held)| held * partitions * 2 < member.prefetch)
        })
    };
    let mut check = |record: &Record<'_>, from_ms: u64, next: &Delivery<'_>| {
        let to_ms = from_ms + latency_ms;
        // A member that leaves or crashes in this period may have received the record without writing the delivery to
        // the history. In that case the wait does not count as a stall.
        let may_be_taken = from_ms.saturating_sub(queue.policy.backoff_max_ms + 2 * latency_ms)..=to_ms;
        if next.received.ms > to_ms
            && timeline.is_calm(record.partition, from_ms, to_ms)
            && !queue.members.values().any(|member| member.ended.is_some_and(|at| may_be_taken.contains(&at.ms)))
            && has_room(from_ms, to_ms)
        {
            anomalies.add(Rule::Stall, || format!("{record}: available at {from_ms} ms, not delivered by {to_ms} ms"));
        }
    };
    for sequence in queue.sequences() {
        // The time by which all earlier records with this key were settled; `None` if the history does not show it.
        let mut unblocked_ms = Some(0);
        for record in sequence {
            let delay_ms = record.content.deliver_at().unwrap_or(0).saturating_sub(record.content.timestamp_ms);
            if let (Some(acked), Some(unblocked_ms), Some(first)) =
                (record.acked, unblocked_ms, record.deliveries.first())
            {
                check(record, acked.ms.max(record.sent.ms + delay_ms).max(unblocked_ms), first);
            }
            for (first, second) in record.redeliveries() {
                if let Some(ms) = returned_ms(queue, first) {
                    check(record, ms, second);
                }
            }
            unblocked_ms = record.finished().filter(|_| record.state() == "done").map(|at| at.ms);
        }
    }
}

/// Returns the time by which a released or retried record is available again.
fn returned_ms(queue: &Queue<'_>, delivery: &Delivery<'_>) -> Option<u64> {
    let settlement = queue.timely_settlement(delivery)?;
    let delay_ms = match settlement.event.verb {
        Verb::Release => 0,
        Verb::Retry => settlement.event.delay_ms.unwrap_or(queue.policy.backoff_max_ms),
        Verb::Accept | Verb::Reject => return None,
    };
    Some(settlement.confirmed?.ms + delay_ms)
}
