//! Finds records that are stored out of order.

use std::collections::HashMap;

use crate::anomalies::{Anomalies, Rule};
use crate::history::{Action, History, Moment, Outcome};
use crate::logs::Logs;

pub(crate) fn check(history: &History, logs: &Logs<'_>, anomalies: &mut Anomalies) {
    check_senders(history, logs, anomalies);
    check_time(history, anomalies);
}

/// Checks that each process's records are stored in the order in which they were sent.
fn check_senders(history: &History, logs: &Logs<'_>, anomalies: &mut Anomalies) {
    let mut last: HashMap<(u64, &str), usize> = HashMap::new();
    for operation in history.operations.iter().filter(|operation| operation.outcome != Outcome::Fail) {
        let Action::Send { partition, records } = &operation.action else { continue };
        let Some(log) = logs.get(partition.as_str()) else { continue };
        let (process, mut is_first) = (operation.process, true);
        // Skip records whose position in the log no client has observed.
        for (value, rank) in records.iter().filter_map(|(value, _)| Some((value, log.first_rank(*value)?))) {
            if last.insert((process, partition), rank).is_some_and(|last| rank <= last) {
                let rule = if is_first { Rule::NonmonotonicSend } else { Rule::InnerNonmonotonicSend };
                anomalies.add(rule, || {
                    format!("{partition}: {value} of process {process} is stored before a record that it sent earlier")
                });
            }
            is_first = false;
        }
    }
}

/// Checks that a record gets a higher offset than all records that were acknowledged before it was sent.
fn check_time(history: &History, anomalies: &mut Anomalies) {
    let mut acked: HashMap<&str, u64> = HashMap::new();
    let mut offsets: HashMap<(&str, u64), usize> = HashMap::new();
    let mut at_least: HashMap<usize, u64> = HashMap::new();
    for moment in history.moments() {
        match moment {
            Moment::Begun(place, operation) => {
                if let Action::Send { partition, .. } = &operation.action
                    && let Some(acked) = acked.get(partition.as_str())
                {
                    at_least.insert(place, acked + 1);
                }
            }
            Moment::Ended(place, operation) => {
                let at_least = at_least.remove(&place).unwrap_or(0);
                let (Action::Send { partition, records }, Outcome::Ok) = (&operation.action, operation.outcome) else {
                    continue;
                };
                for (value, offset) in records.iter().filter_map(|(value, offset)| Some((value, (*offset)?))) {
                    if offset < at_least {
                        anomalies.add(Rule::OffsetRealtime, || {
                            format!("{partition}: {value} was stored at {offset}, but {at_least} was the next free offset before it was sent")
                        });
                    }
                    if offsets.insert((partition, offset), place).is_some() {
                        anomalies
                            .add(Rule::OffsetReuse, || format!("{partition}: offset {offset} was acknowledged twice"));
                    }
                    let known = acked.entry(partition).or_default();
                    *known = u64::max(*known, offset);
                }
            }
        }
    }
}
