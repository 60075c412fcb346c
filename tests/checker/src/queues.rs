//! Checks the guarantees of queues, as far as clients can observe them.
//!
//! Rules that follow from the order of events and of lock IDs hold at all times. Rules that need a bound on latency
//! hold while there is no fault; a planned leadership transfer is not a fault. The rules assume that each queue starts
//! at offset 0 and keeps its configs. Only its members may change it: there is no seek, reset, cancellation or
//! retention.
//!
//! | File | What it does |
//! |---|---|
//! | `observed` | collects the events by queue, record and member |
//! | `timeline` | the times of faults and transfers |
//! | `locks` | finds records that are delivered although they are settled or locked |
//! | `attempts` | finds failures that are counted wrongly |
//! | `selection` | finds records that are delivered altered, too early, too late, out of order or to the wrong queue |
//! | `flow` | finds members that receive too many records, or none |
//! | `outcomes` | finds records whose final state contradicts their history |
//! | `dead_letters` | finds dead letters that are missing, repeated, altered or without cause |
//! | `state` | finds counts that are wrong, differ between replicas, or exceed their bounds |
//! | `failovers` | measures what each kind of fault costs |

mod attempts;
mod dead_letters;
pub(crate) mod failovers;
mod flow;
mod locks;
mod observed;
mod outcomes;
mod selection;
mod state;
#[cfg(test)]
mod tests;
mod timeline;

use std::collections::BTreeMap;

use self::failovers::Failovers;
use self::observed::Queue;
use self::timeline::Timeline;
use crate::anomalies::Anomalies;
use crate::history::History;
use crate::logs::Logs;

/// The minimum number of records that each queue has to deliver for the history to be conclusive.
const DELIVERED_MIN: usize = 10;

/// What a history shows about its queues, besides anomalies. Empty without queues.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) counts: BTreeMap<&'static str, usize>,
    pub(crate) doubts: Vec<String>,
    pub(crate) failovers: Failovers,
}

pub(crate) fn check(history: &History, logs: &Logs<'_>, anomalies: &mut Anomalies) -> Summary {
    let (timeline, mut summary) = (Timeline::of(history), Summary::default());
    selection::check_topics(history, logs, anomalies);
    for queue in observed::gather(history, logs, anomalies) {
        locks::check(&queue, &timeline, anomalies);
        attempts::check(&queue, &timeline, anomalies);
        selection::check(&queue, &timeline, anomalies);
        flow::check(&queue, &timeline, anomalies);
        outcomes::check(&queue, anomalies);
        dead_letters::check(&queue, anomalies);
        state::check(&queue, anomalies);
        summary.failovers.add(&queue, &timeline);
        summary.add(&queue);
    }
    summary
}

impl Summary {
    fn add(&mut self, queue: &Queue<'_>) {
        let name = &queue.policy.queue;
        for record in queue.records.values() {
            *self.counts.entry("deliveries").or_default() += record.deliveries.len();
            *self.counts.entry("dead letters").or_default() += record.dead_letters.len();
        }
        let delivered = queue.records.values().filter(|record| !record.deliveries.is_empty()).count();
        if delivered < DELIVERED_MIN {
            self.doubts.push(format!("queue {name}: {delivered} records were delivered, fewer than {DELIVERED_MIN}"));
        }
        if !queue.is_inspected() {
            self.doubts.push(format!("queue {name}: its final state was not recorded"));
        }
    }
}
