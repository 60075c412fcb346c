//! Measures how each kind of fault affects queue members: pauses in delivery, and repeated deliveries.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use super::locks::is_repeated;
use super::observed::Queue;
use super::timeline::Timeline;

/// The delivery pauses and repeated deliveries, by the name of the fault. Planned leadership transfers are listed under
/// `transfer`.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Failovers(BTreeMap<String, Cost>);

/// The delivery pauses and repeated deliveries that one kind of fault caused. A pause or a repeat is attributed to the
/// last fault that could have caused it, or to a leadership transfer if there is no such fault.
#[derive(Debug, Default, Serialize)]
struct Cost {
    count: usize,
    /// The longest time that any partition of any queue went without a delivery while producers were running.
    gap_ms_max: u64,
    /// The number of times that a record was delivered again, although a member still held its lock or had settled it
    /// in time.
    repeated: usize,
    /// Whether members received records from a new leader after a fault of this kind.
    #[serde(skip)]
    is_noticed: bool,
}

impl Failovers {
    /// Returns whether members noticed a fault.
    pub(crate) fn are_noticed(&self) -> bool {
        self.0.values().any(|cost| cost.is_noticed)
    }

    pub(super) fn add(&mut self, queue: &Queue<'_>, timeline: &Timeline<'_>) {
        let last_sent_ms = queue.records.values().map(|record| record.sent.ms).max().unwrap_or(0);
        let mut arrivals = Vec::new();
        for record in queue.records.values() {
            arrivals.extend(record.deliveries.iter().map(|it| (record.partition, it.received.ms, it.event.epoch)));
            for (first, second) in record.redeliveries().filter(|(first, second)| is_repeated(queue, first, second)) {
                let causes = timeline.between(record.partition, first.received.ms, second.received.ms);
                // If both a fault and a leadership transfer could be the cause, blame the fault.
                if let Some(cause) = causes.max_by_key(|it| it.partition.is_none()) {
                    self.cost(cause.name).repeated += 1;
                }
            }
        }
        arrivals.sort_unstable();
        for (&(partition, from_ms, epoch), &(next, to_ms, next_epoch)) in arrivals.iter().zip(arrivals.iter().skip(1)) {
            let causes = timeline.between(partition, from_ms, to_ms);
            if let Some(cause) = causes.max_by_key(|it| it.partition.is_none()).filter(|_| partition == next) {
                let cost = self.cost(cause.name);
                cost.gap_ms_max = cost.gap_ms_max.max(to_ms.min(last_sent_ms).saturating_sub(from_ms));
                cost.is_noticed |= epoch != next_epoch && cause.partition.is_none();
            }
        }
        for (name, cost) in &mut self.0 {
            cost.count = timeline.0.iter().filter(|it| it.name == name).count();
        }
    }

    fn cost(&mut self, name: &str) -> &mut Cost {
        self.0.entry(name.to_owned()).or_default()
    }
}

impl fmt::Display for Failovers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, Cost { count, gap_ms_max, repeated, .. })| {
            let each = *repeated as f64 / *count as f64;
            writeln!(
                f,
                "{count} x {name}: longest gap {gap_ms_max} ms, {repeated} repeated deliveries ({each:.1} each)"
            )
        })
    }
}
